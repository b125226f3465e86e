"""Planted bugs in overlay networks, from the choice of addresses to the steps of a router."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Set
from itertools import count

from swarm import api
from swarm.manager.core.allocator import addresses
from swarm.manager.core.dispatcher.subscriptions import Subscriptions
from swarm.manager.core.store import View, address_index
from swarm.model.messages import copy_with
from swarm.model.tasks import is_desired_running
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core import events
from swarm.worker.core.network import facts, rules
from swarm.worker.core.network.facts import Element, Fact, Step
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.router_sync import RouterSync
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.core.network.topology import Topology

# Agents hear of a service when they join its network, but not of its later changes.
stub("network-changes-unsent", Subscriptions.mark_changed, returns=())
# The agent doesn't repair its router after the kernel has rejected a step.
stub("failed-step-not-retried", RouterSync._schedule_retry, returns=[])
# The plan keeps a service's facts although a node, network or task that they depend on changed.
stub("plan-ignores-inputs", Plan._mark_dependents, returns=None)


@mutant(address_index.holds_addresses)
def address_freed_early(real: Real, task: api.Task) -> bool:
    """Free a task's addresses as soon as it is told to stop, while it still runs."""
    return real(task) and is_desired_running(task)


@mutant(address_index.subnets_overlap)
def subnet_inside_another(real: Real, one: str, other: str) -> bool:
    """Reject a new network's subnet only if another network has exactly the same one."""
    return one == other


@mutant(addresses.pick_node_number)
def node_number_reused(real: Real, view: View, node_id: str) -> int:
    """Give a node the lowest free number, which a removed node may have had a moment ago."""
    taken = {node.number for node in view.nodes()}
    return next(number for number in count(1) if number not in taken)


@mutant(facts.steps)
def elements_before_routes(real: Real, have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Send connections to a task before the router has a route to it."""
    steps: list[Step] = real(have, want)
    return sorted(steps, key=lambda step: not any(isinstance(f, Element) for f in step.added))


@mutant(facts.steps, every=20)
def step_lost(real: Real, have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Leave out the last step of a change to a router."""
    return real(have, want)[:-1]


@mutant(RouterSync._start_repair)
def repair_adds_everything(real: Real, self: RouterSync, found: Set[Fact]) -> object:
    """Add all wanted facts in a repair, even those that the kernel already has."""
    return real(self, found - self._plan.facts)


@mutant(RouterSync._start_repair)
def repair_removes_nothing(real: Real, self: RouterSync, found: Set[Fact]) -> object:
    """Overlook unwanted facts in a repair, such as those that a crashed agent left behind."""
    return real(self, found & self._plan.facts)


@mutant(NetworkCore.handle_event)
def deleted_facts_ignored(
    real: Real, self: NetworkCore, event: events.NetworkEvent, now: float
) -> None:
    """Ignore the kernel's report that another program has changed the router."""
    if not isinstance(event, events.RouterDisturbed):
        real(self, event, now)


@mutant(NetworkCore._release_waiting_tasks)
def start_before_router(real: Real, self: NetworkCore) -> object:
    """Start tasks without waiting for the steps that let them send packets."""
    self._round_by_waiting_task = dict.fromkeys(self._round_by_waiting_task, 0)
    return real(self)


@mutant(Plan.apply_assignments)
def removed_node_kept(real: Real, self: Plan, assignments: api.Assignments) -> None:
    """Keep the routes to a node that was removed from the cluster."""
    kept = copy_with(assignments)
    kept.ClearField("removed_node_ids")
    real(self, kept)


@mutant(Topology.choose_device)
def encryption_ignored(real: Real, self: Topology, node_id: str, **options: bool) -> str | None:
    """Route the packets of encrypted networks to the unencrypted tunnel."""
    return real(self, node_id)


@mutant(rules.name_network_chain)
def internal_network_open(real: Real, network: api.Network) -> str:
    """Let the tasks of an internal network connect to machines outside the cluster."""
    return real(network).replace("internal", "open")
