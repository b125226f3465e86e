"""List the ways in which visitors reach a service's ports, and find those that skip a protection.

An entrance is a domain, a hand-written router or a published port. See docs/design/domains.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import product

from swarm import api
from swarm.model.networks.domains import is_closed, location_of
from swarm.model.networks.networks import format_host_port
from swarm.model.networks.ports import address_of
from swarm.model.networks.routers import Router, list_closing_middlewares, list_routers
from swarm.model.services.settings import OPEN_ROUTERS


@dataclass(frozen=True, slots=True)
class Entrance:
    """`title` identifies the entrance. `remedy` says what to do if it skips a protection."""

    title: str
    port: int
    remedy: str
    hosts: tuple[str, ...] = ()
    # True if it surely asks for a password or checks an address.
    is_closed: bool = False
    # These may do that too.
    middlewares: frozenset[str] = frozenset()
    is_meant_open: bool = False

    def skips(self, other: Entrance) -> bool:
        """Return True if this entrance lacks the other one's protection, and doesn't say so."""
        is_weaker = other.is_closed or not other.middlewares <= self.middlewares
        return is_weaker and not (self.is_closed or self.is_meant_open)


def list_bypasses(
    spec: api.ServiceSpec, find_protections: Callable[[str], api.Domain]
) -> Iterator[tuple[Entrance, Entrance]]:
    """Yield each entrance that leads to the port of a protected one, together with that one."""
    served = (one for one in spec.domains if one.port)
    closing = list_closing_middlewares(spec)
    domains = [describe_domain(one, find_protections(one.name), closing) for one in served]
    routers = [describe_router(spec, router) for router in list_routers(spec)]
    # Most middlewares keep nobody out, so only these routers forbid a published port.
    closed = [one for one in routers if one.is_closed]
    targets = {one.port for one in (*domains, *closed)}
    ports = [describe_port(one) for one in list_exposed_ports(spec) if one.target_port in targets]
    pairs = (*product((*ports, *domains, *routers), domains), *product(domains, routers))
    for one, other in (*pairs, *product(ports, closed)):
        # A router that shares a host with a domain has other pages, so its port says nothing.
        if one.port == other.port and set(one.hosts).isdisjoint(other.hosts) and one.skips(other):
            yield one, other


def list_exposed_ports(spec: api.ServiceSpec) -> list[api.PortConfig]:
    return list(filter(is_exposed, spec.endpoint.ports))


def is_exposed(port: api.PortConfig) -> bool:
    """Return True if other machines can send HTTP requests to a published port."""
    is_local = port.host_ip and ip_address(port.host_ip).is_loopback
    return port.protocol == api.PROTOCOL_TCP and not is_local


def describe_domain(
    domain: api.Domain, protections: api.Domain, closing: Collection[str] = ()
) -> Entrance:
    """Describe a domain. The middlewares in `closing` are known to keep strangers out."""
    used = frozenset(name.lower().removesuffix("@swarm") for name in protections.middlewares)
    return Entrance(
        f"the domain {location_of(domain)}",
        domain.port,
        "Protect it too, or redirect it. If it is meant to be open, give it `open: true`, or add "
        ",open=true to its flag.",
        (domain.name,),
        is_closed(protections) or not used.isdisjoint(closing),
        used,
        domain.open,
    )


def describe_router(spec: api.ServiceSpec, router: Router) -> Entrance:
    return Entrance(
        f"the router {router.name}",
        router.port,
        "Replace it with an entry in x-domains. If it is meant to be open, add the label "
        f"{OPEN_ROUTERS.label}={router.name} under `deploy`.",
        router.hosts,
        router.is_closed,
        router.middlewares,
        router.name in {name.lower() for name in OPEN_ROUTERS.value_in(spec) or ()},
    )


def describe_port(port: api.PortConfig) -> Entrance:
    number, target = port.published_port, port.target_port
    source = format_host_port(port.host_ip, number) if number else "with a random number"
    keys = f"published: {number}, " if number else ""
    keys += f'host_ip: "{address_of(port)}", ' if address_of(port) else ""
    keys += "mode: host, " if port.publish_mode == api.PUBLISH_MODE_HOST else ""
    return Entrance(
        f"the published port {source}",
        target,
        f"Remove the port, or publish it as 127.0.0.1:{number or target}:{target}. If it is meant "
        f"to be open, write `{{target: {target}, {keys}x-open: true}}`, or add open=true to "
        "--publish.",
        is_meant_open=port.open,
    )
