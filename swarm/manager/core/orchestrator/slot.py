"""What replicated and global services do alike with one slot's tasks."""

from __future__ import annotations

import math
from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator import restart
from swarm.manager.core.orchestrator.update_status import count_failure
from swarm.manager.core.orchestrator.work import PassContext
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.store import SlotKey, is_terminal, slot_key
from swarm.manager.core.store.objects import is_desired_running
from swarm.model.limits import time_after

# Beyond its grace period, a task that never started is awaited this long (swarmkit restart.go).
STOP_WAIT_NS = 60 * 1_000_000_000


def tasks_of(work: PassContext, key: SlotKey) -> list[api.Task]:
    """The slot's tasks, oldest first."""
    return list(work.draft.tasks_of_slot(key.service_id, key.slot, key.node_id))


def stored_tasks_of(work: PassContext, key: SlotKey) -> list[api.Task]:
    """As they are stored, without this draft's changes; oldest first."""
    return list(work.draft.base.tasks_of_slot(key.service_id, key.slot, key.node_id))


def newest_desired(tasks: Sequence[api.Task]) -> api.Task | None:
    """The task that fills the slot."""
    return next((task for task in reversed(tasks) if is_desired_running(task)), None)


def current_task(work: PassContext, tasks: Sequence[api.Task]) -> api.Task | None:
    """The task that fills the slot, or the one that gave up and leaves it quiet: then what an
    update made after it, and was stopped when the update was taken back, says nothing."""
    current = newest_desired(tasks)
    if current is not None or not tasks:
        return current
    service = work.draft.service(tasks[-1].service_id)
    for task in reversed(tasks):
        if task.desired_state == api.TASK_STATE_REMOVE:
            continue
        if gave_up(work, task):
            return task
        if service is None or task.revision == service.task_revision:
            return None
    return None


def gave_up(work: PassContext, task: api.Task) -> bool:
    """Did it end by itself, for good? Its slot counts as filled, and stays quiet."""
    return not restart.should_restart(task, work.restart_policy(task))


def never_assigned(task: api.Task) -> bool:
    """No agent ever heard of it, so none will say how it ended."""
    return task.status.state < api.TASK_STATE_ASSIGNED


def stop_task(work: PassContext, task: api.Task) -> None:
    """The task shall not run any more; it stays as history."""
    if never_assigned(task):
        work.delete_task(task)
    elif not is_terminal(task) and nodes.is_lost(work.node_of(task), work.now_ns):
        work.orphan_task(task, api.TASK_STATE_SHUTDOWN)
    elif is_desired_running(task) and is_terminal(task):
        work.set_desired(task, api.TASK_STATE_SHUTDOWN)
        count_failure(work, task)
    elif is_desired_running(task):
        work.set_desired(task, api.TASK_STATE_SHUTDOWN, _eviction_reason(work, task))


def _eviction_reason(work: PassContext, task: api.Task) -> str:
    """What its node has changed to its harm; nothing of nodes that are down or drained, which say
    so themselves."""
    node = work.node_of(task)
    if node is None or nodes.is_down(node) or node.spec.availability == api.NODE_AVAILABILITY_DRAIN:
        return ""
    if not work.demand(task.service_id, task.revision).allows_node(node):
        return "assigned node no longer meets constraints"  # Docker's words
    return "assigned node no longer has room for it" if work.is_in_excess(task) else ""


def remove_task(work: PassContext, task: api.Task) -> None:
    """The task shall be gone without history, once its agent has let go of it."""
    if is_terminal(task) or never_assigned(task) or nodes.is_lost(work.node_of(task), work.now_ns):
        work.delete_task(task)
    elif task.desired_state != api.TASK_STATE_REMOVE:
        work.set_desired(task, api.TASK_STATE_REMOVE)


def remove_tasks(work: PassContext, tasks: Sequence[api.Task]) -> None:
    """Nothing shall be left in the slot."""
    for task in tasks:
        remove_task(work, task)


def clean_up_stopped(work: PassContext, tasks: Sequence[api.Task]) -> None:
    """Tasks on their way out: deleted when they may be, orphaned with a lost node."""
    for task in tasks:
        if is_desired_running(task):
            continue
        if task.desired_state == api.TASK_STATE_REMOVE or never_assigned(task):
            remove_task(work, task)
        elif not is_terminal(task) and nodes.is_lost(work.node_of(task), work.now_ns):
            work.orphan_task(task, api.TASK_STATE_SHUTDOWN)


