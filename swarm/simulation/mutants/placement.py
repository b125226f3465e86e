"""Planted bugs in task placement."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from itertools import islice
from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import node_rules
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.slot import keep_in_place
from swarm.manager.core.scheduler.demand import NO_DEMAND, Demand, demand_of
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.scheduler.overcommit import excess_tasks
from swarm.simulation.patching import Real, mutant, stub


@mutant(demand_of)
def max_replicas_ignored(real: Real, spec: api.ServiceSpec | None) -> Demand:
    """Plant a bug that ignores the limit on replicas per node."""
    return dataclasses.replace(real(spec), max_replicas_per_node=0)


@mutant(demand_of)
def constraints_ignored(real: Real, spec: api.ServiceSpec | None) -> Demand:
    """Plant a bug that ignores placement constraints."""
    return dataclasses.replace(real(spec), constraints=())


@mutant(demand_of)
def generic_ignored(real: Real, spec: api.ServiceSpec | None) -> Demand:
    """Plant a bug that ignores reservations of generic resources such as GPUs."""
    return dataclasses.replace(real(spec), generic=())


@mutant(node_rules.keeps_tasks)
def drain_leaves_tasks(real: Real, node: api.Node | None, demand: Demand) -> bool:
    """Plant a bug that leaves tasks running on a drained node."""
    return node is not None and demand.allows_node(node)


@mutant(keep_in_place)
def placement_replaces_all(real: Real, work: PassContext, service: api.Service, tasks: Any) -> Any:
    """Plant a bug that replaces all of a service's tasks whenever its placement rules change."""
    return tasks


@mutant(slots._fits_new_placement)
def carried_anywhere(real: Real, work: PassContext, service: api.Service, task: api.Task) -> bool:
    """Plant a bug that leaves tasks on nodes that violate the service's new placement rules."""
    runs = api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
    return runs and work.only_placement_differs(service, task)


@mutant(NodeSet.walk)
def walk_gives_up(real: Real, nodes: NodeSet, demand: Demand, *start: Any) -> Iterator[NodeInfo]:
    """Plant a bug in which the nodes that don't fit count towards the sample."""
    seen = islice(real(nodes, NO_DEMAND, *start), nodes.sample_size)
    return (info for info in seen if demand.meets_constraints(info.node))


# This planted bug forgets which task holds a named resource, such as a particular GPU.
stub("name-given-twice", NodeInfo.hold_generic, returns=None)

# This planted bug leaves tasks on a node that has fewer resources than they reserve.
stub("excess-stays", excess_tasks, returns=frozenset[str]())
