"""List the requests that test a service's domains."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.model.networks.domains import has_site, is_domain
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import GRPC_CHECK_PATH, Page


def list_awaited_ports(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the domains' ports, on which a new task must accept connections before it runs."""
    return tuple(find_awaited_pages(spec))


def find_awaited_pages(spec: api.ServiceSpec) -> dict[int, Page | None]:
    """Map each domain's port to the page that shows whether a new task is ready.

    A port has no page unless it speaks plain HTTP.
    """
    # The last entry of a port wins, which is the one with the shortest path.
    entries = _list_checked(spec, (*spec.domains, *spec.unserved_domains))
    return {
        one.port: None if one.protocol else Page(_host_of(one), _page_of(spec, one))
        for one in sorted(entries, key=lambda one: (one.port, -len(one.path), one.name))
        if one.port
    }


def list_sites(spec: api.ServiceSpec) -> list[str]:
    """Return the URL with which a visit tries each domain. A wildcard has none."""
    entries = _list_checked(spec, spec.domains)
    return sorted(_url_of(spec, one) for one in entries if is_domain(one.name))


def find_site_pages(spec: api.ServiceSpec) -> dict[str, tuple[int, Page]]:
    """Map each visited URL to the port and the page that its program gets, if that is HTTP."""
    pages = _list_pages(spec, (one for one in spec.domains if is_domain(one.name)))
    return {_url_of(spec, one): (one.port, page) for one, page in pages}


def find_unserved_pages(spec: api.ServiceSpec) -> dict[str, tuple[int, Page]]:
    """Do the same for the domains that a preview or another copy has left out.

    Their keys name the service, because a URL would blame production for the copy's errors.
    """
    name, pages = spec.annotations.name, _list_pages(spec, spec.unserved_domains)
    return {f"{name}:{one.port}{page.path}": (one.port, page) for one, page in pages}


def _list_pages(
    spec: api.ServiceSpec, entries: Iterable[api.Domain]
) -> Iterator[tuple[api.Domain, Page]]:
    for one in _list_checked(spec, entries):
        if one.port and not one.protocol:
            path = _page_of(spec, one) if one.strip_path else _visited_path_of(spec, one)
            yield one, Page(_host_of(one), path)


def _host_of(domain: api.Domain) -> str:
    return domain.name.replace("*", "www")


def _url_of(spec: api.ServiceSpec, domain: api.Domain) -> str:
    return f"https://{domain.name}{_visited_path_of(spec, domain)}"


def _list_checked(spec: api.ServiceSpec, entries: Iterable[api.Domain]) -> list[api.Domain]:
    is_on = has_site(spec) and SITE_CHECK.value_in(spec) != NO_SITE_CHECK
    return [domain for domain in entries if is_on and not domain.skips_checks]


def _page_of(spec: api.ServiceSpec, domain: api.Domain) -> str:
    """Return the page that tests an entry, as the program sees it."""
    page = SITE_CHECK.value_in(spec)
    return domain.path if page == "/" and domain.path and not domain.strip_path else page


def _visited_path_of(spec: api.ServiceSpec, domain: api.Domain) -> str:
    """Return a path that the proxy sends to the entry's service. It is the tested page, if any."""
    if domain.protocol == api.DOMAIN_PROTOCOL_GRPC:
        return domain.path + GRPC_CHECK_PATH
    page = _page_of(spec, domain)
    if domain.strip_path:
        return domain.path + page
    return page if f"{page.partition('?')[0]}/".startswith(f"{domain.path}/") else domain.path