def stop_older(
    work: PassContext,
    service: api.Service,
    config: api.UpdateConfig,
    current: api.Task,
    tasks: Sequence[api.Task],
) -> None:
    """Wanted tasks beside the newest: stopped, but for the one that a start-first update still
    needs, or that an update which is taken back comes back to. More would hold what the newest is
    waiting for."""
    older = [task for task in tasks if is_desired_running(task) and task.id != current.id]
    covering = [
        task
        for task in older
        if _covers_update(work, config, task, current)
        or _is_rollback_target(work, service, task, current)
        or covers_drain(work, task, current)
    ]
    running = [task for task in covering if task.status.state == api.TASK_STATE_RUNNING]
    kept = (running or covering)[-1:]
    for task in older:
        if not kept or task.id != kept[0].id:
            stop_task(work, task)


def replace_task(
    work: PassContext,
    service: api.Service,
    key: SlotKey,
    old: api.Task | None,
    *,
    by_update: bool = False,
    start_first: bool = False,
) -> None:
    """A new task at once, because of the cluster's wish: counts as no restart, and where an update
    made the old one and does not know yet whether it runs, the new one takes its part.

    Not where one of the service's revision is there beside the old one: an update was taken back,
    and it stands in for it.
    """
    carried: list[int] = []
    if old is not None:
        others = [task for task in tasks_of(work, key) if task.id != old.id]
        if is_filled(service, others):
            stop_task(work, old)
            return
        if old.revision == service.task_revision:
            carried = list(old.restarts_at_ns)
            by_update = by_update or (old.by_update and old.status.state < api.TASK_STATE_RUNNING)
        if is_desired_running(old) and not start_first:
            stop_task(work, old)
    ready = start_first or may_start(work, tasks_of(work, key))
    state = api.TASK_STATE_RUNNING if ready else api.TASK_STATE_READY
    replaces = old.replaces if old is not None else ""
    work.create_task(service, key, state, 0, carried, by_update, replaces)


def update_task(
    work: PassContext,
    service: api.Service,
    config: api.UpdateConfig,
    key: SlotKey,
    standing: api.Task,
    *,
    start_first: bool,
) -> None:
    """A task of the service's revision in place of one of another. Where an update is taken back
    before it came through, the task that still stands in for it stays. What there was no room for
    before says nothing of the update, and holds none up."""
    tasks = tasks_of(work, key)
    kept = next((task for task in reversed(tasks) if _is_up_to_date(service, task)), None)
    if kept is None:
        by_update = not waits_for_room(work, service, standing)
        replace_task(work, service, key, standing, by_update=by_update, start_first=start_first)
        tasks = tasks_of(work, key)
        stop_older(work, service, config, tasks[-1], tasks)
        return
    for task in tasks:
        if is_desired_running(task) and task.id != kept.id:
            stop_task(work, task)


def waits_for_room(work: PassContext, service: api.Service, task: api.Task) -> bool:
    """Has it no node, and would one of the service's revision have none either? Not where an update
    made it: that it finds no node may be the update's fault, unless one of its kind had a node."""
    return (
        never_assigned(task)
        and work.demand(service.id, task.revision) == work.demand(service.id, service.task_revision)
        and (
            not task.by_update
            or any(
                other.revision == task.revision and not never_assigned(other)
                for other in tasks_of(work, slot_key(task))
            )
        )
    )


def is_filled(service: api.Service, tasks: Sequence[api.Task]) -> bool:
    """Is one of them what the service wants in the slot?"""
    return any(_is_up_to_date(service, task) for task in tasks)


def _is_up_to_date(service: api.Service, task: api.Task) -> bool:
    """Is it wanted, of the service's revision, and not ended?"""
    return (
        is_desired_running(task)
        and task.revision == service.task_revision
        and not is_terminal(task)
    )


def restart_task(work: PassContext, service: api.Service, key: SlotKey, old: api.Task) -> None:
    """After an end: another attempt when the policy's delay is over, or none.

    Where it ended before its own delay was over (its image was missing), that is waited for first:
    attempts are never closer than the delay (swarmkit: Supervisor.waitRestart).
    """
    policy = work.restart_policy(old)
    if restart.should_restart(old, policy) and _is_delayed(work, old):
        work.work_queue.wake_at(key, old.start_after_ns)
        return
    stop_task(work, old)
    if is_filled(service, tasks_of(work, key)) or not restart.should_restart(old, policy):
        return
    same = old.revision == service.task_revision
    restarts = restart.restarts_after(old, policy, work.now_ns) if same else []
    delay = restart.delay_ns(policy)
    if delay or not may_start(work, tasks_of(work, key)):
        at_ns = time_after(work.now_ns, delay)
        work.create_task(service, key, api.TASK_STATE_READY, at_ns, restarts, replaces=old.replaces)
        work.work_queue.wake_at(key, at_ns)
    else:
        work.create_task(service, key, api.TASK_STATE_RUNNING, 0, restarts, replaces=old.replaces)


