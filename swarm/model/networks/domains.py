"""Parse and check a service's domains, and list the requests that test them."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from ipaddress import ip_network

from swarm import api
from swarm.model.limits import DOMAIN_RULES_MAX, DOMAINS_PER_SERVICE_MAX, PORT_MAX
from swarm.model.networks.networks import predefined_network_of
from swarm.model.networks.ports import parse_port_range
from swarm.model.services.modes import is_job
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.services.sites import GRPC_CHECK_PATH, Page

# A user with this grant may have any domain that is free.
ANY_DOMAIN = "*"
# These are bcrypt, MD5 and SHA-1 from `htpasswd`. The proxy pays bcrypt's cost for each request.
PASSWORD_HASH = re.compile(
    r"\$2[aby]\$(0[4-9]|1[0-4])\$[./A-Za-z0-9]{53}"
    r"|\$apr1\$[./A-Za-z0-9]{1,8}\$[./A-Za-z0-9]{22}"
    r"|\{SHA\}[+/A-Za-z0-9]{27}="
)

# gateways/certificates/domains.py has the same pattern, because its image lacks this package.
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
# A domain's last part must start with a letter, which excludes IP addresses.
_DOMAIN = re.compile(rf"(?=.{{,253}}\Z)(?:{_DNS_LABEL}\.)+(?=[a-z]){_DNS_LABEL}")
# Names are ASCII, because some other letters make the proxy reject its whole configuration.
_USER = re.compile(r"[\w.@+-]{1,100}", re.ASCII)
_MIDDLEWARE = re.compile(r"[\w-]{1,100}(@[a-z]{1,20})?", re.ASCII)


def is_domain(name: str) -> bool:
    """Return True if the name can get a certificate. It has no capitals and no dot at its end."""
    return _DOMAIN.fullmatch(name) is not None


def is_domain_or_wildcard(name: str) -> bool:
    """Return True for a domain, and for a name such as *.example.com."""
    return is_domain(name.removeprefix("*."))


def normalize_name(name: str) -> str:
    return name.lower().removesuffix(".")


def parse_domain(text: str) -> api.Domain:
    """Parse DOMAIN[:PORT] or DOMAIN=DOMAIN, or raise ValueError. A missing port is 0."""
    if not text.isascii():
        raise ValueError("Write the domain in its ASCII form, such as xn--bcher-kva.example.")
    source, equals, target = map(normalize_name, text.partition("="))
    if equals:
        if not (is_domain_or_wildcard(source) and is_domain(target)):
            raise ValueError("Write a redirect without ports, as in www.example.com=example.com.")
        return api.Domain(name=source, redirect=target)
    name, colon, port = map(normalize_name, source.partition(":"))
    if "/" in text or not is_domain_or_wildcard(name):
        raise ValueError(
            "Write a full domain name, such as shop.example.com:8000 or *.example.com:8000. URLs, "
            "paths and IP addresses don't work."
        )
    ports = parse_port_range(port)
    if colon and (len(ports) != 1 or not ports[0]):
        raise ValueError("Write a port from 1 to 65535 after the colon.")
    return api.Domain(name=name, port=ports[0] if colon else 0)


def format_domain(domain: api.Domain) -> str:
    """Return the text that `parse_domain` reads."""
    return domain.name + (f"={domain.redirect}" if domain.redirect else f":{domain.port}")


def choose_port(spec: api.ServiceSpec, name: str, others: Collection[int]) -> int:
    """Return the only port among the spec's TCP targets and `others`, or raise ValueError."""
    ports = {p.target_port for p in spec.endpoint.ports if p.protocol == api.PROTOCOL_TCP}
    ports.update(others)
    if len(ports) != 1:
        raise ValueError(
            f"The service names {'several ports' if ports else 'no port'}. Add the port that its "
            f"program listens on, as in {name}:{min(ports, default=8000)}."
        )
    return ports.pop()


def check_domains(spec: api.ServiceSpec) -> None:
    """Raise ValueError if the proxy couldn't serve the spec's domains."""
    if not spec.domains:
        return
    if len(spec.domains) > DOMAINS_PER_SERVICE_MAX:
        raise ValueError(f"A service can have at most {DOMAINS_PER_SERVICE_MAX} domains.")
    if is_job(spec):
        raise ValueError("A job can't have a domain. Use the mode replicated or global.")
    if network := predefined_network_of(spec.task):
        raise ValueError(
            f"The proxy can't reach a service on the network {network}. Use an ordinary network."
        )
    if len({domain.name for domain in spec.domains}) < len(spec.domains):
        raise ValueError("The service has a domain twice. Remove one of the entries.")
    served = {domain.name for domain in spec.domains if domain.port and is_domain(domain.name)}
    for domain in spec.domains:
        _check_target(domain, served)
        _check_protections(domain)


