"""Planted bugs in the rules for domains."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterator

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.allocator import kept_routes, protections
from swarm.manager.core.cluster import feature_level
from swarm.manager.core.dispatcher import routes, sessions
from swarm.manager.core.store import domains
from swarm.model.networks.domains import needs_ingress
from swarm.worker.core.network import topology
from swarm.worker.core.network.facts import Element, Fact

# With this planted bug, the store lets two services have one domain.
stub("domain-taken-twice", domains.find_domain_conflict, returns=None)
# With this planted bug, a task has no address that the proxy can reach, unless it has a network.
stub("domain-without-ingress", needs_ingress, returns=False)
# With this planted bug, a published port or a second domain may lead past a password.
stub("way-past-password", protections.find_new_fault, returns=None)


@mutant(kept_routes.keep_present_routes)
def rollback_lifts_password(
    real: Real, _view: object, _services: object, earlier: dict[str, api.ServiceSpec]
) -> object:
    """Plant a bug that restores the old domains together with the old code."""
    return earlier, ""


@mutant(topology.Topology._plan_domain_address)
def domain_opens_all_ports(real: Real, *arguments: object) -> Iterator[Fact]:
    """Plant a bug that treats a domain's address like any other virtual address."""
    for fact in real(*arguments):
        is_port = isinstance(fact, Element) and fact.map == "domain_ports"
        yield Element("vips", fact.key[:1], fact.value) if is_port else fact


@mutant(routes.RouteTable._put_row)
def proxy_prefers_no_task(
    real: Real, table: object, key: object, row: api.Routes | None, topics: object
) -> None:
    """Plant a bug that sends visitors to other machines although a task is near."""
    for service in row.services if row else ():
        service.domain_prefers_same_node = False
    real(table, key, row, topics)


@mutant(sessions._without_passwords)
def agent_gets_passwords(real: Real, row: api.ServiceRevision) -> api.ServiceRevision:
    """Plant a bug that sends the whole spec to the agents."""
    return row


@mutant(feature_level._with_domains)
def conversion_drops_password(
    real: Real, view: object, service: api.Service, spec: api.ServiceSpec
) -> api.Service:
    """Plant a bug that gives a converted domain none of its router's middlewares."""
    for domain in spec.domains:
        domain.ClearField("middlewares")
    return real(view, service, spec)
