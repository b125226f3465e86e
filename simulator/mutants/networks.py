"""Planted bugs in IP address allocation and routing for overlay networks."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Set

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.allocator import subnets
from swarm.manager.core.orchestrator.containers import connections
from swarm.model.networks import networks
from swarm.worker.core.network import facts, topology
from swarm.worker.core.network.facts import Element, Fact, Step
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.router_sync import RouterSync

# With this planted bug, the address pool ignores the nodes' routes.
stub("pool-ignores-routes", subnets._select_routes, returns=[])
# With this planted bug, the router takes the traffic of a port that the machine uses.
stub("machine-port-taken", Plan.set_machine_ports, returns=None)
# With this planted bug, the leader gives no task the networks of `network connect`.
stub("connections-forgotten", connections._list_wanted, returns=[])
# With this planted bug, a published port gives a task on internal networks a way out.
stub("port-unseals-task", networks.is_internal_only, returns=False)


@mutant(topology._plan_subnet)
def detour_unnoticed(real: Real, network: api.Network) -> list[Fact]:
    """Plant a bug that sends packets to the outside although their next hop is another task."""
    return [one for one in real(network) if not (isinstance(one, Element) and one.map == "on_link")]


@mutant(facts.steps)
def elements_before_routes(real: Real, have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Plant a bug that adds a task to the load balancer before adding a route to the task."""
    steps: list[Step] = real(have, want)
    return sorted(steps, key=lambda step: not any(isinstance(f, Element) for f in step.added))


@mutant(RouterSync.request_reconfiguration)
def outdated_read_not_repeated(real: Real, self: RouterSync) -> None:
    """Plant a bug that discards a read made with old settings, but doesn't start another."""
    self._is_read_outdated = True
