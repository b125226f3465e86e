"""Turn the entries of `x-domains` and `--domain` into Traefik's labels, and read them back.

Each port gets a router and a Traefik service with a name such as `shop_web-8000`. Traefik ignores
the case of a label's key, and so does this module.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from swarm import api
from swarm.model.networks.networks import PREDEFINED
from swarm.model.networks.ports import parse_port_range, uses_traefik
from swarm.model.services.modes import is_job
from swarm.model.services.settings import NO_SITE_CHECK, SITE_CHECK
from swarm.model.traefik.domains import PUBLIC_NETWORK, is_domain, to_traefik_name

# A rule with this many of the longest names is still short enough for the certificate service.
DOMAINS_PER_SERVICE_MAX = 50

_ROUTERS = "traefik.http.routers."
_SERVICES = "traefik.http.services."
_SWITCHES = ("traefik.enable", "traefik.swarm.lbswarm", "traefik.docker.lbswarm")
_NO_VIRTUAL_ADDRESS = "A domain needs a virtual address. Remove the endpoint mode dnsrr."
_HOST = re.compile(r"host\([`\"]([^`\"]{1,253})[`\"]\)")


def parse_entry(text: str) -> tuple[str, int]:
    """Parse DOMAIN[:PORT], or raise ValueError. A missing port is 0."""
    name, colon, port = text.partition(":")
    domain = name.lower().removesuffix(".")
    if not text.isascii():
        raise ValueError("Write the domain in its ASCII form, such as xn--bcher-kva.example.")
    if "/" in text or not is_domain(domain):
        raise ValueError(
            "Write a full domain name, such as shop.example.com:8000. Wildcards, URLs, paths and "
            "IP addresses don't work."
        )
    ports = parse_port_range(port)
    if colon and (len(ports) != 1 or not ports[0]):
        raise ValueError("Write a port from 1 to 65535 after the colon.")
    return domain, ports[0] if colon else 0


def choose_port(spec: api.ServiceSpec, domain: str, others: Collection[int]) -> int:
    """Return the only port among the spec's TCP targets and `others`, or raise ValueError."""
    ports = {p.target_port for p in spec.endpoint.ports if p.protocol == api.PROTOCOL_TCP}
    ports.update(others)
    if len(ports) != 1:
        raise ValueError(
            f"The service names {'several ports' if ports else 'no port'}. Add the port that its "
            f"program listens on, as in {domain}:{min(ports, default=8000)}."
        )
    return ports.pop()


def read_domains(spec: api.ServiceSpec) -> dict[str, int]:
    """Return the port of each domain in the routers that have this module's names."""
    name = re.escape(_ROUTERS + to_traefik_name(spec.annotations.name).lower())
    return {
        domain: int(found[1])
        for key, rule in sorted(_lower_labels(spec).items())
        if (found := re.fullmatch(name + r"-([1-9][0-9]{0,4})\.rule", key))
        for domain in filter(is_domain, _HOST.findall(rule))
    }


def list_awaited_ports(spec: api.ServiceSpec) -> tuple[int, ...]:
    """Return the domains' ports, on which a new task must accept connections before it runs.

    A port is left out if the user's own labels send its requests elsewhere.
    """
    labels = _lower_labels(spec)
    if not uses_traefik(labels) or labels.get(SITE_CHECK.label) == NO_SITE_CHECK:
        return ()
    name_by_port = {port: _name_route(spec, port).lower() for port in read_domains(spec).values()}
    return tuple(
        port
        for port, name in sorted(name_by_port.items())[:DOMAINS_PER_SERVICE_MAX]
        if labels.get(f"{_ROUTERS}{name}.service") == name
        and labels.get(f"{_SERVICES}{name}.loadbalancer.server.port") == str(port)
    )


def list_certified(spec: api.ServiceSpec) -> list[str]:
    """Return the domains that get a certificate. The user's own labels can switch this off."""
    labels = _lower_labels(spec)
    return [
        domain
        for domain, port in read_domains(spec).items()
        if uses_traefik(labels)
        and labels.get(f"{_ROUTERS}{_name_route(spec, port).lower()}.tls") in ("1", "t", "true")
    ]


def has_plain_rule(spec: api.ServiceSpec, domain: str) -> bool:
    """Return True if the service asks for all requests to one of its domains."""
    ports = read_domains(spec)
    key = f"{_ROUTERS}{_name_route(spec, ports[domain])}.rule"
    return spec.annotations.labels.get(key) == _build_labels(spec, ports)[key]


def add_domains(spec: api.ServiceSpec, port_by_domain: Mapping[str, int]) -> None:
    """Add the labels that the spec lacks, and Traefik's network.

    Raise ValueError if Traefik couldn't serve these domains.
    """
    if not port_by_domain:
        return
    if len(port_by_domain) > DOMAINS_PER_SERVICE_MAX:
        raise ValueError(f"A service can have at most {DOMAINS_PER_SERVICE_MAX} domains.")
    _check_reachable(spec)
    own = _lower_labels(spec)
    switches = dict.fromkeys(filter(None, ["traefik.enable", find_missing_lbswarm(spec)]), "true")
    labels = switches | _build_labels(spec, port_by_domain)
    spec.annotations.labels.update({k: v for k, v in labels.items() if k.lower() not in own})
    _check_own_labels(spec, port_by_domain)
    if not any(PUBLIC_NETWORK in (n.network_id, n.network_name) for n in spec.task.networks):
        # It gets no alias, so that other stacks never reach this service as their `web` or `api`.
        spec.task.networks.add(network_id=PUBLIC_NETWORK)


