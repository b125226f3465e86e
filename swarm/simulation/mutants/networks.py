"""Planted bugs in IP address allocation and routing for overlay networks."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import replace
from itertools import count

from swarm import api
from swarm.manager.core.allocator import addresses, subnets
from swarm.manager.core.dispatcher.topics import EVERYONE, Topics
from swarm.manager.core.store import View, address_index
from swarm.manager.core.validate import networks
from swarm.model.tasks import is_desired_running
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core import events
from swarm.worker.core.network import facts, rules
from swarm.worker.core.network.facts import Element, Fact, Step
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.router_sync import RouterSync
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.core.network.state_machine import NetworkCore
from swarm.worker.core.network.topology import Topology

# This planted bug never retries a router change that the kernel rejected.
stub("failed-step-not-retried", RouterSync._schedule_retry, returns=[])
# This planted bug doesn't recompute a service's routes when a node, network or task changes.
stub("plan-ignores-inputs", Plan._mark_dependents, returns=None)
# With this planted bug, the address pool ignores the nodes' routes.
stub("pool-ignores-routes", subnets._select_routes, returns=[])
# This planted bug accepts a subnet that the user chose although it hides a node's route.
stub("subnet-hides-route", networks._check_routes, returns=None)
# With this planted bug, the router takes the traffic of a port that the machine uses.
stub("machine-port-taken", Plan.set_machine_ports, returns=None)


@mutant(Topics.changes_since)
def network_changes_unsent(real: Real, self: Topics, topic: str, version: int) -> object:
    """Plant a bug in which agents get a network's initial list of services but no updates."""
    return real(self, topic, version) if topic == EVERYONE else ()


@mutant(address_index.holds_addresses)
def address_freed_early(real: Real, task: api.Task) -> bool:
    """Plant a bug that frees a stopping task's IP addresses while the task is still running."""
    return real(task) and is_desired_running(task)


@mutant(address_index.subnets_overlap)
def subnet_inside_another(real: Real, one: str, other: str) -> bool:
    """Plant a bug that allows overlapping subnets as long as they aren't identical."""
    return one == other


@mutant(addresses.pick_node_number)
def node_number_reused(real: Real, view: View, node_id: str) -> int:
    """Plant a bug that immediately reuses a removed node's number for a new node."""
    taken = {node.number for node in view.nodes()}
    return next(number for number in count(1) if number not in taken)


@mutant(facts.steps)
def elements_before_routes(real: Real, have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Plant a bug that adds a task to the load balancer before adding a route to the task."""
    steps: list[Step] = real(have, want)
    return sorted(steps, key=lambda step: not any(isinstance(f, Element) for f in step.added))


@mutant(facts.steps, every=20)
def step_lost(real: Real, have: Set[Fact], want: Set[Fact]) -> list[Step]:
    """Plant a bug that drops the last change in each batch of router changes."""
    return real(have, want)[:-1]


@mutant(RouterSync._start_repair)
def repair_adds_everything(real: Real, self: RouterSync, found: Set[Fact]) -> object:
    """Plant a bug in which resyncing the router re-adds entries that already exist."""
    return real(self, found - self._plan.facts)


@mutant(RouterSync._start_repair)
def repair_removes_nothing(real: Real, self: RouterSync, found: Set[Fact]) -> object:
    """Plant a bug in which resyncing the router never removes stale entries."""
    return real(self, found & self._plan.facts)


@mutant(RouterSync.request_reconfiguration)
def outdated_read_not_repeated(real: Real, self: RouterSync) -> None:
    """Plant a bug that discards a read made with old settings, but doesn't start another."""
    self._is_read_outdated = True


@mutant(NetworkCore.handle_event)
def deleted_facts_ignored(
    real: Real, self: NetworkCore, event: events.NetworkEvent, now: float
) -> None:
    """Plant a bug in which the agent ignores router changes made by other programs."""
    if not isinstance(event, events.RouterDisturbed):
        real(self, event, now)


@mutant(NetworkCore._release_waiting_tasks)
def start_before_router(real: Real, self: NetworkCore) -> object:
    """Plant a bug that starts a task before the router is ready to forward its packets."""
    self._round_by_waiting_task = dict.fromkeys(self._round_by_waiting_task, 0)
    return real(self)


@mutant(NetworkCore.apply_assignments)
def build_link_removed(real: Real, self: NetworkCore, assignments: api.Assignments) -> None:
    """Plant a bug that removes a running build's link, because no manager has assigned it."""
    real(self, assignments)
    for build_id in self._stored.build_addresses.keys() - self._round_by_waiting_task.keys():
        self.plan.remove_task(build_id)


@mutant(Plan.apply_changes)
def removed_node_kept(real: Real, self: Plan, changes: RouteChanges) -> None:
    """Plant a bug that keeps the routes to a node after it is removed from the cluster."""
    real(self, replace(changes, nodes={key: row for key, row in changes.nodes.items() if row}))


@mutant(Topology.choose_device)
def encryption_ignored(real: Real, self: Topology, node_id: str, **options: bool) -> str | None:
    """Plant a bug that sends an encrypted network's traffic through the unencrypted tunnel."""
    return real(self, node_id)


@mutant(rules.name_network_chain)
def internal_network_open(real: Real, network: api.Network) -> str:
    """Plant a bug that lets tasks on an internal network connect to the outside world."""
    return real(network).replace("internal", "open")


@mutant(Topology.plan_task)
def subnet_hidden_from_all(real: Real, self: Topology, task_id: str) -> Iterator[Fact]:
    """Plant a bug that keeps all tasks from reaching outside hosts in any network's subnet."""
    planned: Iterator[Fact] = real(self, task_id)
    return (fact for fact in planned if not (isinstance(fact, Element) and fact.map == "homes"))
