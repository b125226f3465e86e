"""Planted bugs in task placement, including keeping tasks with their volumes."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import dataclasses
from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import node_rules
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.slot import keep_in_place
from swarm.manager.core.scheduler import volume_affinity
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.scheduler.nodes import NodeInfo
from swarm.manager.core.scheduler.overcommit import excess_tasks
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.scheduler.volume_affinity import affinity_of, may_go_elsewhere
from swarm.manager.core.scheduler.volumes import volumes_in_use
from swarm.manager.core.validate import volumes
from swarm.model.tasks import is_desired_running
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


# This planted bug forgets which task holds a named resource, such as a particular GPU.
stub("name-given-twice", NodeInfo.hold_generic, returns=None)

# This planted bug leaves tasks on a node that has fewer resources than they reserve.
stub("excess-stays", excess_tasks, returns=frozenset[str]())


@mutant(volume_affinity._earlier_tasks)
def own_volume_forgotten(real: Real, *_: Any) -> list[Any]:
    """Plant a bug that treats same-named volumes on different nodes as interchangeable."""
    return []


@mutant(volumes_in_use)
def abandoned_volume_binds(real: Real, node: api.Node) -> set[str]:
    """Plant a bug that keeps tasks waiting for a volume that the user has given up as lost."""
    return {volume.name for volume in node.description.volumes}


@mutant(volumes._is_active)
def volume_freed_early(real: Real, task: api.Task) -> bool:
    """Plant a bug that lets a user remove a volume while its last task is still stopping."""
    return is_desired_running(task)


# This planted bug prunes the volumes whose names come from a template.
stub("templated-volume-pruned", volumes._has_parts, returns=False)

# This planted bug ignores an anonymous volume that a node reports while a task waits for a node.
stub("late-volume-ignored", Scheduler._is_newly_bound, returns=False)

# This planted bug lets the task history limit delete the only record of where a replica's data is.
stub("history-forgets-volume", slots.newest_assigned, returns=None)

# This planted bug schedules tasks as if they had no volumes.
stub("volumes-ignored", affinity_of, returns=None)

# This planted bug moves a task away from its volume instead of waiting for the volume's node.
stub("volume-left-when-full", may_go_elsewhere, returns=True)
