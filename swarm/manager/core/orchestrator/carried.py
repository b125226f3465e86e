"""Tasks that an update leaves as they are: nothing but the placement changed for them.

As in Swarm they stay where the new constraints hold, and only the others are replaced, in their
turn (swarmkit orchestrator/task.go: IsTaskDirty). They then name the service's revision like any
other task of it, so that what happens to nodes later on is judged by the new placement.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.work import PassContext
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.store import is_terminal
from swarm.manager.core.store.objects import is_desired_running


def keep_in_place(
    work: PassContext, service: api.Service, tasks: Sequence[api.Task]
) -> Sequence[api.Task]:
    """The slot's tasks, with the one that fills it taken over to the service's revision if it may
    stay as it is."""
    current = slots.newest_desired(tasks)
    if current is None or current.revision == service.task_revision:
        return tasks
    if slots.is_filled(service, tasks) or not _fits_new_placement(work, service, current):
        return tasks
    carried = work.set_revision(current, service.task_revision)
    return [carried if task.id == carried.id else task for task in tasks]


def _fits_new_placement(work: PassContext, service: api.Service, task: api.Task) -> bool:
    node = work.node_of(task)
    if node is None or is_terminal(task) or slots.never_assigned(task):
        return False
    demand = work.demand(service.id, service.task_revision)
    return (
        work.only_placement_differs(service, task)
        and demand.allows_node(node)
        and slots.may_stay(work, task, demand)
        and demand.runs_on_platform(node)
        and not _exceeds_max_replicas(work, task, demand, node)
    )


def _exceeds_max_replicas(
    work: PassContext, task: api.Task, demand: Demand, node: api.Node
) -> bool:
    """Are more of the service there than may be? Those that this draft stops count until that is
    stored."""
    most = demand.max_replicas_per_node
    if not most or not task.slot:
        return False
    there = work.draft.base.tasks_of_node(node.id)
    return sum(t.service_id == task.service_id and is_desired_running(t) for t in there) > most
