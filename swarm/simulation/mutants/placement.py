"""Deliberate bugs of placement."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import carried
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator.carried import keep_in_place
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.scheduler.excess import excess_tasks
from swarm.manager.core.scheduler.nodes import NodeInfo
from swarm.simulation.mutants.patches import Maker, Patch, everywhere


def without(**fields: Any) -> Callable[[api.ServiceSpec | None], Demand]:
    def demand(spec: api.ServiceSpec | None) -> Demand:
        return dataclasses.replace(demand_of(spec), **fields)

    return demand


def max_replicas_ignored() -> list[Patch]:
    """Every node may have any number of a service's replicas."""
    return everywhere(demand_of, without(max_replicas_per_node=0))


def constraints_ignored() -> list[Patch]:
    """Every node suits every service."""
    return everywhere(demand_of, without(constraints=()))


def generic_ignored() -> list[Patch]:
    """Nobody counts generic resources."""
    return everywhere(demand_of, without(generic=()))


def name_given_twice() -> list[Patch]:
    """Who has which of a node's named resources is not kept."""

    def forget(self: NodeInfo, task_id: str, assigned: Iterable[api.GenericResource]) -> None:
        del self, task_id, assigned

    return [(NodeInfo, "hold_generic", forget)]


def drain_leaves_tasks() -> list[Patch]:
    """What runs on a node stays, though the node is drained."""

    def keeps_tasks(node: api.Node | None, demand: Demand) -> bool:
        return node is not None and demand.allows_node(node)

    return [(nodes, "keeps_tasks", keeps_tasks)]


def excess_stays() -> list[Patch]:
    """A node that has less than its tasks reserve keeps them all."""

    def nothing(*_: Any) -> frozenset[str]:
        return frozenset()

    return everywhere(excess_tasks, nothing)


def placement_replaces_all() -> list[Patch]:
    """An update of the placement alone replaces what could stay where it is."""

    def never(work: Any, service: Any, tasks: Any) -> Any:
        del work, service
        return tasks

    return everywhere(keep_in_place, never)


def carried_anywhere() -> list[Patch]:
    """An update of the placement alone leaves every task where it is."""

    def may_stay(work: Any, service: Any, task: Any) -> bool:
        runs = api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
        return runs and work.only_placement_differs(service, task)

    return [(carried, "_fits_new_placement", may_stay)]


MAKERS: dict[str, Maker] = {
    "carried-anywhere": carried_anywhere,
    "constraints-ignored": constraints_ignored,
    "drain-leaves-tasks": drain_leaves_tasks,
    "excess-stays": excess_stays,
    "generic-ignored": generic_ignored,
    "max-replicas-ignored": max_replicas_ignored,
    "name-given-twice": name_given_twice,
    "placement-replaces-all": placement_replaces_all,
}