def remove_domains(spec: api.ServiceSpec) -> None:
    """Remove the labels that `add_domains` has written. The user's labels and the network stay."""
    labels, written = spec.annotations.labels, _build_labels(spec, read_domains(spec))
    others = (key.lower() for key in labels if key not in written and key not in _SWITCHES)
    if written and not any(key.startswith("traefik.") for key in others):
        written |= dict.fromkeys(_SWITCHES, "true")
    for key, value in written.items():
        if labels.get(key) == value:
            del labels[key]


def replace_domains(spec: api.ServiceSpec, port_by_domain: Mapping[str, int]) -> None:
    """Give a service exactly these domains, or raise ValueError."""
    unused = set(read_domains(spec).values()) - set(port_by_domain.values())
    names = {_name_route(spec, port).lower() for port in unused}
    remove_domains(spec)
    # Such a label may ask for a password, which a domain must not lose by moving to another port.
    for key, value in sorted(spec.annotations.labels.items()):
        if key.lower().startswith((_ROUTERS, _SERVICES)) and not names.isdisjoint(
            [key.lower().split(".")[3], value.lower()]
        ):
            raise ValueError(f"The label {key} needs the old route. Remove it with --label-rm.")
    add_domains(spec, port_by_domain)
    if kept := sorted(read_domains(spec).keys() - port_by_domain.keys()):
        raise ValueError(f"Your own rule names {kept[0]}. Change it with --label-add.")


def find_missing_lbswarm(spec: api.ServiceSpec) -> str:
    """Return the label that would make Traefik use the service's virtual address, or "".

    Sticky sessions need the tasks' addresses, and a service in the mode dnsrr has no other.
    """
    keys = _lower_labels(spec)
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR or any(
        key.endswith(".lbswarm") or ".loadbalancer.sticky" in key for key in keys
    ):
        return ""
    # Traefik 3 ignores a service that mixes the older traefik.docker labels with traefik.swarm.
    provider = "docker" if any(key.startswith("traefik.docker.") for key in keys) else "swarm"
    return f"traefik.{provider}.lbswarm"


def check_endpoint_mode(spec: api.ServiceSpec) -> None:
    """Raise ValueError if Traefik would send a domain's requests to a missing virtual address."""
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR and read_domains(spec):
        labels = _lower_labels(spec)
        if any(key.endswith(".lbswarm") and labels[key] == "true" for key in labels):
            raise ValueError(_NO_VIRTUAL_ADDRESS)


def _build_labels(spec: api.ServiceSpec, port_by_domain: Mapping[str, int]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for port in set(port_by_domain.values()):
        name = _name_route(spec, port)
        domains = sorted(domain for domain, own in port_by_domain.items() if own == port)
        labels |= {
            f"{_ROUTERS}{name}.rule": " || ".join(f"Host(`{domain}`)" for domain in domains),
            f"{_ROUTERS}{name}.tls": "true",
            f"{_ROUTERS}{name}.service": name,
            f"{_SERVICES}{name}.loadbalancer.server.port": str(port),
        }
    return labels


def _name_route(spec: api.ServiceSpec, port: int) -> str:
    """Return the name for a port, spelled as in the user's labels, so that references match."""
    name = f"{to_traefik_name(spec.annotations.name)}-{port}"
    known = (*_list_names(spec, _SERVICES), *_list_names(spec, _ROUTERS))
    return next((other for other in known if other.lower() == name.lower()), name)


def _list_names(spec: api.ServiceSpec, prefix: str) -> list[str]:
    keys = sorted(spec.annotations.labels)
    return [key.split(".")[3] for key in keys if key.lower().startswith(prefix)]


def _lower_labels(spec: api.ServiceSpec) -> dict[str, str]:
    return {key.lower(): value.lower() for key, value in sorted(spec.annotations.labels.items())}


def _check_reachable(spec: api.ServiceSpec) -> None:
    if is_job(spec):
        raise ValueError("A job can't have a domain. Use the mode replicated or global.")
    if spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR:
        raise ValueError(_NO_VIRTUAL_ADDRESS)
    for network in spec.task.networks:
        if network.network_id in PREDEFINED:
            raise ValueError(
                f"Traefik can't reach a service on the network {network.network_id}. Use an "
                "ordinary network."
            )


def _check_own_labels(spec: api.ServiceSpec, port_by_domain: Mapping[str, int]) -> None:
    """Raise ValueError if the user's labels and the domains' labels don't work together."""
    for domain, port in sorted(port_by_domain.items() - read_domains(spec).items()):
        key = f"{_ROUTERS}{_name_route(spec, port)}.rule"
        raise ValueError(f"Your label {key} lacks Host(`{domain}`). Add it, or remove the label.")
    labels = _lower_labels(spec)
    if len({name.lower() for name in _list_names(spec, _SERVICES)}) > 1:
        for router in _list_names(spec, _ROUTERS):
            if f"{_ROUTERS}{router.lower()}.service" not in labels:
                raise ValueError(
                    f"Traefik would drop your router {router}, because it has several services to "
                    f"choose from. Add the label {_ROUTERS}{router}.service."
                )
