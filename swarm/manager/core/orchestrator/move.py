"""Tasks that leave a node which is drained in turn: the replacement runs first, then they stop.

How far a slot is is in the store: the replacement names the task that it takes over from
(`Task.replaces`). Whose turn it is is kept in memory, and found again from the tasks. Of one
service no more slots are on their way at once than the node's `max_unavailable` says. Tasks that do
not run have nothing to lose and are replaced at once; those of a job run to their end; those of a
global service have nowhere to go and are stopped.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator import restart
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.update import Progress, Rollout
from swarm.manager.core.orchestrator.update_status import in_progress
from swarm.manager.core.orchestrator.work import PassContext
from swarm.manager.core.orchestrator.work_queue import Intent, WorkQueue
from swarm.manager.core.store import SlotKey, is_terminal
from swarm.manager.core.store.objects import is_desired_running


class Drains:
    """The slots that are to leave their nodes, per service."""

    def __init__(self) -> None:
        self._by_service: dict[str, Rollout] = {}
        self._dirty: dict[str, None] = {}

    def forget_service(self, service_id: str) -> None:
        """The service is gone."""
        self._by_service.pop(service_id, None)

    def requeue_slots(self, work_queue: WorkQueue, service_id: str) -> None:
        """The service is planned anew: what was wanted of slots whose turn had come is void."""
        moves = self._by_service.get(service_id)
        for key in moves.in_flux if moves is not None else ():
            work_queue.add_slot(key)

    def set_progress(self, key: SlotKey, progress: Progress) -> None:
        """A slot was looked at."""
        moves = self._by_service.get(key.service_id)
        if moves is None:
            if progress is Progress.DONE:
                return
            moves = self._by_service[key.service_id] = Rollout()
        moves.set_progress(key, progress)
        self._dirty[key.service_id] = None

    @property
    def has_work(self) -> bool:
        """Has `advance` something to look at?"""
        return bool(self._dirty)

    def queue_next_slots(self, work: PassContext) -> None:
        """Put the slots whose turn it is on the work queue."""
        noted, self._dirty = self._dirty, {}
        for service_id in noted:
            with work.guard_service(service_id):
                self._advance_service(work, service_id)

    def _advance_service(self, work: PassContext, service_id: str) -> None:
        moves = self._by_service.get(service_id)
        if moves is None:
            return
        for key in list(moves.outdated):
            if len(moves.in_flux) < _max_unavailable(work, key):
                moves.set_progress(key, Progress.IN_FLUX)
                work.work_queue.add_intents(service_id, {key: Intent.MOVE})
        if not moves.outdated and not moves.in_flux:
            del self._by_service[service_id]


def _max_unavailable(work: PassContext, key: SlotKey) -> int:
    """How many slots of the service may be on their way, for this one to be another."""
    current = slots.newest_desired(slots.tasks_of(work, key))
    node = work.node_of(current) if current is not None else None
    return node.spec.drain.max_unavailable if node is not None else 0


def must_move(
    work: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> bool:
    """Is the slot's only task one that runs, and has to leave its node?

    Not while an update is to replace it anyway.
    """
    live = [task for task in tasks if is_desired_running(task)]
    if (
        len(live) != 1
        or not slots.may_await_drain(work, live[0])
        or nodes.is_down(work.node_of(live[0]))
    ):
        return False
    outdated = live[0].revision != service.task_revision
    return spec.HasField("replicated") and not (outdated and in_progress(service))


def is_under_way(work: PassContext, tasks: Sequence[api.Task]) -> bool:
    """Has a replacement begun that does not run yet?"""
    current = slots.newest_desired(tasks)
    return current is not None and any(
        is_desired_running(task) and slots.covers_drain(work, task, current) for task in tasks
    )


def start_move(work: PassContext, service: api.Service, key: SlotKey, old: api.Task) -> None:
    """Start a task beside `old`, to take its place once it runs."""
    carried = list(old.restarts_at_ns) if old.revision == service.task_revision else []
    work.create_task(service, key, api.TASK_STATE_RUNNING, 0, carried, replaces=old.id)


def cancel_move(work: PassContext, tasks: Sequence[api.Task]) -> Sequence[api.Task]:
    """The slot's tasks, without a replacement that does not run yet and is not needed any more: the
    drain was called off, or the old task has ended for good meanwhile."""
    new = slots.newest_desired(tasks)
    if new is None or new.status.state >= api.TASK_STATE_RUNNING:
        return tasks
    old = next(
        (task for task in tasks if task.id == new.replaces and is_desired_running(task)), None
    )
    if old is None or old.revision != new.revision:
        return tasks
    if not slots.gave_up(work, old) and not _is_drain_cancelled(work, old):
        return tasks
    slots.remove_task(work, new)
    return [task for task in tasks if task.id != new.id]


def _is_drain_cancelled(work: PassContext, task: api.Task) -> bool:
    demand = work.demand(task.service_id, task.revision)
    keeps = nodes.keeps_tasks(work.node_of(task), demand)
    return keeps and not is_terminal(task) and slots.may_stay(work, task)


def progress_of(
    work: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    tasks: Sequence[api.Task],
) -> Progress:
    """Where the slot is. Sets a timer where a replacement failed: attempts are never closer than
    the service's restart delay."""
    current = slots.newest_desired(tasks)
    if is_under_way(work, tasks):
        return Progress.IN_FLUX
    if current is None or not must_move(work, service, spec, tasks):
        return Progress.DONE
    failed = [t.meta.updated_at_ns for t in tasks if t.replaces == current.id and is_terminal(t)]
    again_ns = max(failed, default=0) + restart.delay_ns(work.restart_policy(current))
    if failed and max(failed) <= work.now_ns < again_ns:
        work.work_queue.wake_at(key, again_ns)
        return Progress.DONE
    return Progress.OUTDATED