def start_if_due(work: PassContext, key: SlotKey, current: api.Task) -> None:
    """READY becomes RUNNING when its delay is over and its predecessors have stopped."""
    if current.desired_state != api.TASK_STATE_READY:
        return
    if _is_delayed(work, current):
        work.work_queue.wake_at(key, current.start_after_ns)
        return
    free_at_ns = _free_at_ns(work, tasks_of(work, key))
    if free_at_ns <= work.now_ns:
        work.set_desired(current, api.TASK_STATE_RUNNING)
    elif free_at_ns != math.inf:
        work.work_queue.wake_at(key, int(free_at_ns))


def _is_delayed(work: PassContext, task: api.Task) -> bool:
    """Does it wait for its restart delay to be over?"""
    # Made by a leader whose clock is ahead of this one's: nobody knows how long is left.
    ahead = task.meta.created_at_ns > work.now_ns
    return work.now_ns < task.start_after_ns and not ahead


def may_start(work: PassContext, tasks: Sequence[api.Task]) -> bool:
    """Return True if every task that was told to stop has stopped, as far as it can be known."""
    return _free_at_ns(work, tasks) <= work.now_ns


def _free_at_ns(work: PassContext, tasks: Sequence[api.Task]) -> float:
    """Return when another task may start in the slot: inf until a node reports an end."""
    return max(
        (_stopped_at_ns(work, task) for task in tasks if not is_desired_running(task)), default=0
    )


def _stopped_at_ns(work: PassContext, task: api.Task) -> float:
    """Return when a task that was told to stop counts as stopped.

    A node that is up is believed: what it has started runs until it says otherwise, however long
    that takes. If it has started nothing and does not answer, the wait has a limit.
    """
    if is_terminal(task) or never_assigned(task) or nodes.is_down(work.node_of(task)):
        return 0
    if task.status.state >= api.TASK_STATE_STARTING:
        return math.inf
    spec = work.draft.spec(task.service_id, task.revision)
    grace_ns = spec.task.container.stop_grace_period_ns if spec is not None else 0
    return work.work_queue.stop_deadline_ns(task.id, grace_ns + STOP_WAIT_NS, work.now_ns)


def _covers_update(
    work: PassContext, config: api.UpdateConfig, old: api.Task, current: api.Task
) -> bool:
    """Does `old` stand in for `current`, which a start-first update made?"""
    return (
        config.order == api.UPDATE_ORDER_START_FIRST
        and old.revision != current.revision
        and not never_assigned(old)
        and _may_overlap(work, old, current)
    )


def covers_drain(work: PassContext, old: api.Task, current: api.Task) -> bool:
    """Is `current` to take the place of `old` on a node that is drained in turn, and not there
    yet? A start-first update's task takes it too."""
    return (
        current.replaces == old.id
        and old.status.state == api.TASK_STATE_RUNNING
        and _may_overlap(work, old, current)
    )


def _may_overlap(work: PassContext, old: api.Task, current: api.Task) -> bool:
    """May `old` stay until `current` runs where it may stay itself, or has run to its end? What is
    to run again has not."""
    state = current.status.state
    stands = state == api.TASK_STATE_RUNNING and may_stay(work, current)
    has_run = stands or (state == api.TASK_STATE_COMPLETE and gave_up(work, current))
    return not has_run and not is_terminal(old) and may_stay(work, old)


def may_stay(work: PassContext, task: api.Task, demand: Demand | None = None) -> bool:
    """May the task go on where it is, for now at least? With the demand of its own revision,
    unless another is given."""
    node = work.node_of(task)
    if demand is None:
        demand = work.demand(task.service_id, task.revision)
    return (
        not nodes.is_down(node)
        and (nodes.keeps_tasks(node, demand) or may_await_drain(work, task))
        and not work.is_in_excess(task)
    )


def may_await_drain(work: PassContext, task: api.Task) -> bool:
    """May the task run on where it is until its turn comes?"""
    node = work.node_of(task)
    return (
        nodes.is_rolling_drain(node)
        and task.status.state == api.TASK_STATE_RUNNING
        and node is not None
        and work.demand(task.service_id, task.revision).allows_node(node)
    )


def _is_rollback_target(
    work: PassContext, service: api.Service, old: api.Task, current: api.Task
) -> bool:
    """Is `old` what the service wants again, and `current` what it wants no more?"""
    return (
        old.revision == service.task_revision != current.revision
        and not is_terminal(old)
        and may_stay(work, old)
    )
