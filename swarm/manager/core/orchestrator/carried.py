"""Keep tasks running if an update changes only their placement rules."""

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
    """Keep a slot's task running if an update changed only placement rules that it meets.

    The task is relabeled with the new revision, so that later node changes are checked against the
    new rules. Return the slot's tasks. See IsTaskDirty in SwarmKit's orchestrator/task.go.
    """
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
    """Return True if the node has more tasks of the service than its per-node limit allows.

    Tasks that this pass stops still count, because that change isn't committed yet.
    """
    most = demand.max_replicas_per_node
    if not most or not task.slot:
        return False
    there = work.draft.base.tasks_of_node(node.id)
    return sum(t.service_id == task.service_id and is_desired_running(t) for t in there) > most
