"""Rolling drain: move tasks off a node, stopping each only once its replacement is running.

`Task.replaces` links a replacement to the old task, so a new leader can resume the drain. At most
`max_unavailable` replicas of a service move at a time. Tasks that aren't running are replaced
immediately, job tasks run to completion, and tasks of global services are stopped.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.eviction import (
    can_keep_running,
    may_await_drain,
    may_stay,
    stays_with_volumes,
)
from swarm.manager.core.orchestrator.updates.update import Progress, Rollout
from swarm.manager.core.orchestrator.work_queue import Intent, WorkQueue
from swarm.manager.core.store import is_down
from swarm.model.services import restart
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import in_progress, is_withheld
from swarm.model.time.durations import NS_PER_SECOND

# A task that hangs while it starts must not keep all other services from being rebalanced.
_REBALANCING_TIMEOUT_NS = 600 * NS_PER_SECOND


class Drains:
    """Tracks which replicas of each service have to move off draining nodes."""

    def __init__(self) -> None:
        self._by_service: dict[str, Rollout] = {}
        self._dirty: dict[str, None] = {}

    def forget_service(self, service_id: str) -> None:
        self._by_service.pop(service_id, None)

    def requeue_slots(self, work_queue: WorkQueue[PassContext], service_id: str) -> None:
        """Recheck a service's replicas on draining nodes after the service has changed."""
        drains = self._by_service.get(service_id)
        for key in drains.in_flux if drains is not None else ():
            work_queue.add_slot(key)

    def set_progress(self, key: SlotKey, progress: Progress) -> None:
        """Record whether a replica is waiting to leave a draining node, is moving, or has moved."""
        drains = self._by_service.get(key.service_id)
        if drains is None:
            if progress is Progress.DONE:
                return
            drains = self._by_service[key.service_id] = Rollout()
        drains.set_progress(key, progress)
        self._dirty[key.service_id] = None

    @property
    def has_work(self) -> bool:
        return bool(self._dirty)

    def queue_next_slots(self, ctx: PassContext) -> None:
        """Start moving more replicas off draining nodes, up to the `max_unavailable` limit."""
        dirty, self._dirty = self._dirty, {}
        for service_id in dirty:
            with ctx.guard_service(service_id):
                self._advance_service(ctx, service_id)

    def _advance_service(self, ctx: PassContext, service_id: str) -> None:
        drains = self._by_service.get(service_id)
        if drains is None:
            return
        for key in list(drains.outdated):
            if len(drains.in_flux) < _max_unavailable(ctx, key):
                drains.set_progress(key, Progress.IN_FLUX)
                ctx.work_queue.add_intents(service_id, {key: Intent.MOVE})
        if not drains.outdated and not drains.in_flux:
            del self._by_service[service_id]


def _max_unavailable(ctx: PassContext, key: SlotKey) -> int:
    """Return how many replicas of a service may leave the draining node at the same time."""
    current = slots.newest_desired(slots.tasks_of(ctx, key))
    node = ctx.node_of(current) if current is not None else None
    return node.spec.drain.max_unavailable if node is not None else 0