def _check_target(domain: api.Domain, served: Collection[str]) -> None:
    name, target = domain.name[:260], domain.redirect[:260]
    if not is_domain_or_wildcard(domain.name):
        raise ValueError(f"'{name}' is no domain. Write it in lowercase, like shop.example.com.")
    if bool(domain.port) == bool(target) or domain.port > PORT_MAX:
        raise ValueError(f"{name} needs either a port from 1 to {PORT_MAX} or a redirect.")
    if target and target not in served:
        raise ValueError(
            f"{name} redirects to {target}, which this service doesn't serve. Add {target}:PORT, "
            "or remove the redirect."
        )
    if domain.protocol not in api.DomainProtocol.values():
        raise ValueError(f"{name} has an unknown protocol. Upgrade the cluster.")


def _check_protections(domain: api.Domain) -> None:
    name = domain.name
    if max(map(len, (domain.passwords, domain.allow, domain.middlewares))) > DOMAIN_RULES_MAX:
        raise ValueError(
            f"{name} can have at most {DOMAIN_RULES_MAX} passwords, addresses and middlewares each."
        )
    if not all(map(_USER.fullmatch, domain.passwords)):
        raise ValueError(f"{name} has an invalid user name. Use a-z, digits and '.@+-_'.")
    if not all(map(PASSWORD_HASH.fullmatch, domain.passwords.values())):
        raise ValueError(f"{name} has a password that is no hash from `htpasswd`.")
    for subnet in domain.allow:
        if normalize_subnet(subnet) != subnet:
            raise ValueError(f"Write the address {subnet} of {name} as {normalize_subnet(subnet)}.")
    if not all(map(_MIDDLEWARE.fullmatch, domain.middlewares)):
        raise ValueError(f"{name} names an invalid middleware. Write NAME or NAME@PROVIDER.")


def normalize_subnet(text: str) -> str:
    """Return an address or a subnet with its prefix length, or raise ValueError."""
    try:
        # Only this machine would understand an interface's name after a percent sign.
        return str(ip_network(text.replace("%", "/")))
    except ValueError:
        raise ValueError(
            f"'{text[:100]}' is no address or subnet. Write it like 192.0.2.7 or 192.0.2.0/24."
        ) from None


def list_lost_protections(
    old: Iterable[api.Domain], new: Iterable[api.Domain]
) -> Iterator[tuple[str, str]]:
    """Yield each domain that stays but loses a protection, with a text such as "a password"."""
    old_by_name = {domain.name: domain for domain in old}
    for domain in new:
        before = old_by_name.get(domain.name, domain)
        if lost := _list_protections(before) - _list_protections(domain):
            yield domain.name, " and ".join(sorted(lost))


def _list_protections(domain: api.Domain) -> set[str]:
    used = {"a password": domain.passwords, "a list of allowed addresses": domain.allow}
    named = (f"the middleware {name}" for name in domain.middlewares)
    return {*filter(used.get, used), *named}


def needs_ingress(spec: api.ServiceSpec) -> bool:
    """Return True if the tasks must join the ingress network, so that the proxy reaches them."""
    return bool(spec.domains) and not spec.task.networks


def list_awaited_ports(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the domains' ports, on which a new task must accept connections before it runs."""
    return tuple(find_awaited_pages(spec))


def find_awaited_pages(spec: api.ServiceSpec) -> dict[int, Page | None]:
    """Map each domain's port to the page that shows whether a new task is ready.

    A port has no page unless it speaks plain HTTP.
    """
    path = SITE_CHECK.value_in(spec) if spec.domains else NO_SITE_CHECK
    return {
        domain.port: None if domain.protocol else Page(domain.name.replace("*", "www"), path)
        for domain in sorted(spec.domains, key=lambda one: (one.port, one.name))
        if domain.port and path != NO_SITE_CHECK
    }


def list_sites(spec: api.ServiceSpec) -> list[str]:
    """Return the URL with which a visit tries each domain. A wildcard has none."""
    path = SITE_CHECK.value_in(spec) if spec.domains else NO_SITE_CHECK
    return sorted(
        f"https://{domain.name}"
        + (GRPC_CHECK_PATH if domain.protocol == api.DOMAIN_PROTOCOL_GRPC else path)
        for domain in spec.domains
        if is_domain(domain.name) and path != NO_SITE_CHECK
    )
