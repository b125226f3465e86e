"""Parse and check a service's domains."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import ip_network

from swarm import api
from swarm.model.limits import (
    DOMAIN_PATH_LENGTH_MAX,
    DOMAIN_RULES_MAX,
    DOMAINS_PER_SERVICE_MAX,
    PATHS_PER_DOMAIN_MAX,
    PORT_MAX,
)
from swarm.model.networks.networks import predefined_network_of
from swarm.model.networks.ports import parse_port_range
from swarm.model.networks.proxy import list_labelled_hosts
from swarm.model.services.modes import is_job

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
# These are the unreserved characters of RFC 3986, which no proxy and no rule has to escape.
_PATH = re.compile(r"(/(?!\.+(/|\Z))[\w.~-]+)*", re.ASCII)


def is_domain(name: str) -> bool:
    """Return True if the name can get a certificate. It has no capitals and no dot at its end."""
    return _DOMAIN.fullmatch(name) is not None


def is_domain_or_wildcard(name: str) -> bool:
    """Return True for a domain, and for a name such as *.example.com."""
    return is_domain(name.removeprefix("*."))


def normalize_name(name: str) -> str:
    return name.lower().removesuffix(".")


def wildcard_of(name: str) -> str:
    """Return the wildcard that covers a name. A wildcard covers itself."""
    return f"*.{name.partition('.')[2]}"


def parse_domain(text: str) -> api.Domain:
    """Parse DOMAIN[/PATH][:PORT] or DOMAIN=DOMAIN, or raise ValueError. A missing port is 0."""
    if not text.isascii():
        raise ValueError("Write the domain in its ASCII form, such as xn--bcher-kva.example.")
    source, equals, target = map(normalize_name, text.partition("="))
    if equals:
        if not (is_domain_or_wildcard(source) and is_domain(target)):
            raise ValueError(
                "Write a redirect without ports and paths, as in www.example.com=example.com."
            )
        return api.Domain(name=source, redirect=target)
    location, colon, port = text.partition(":")
    host, slash, path = location.partition("/")
    if "/" in port or not is_domain_or_wildcard(name := normalize_name(host)):
        raise ValueError(
            "Write a full domain name, such as shop.example.com:8000, shop.example.com/api:3000 or "
            "*.example.com:8000. URLs and IP addresses don't work."
        )
    ports = parse_port_range(port)
    if colon and (len(ports) != 1 or not ports[0]):
        raise ValueError("Write a port from 1 to 65535 after the colon.")
    return api.Domain(name=name, path=parse_path(slash + path), port=ports[0] if colon else 0)


def parse_path(text: str) -> str:
    """Return a path without the slash at its end, or raise ValueError."""
    path = text.removesuffix("/")
    if len(path) > DOMAIN_PATH_LENGTH_MAX or not _PATH.fullmatch(path):
        raise ValueError(
            f"Write the path like /api/v1, with at most {DOMAIN_PATH_LENGTH_MAX} letters, digits "
            "and '-._~'. It includes all paths below it, and can't have '..' or '//'."
        )
    return path


def location_of(domain: api.Domain) -> str:
    """Return a text such as "shop.example.com/api", which identifies the entry in the cluster."""
    return domain.name + domain.path


def format_domain(domain: api.Domain) -> str:
    """Return the text that `parse_domain` reads."""
    return location_of(domain) + (f"={domain.redirect}" if domain.redirect else f":{domain.port}")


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
    if spec.unserved_domains:
        check_domains(api.ServiceSpec(domains=spec.unserved_domains, task=spec.task))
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
    if len(set(map(location_of, spec.domains))) < len(spec.domains):
        raise ValueError("The service has a domain twice. Remove one of the entries.")
    served = {domain.name for domain in spec.domains if domain.port and is_domain(domain.name)}
    for domain in spec.domains:
        _check_target(domain, served)
        _check_path(domain)
        _check_protections(domain)
    for name in sorted({domain.name for domain in spec.domains}):
        check_shared_name([domain for domain in spec.domains if domain.name == name])


def check_shared_name(entries: Sequence[api.Domain]) -> None:
    """Raise ValueError if these entries of one name contradict each other, or are too many."""
    if len(entries) > PATHS_PER_DOMAIN_MAX:
        raise ValueError(f"{entries[0].name} can have at most {PATHS_PER_DOMAIN_MAX} paths.")
    declaring = list(filter(has_protections, entries))
    for first, other in ((declaring[0], one) for one in declaring[1:]):
        if protections_of(first) != protections_of(other):
            raise ValueError(
                f"{location_of(first)} and {location_of(other)} have different passwords, allowed "
                "addresses or middlewares. These cover all paths of a domain, so write them in "
                "only one entry, or use a second domain."
            )
    for one in entries if any(map(is_closed, declaring)) else ():
        if one.open:
            raise ValueError(
                f"{location_of(one)} can't be open, because the passwords and allowed addresses "
                f"of {one.name} cover all its paths. Remove `open`, or use a second domain."
            )


def _check_path(domain: api.Domain) -> None:
    if parse_path(domain.path) != domain.path:
        raise ValueError(f"Write the path of {domain.name} without a slash at its end.")
    if domain.path and domain.redirect:
        raise ValueError(f"{location_of(domain)} can't redirect. Only a whole domain can.")
    if domain.strip_path and not domain.path:
        raise ValueError(f"{domain.name} has no path to strip. Add one, or remove strip_path.")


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


def is_closed(domain: api.Domain) -> bool:
    """Return True if the entry keeps strangers out. We can't tell whether a middleware does."""
    return bool(domain.passwords or domain.allow)


def has_protections(domain: api.Domain) -> bool:
    return is_closed(domain) or bool(domain.middlewares)


def protections_of(domain: api.Domain) -> api.Domain:
    """Return an entry that has only this one's passwords, allowed addresses and middlewares."""
    return api.Domain(
        passwords=domain.passwords, allow=sorted(domain.allow), middlewares=domain.middlewares
    )


def hand_down_protections(old: Iterable[api.Domain], new: Sequence[api.Domain]) -> None:
    """Copy a name's protections from `old` to its first entry in `new`, if none there has any."""
    for before in filter(has_protections, old):
        entries = [one for one in new if one.name == before.name]
        if entries and not any(map(has_protections, entries)):
            entries[0].MergeFrom(protections_of(before))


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


def list_urls(spec: api.ServiceSpec) -> list[str]:
    """Return the links to the service's domains, and to the hosts of its hand-written routers."""
    entries = [*spec.domains, *(api.Domain(name=host) for host in list_labelled_hosts(spec))]
    urls = (f"https://{location_of(one)}" for one in entries if is_domain(one.name))
    return list(dict.fromkeys(urls))


def has_site(spec: api.ServiceSpec) -> bool:
    """Return True if the service has a domain, or would have one outside of a preview."""
    return bool(spec.domains or spec.unserved_domains)