def must_move(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> bool:
    """Return True if the replica's only task is running on a node that is gradually draining.

    Return False if a rolling update is going to replace the task anyway.
    """
    live = [task for task in tasks if is_desired_running(task)]
    if len(live) != 1 or not may_await_drain(ctx, live[0]) or is_down(ctx.node_of(live[0])):
        return False
    if stays_with_volumes(ctx, live[0]):
        return False
    outdated = live[0].revision != service.task_revision and not is_withheld(service, live[0].slot)
    return spec.HasField("replicated") and not (outdated and in_progress(service))


def is_under_way(ctx: PassContext, tasks: Sequence[api.Task]) -> bool:
    """Return True if a task on a draining node is waiting for its replacement to start."""
    current = slots.newest_desired(tasks)
    return current is not None and any(
        is_desired_running(task) and slots.covers_drain(ctx, task, current) for task in tasks
    )


def start_move(
    ctx: PassContext, service: api.Service, key: SlotKey, old: api.Task, *, rebalances: bool = False
) -> api.Task:
    """Create a replacement for a task, leaving the old task running for now."""
    restarts = list(old.restarts_at_ns) if old.revision == ctx.target_revision(key) else []
    return ctx.create_task(
        service, key, api.TASK_STATE_RUNNING, 0, restarts, replaces=old.id, rebalances=rebalances
    )


def cancel_move(ctx: PassContext, tasks: Sequence[api.Task]) -> Sequence[api.Task]:
    """Remove an unstarted replacement that is no longer needed, and return the other tasks.

    This happens if the drain was cancelled or the old task has exited permanently.
    """
    new = slots.newest_desired(tasks)
    if new is not None and new.rebalances:
        return _cancel_rebalancing(ctx, new, tasks)
    if new is None or new.status.state >= api.TASK_STATE_RUNNING:
        return tasks
    old = next(
        (task for task in tasks if task.id == new.replaces and is_desired_running(task)), None
    )
    if old is None or not _is_needless(ctx, old, new):
        return tasks
    slots.remove_task(ctx, new)
    return [task for task in tasks if task.id != new.id]


def _is_needless(ctx: PassContext, old: api.Task, new: api.Task) -> bool:
    if old.revision == new.revision:
        return slots.gave_up(ctx, old) or _is_drain_cancelled(ctx, old)
    # An update begins this replica again. Otherwise `new` could wait forever for the volume of
    # `old`, which keeps running until `new` has started.
    return slots.never_assigned(new) and _is_drain_cancelled(ctx, old)


def _cancel_rebalancing(
    ctx: PassContext, new: api.Task, tasks: Sequence[api.Task]
) -> Sequence[api.Task]:
    """Give up a move that only spreads the service, as soon as anything disturbs it."""
    old = next((task for task in tasks if task.id == new.replaces), None)
    if old is None or not is_desired_running(old):
        return tasks
    if is_terminal(old) and not slots.gave_up(ctx, old):
        return tasks  # The new task takes over instead of a restart.
    key = slot_key(new)
    if not is_terminal(old) and can_keep_running(ctx, new):
        if new.status.state == api.TASK_STATE_RUNNING:
            return tasks
        deadline_ns = new.meta.created_at_ns + _REBALANCING_TIMEOUT_NS
        if ctx.now_ns < deadline_ns and new.revision == ctx.target_revision(key):
            ctx.work_queue.wake_at(key, deadline_ns)
            return tasks
    if is_terminal(new):
        # The failed task is kept as history, so that `explain` can name the failed move.
        slots.stop_task(ctx, new)
    else:
        slots.remove_task(ctx, new)
    return slots.tasks_of(ctx, key)


def _is_drain_cancelled(ctx: PassContext, task: api.Task) -> bool:
    demand = ctx.demand(task.service_id, task.revision)
    keeps = node_rules.keeps_tasks(ctx.node_of(task), demand)
    return keeps and not is_terminal(task) and may_stay(ctx, task)


def progress_of(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    tasks: Sequence[api.Task],
) -> Progress:
    """Return the replica's progress in moving off a draining node.

    If its replacement task has failed, schedule a retry after the service's restart delay.
    """
    current = slots.newest_desired(tasks)
    if is_under_way(ctx, tasks):
        return Progress.IN_FLUX
    if current is None or not must_move(ctx, service, spec, tasks):
        return Progress.DONE
    failed = [t.meta.updated_at_ns for t in tasks if t.replaces == current.id and is_terminal(t)]
    again_ns = max(failed, default=0) + restart.delay_ns(ctx.restart_policy(current))
    if failed and max(failed) <= ctx.now_ns < again_ns:
        ctx.work_queue.wake_at(key, again_ns)
        return Progress.DONE
    return Progress.OUTDATED
