"""Operations on the tasks of one slot, shared by all service modes.

A slot is one replica of a service. Its newest task that should run is the current task. The
orchestrators choose an action for each task from its state:

    task     state                              action                       function
    -------  ---------------------------------  ---------------------------  ----------------
    none     the slot should be filled          create a task                replace_task
    current  READY, delay over, others stopped  set desired state RUNNING    start_if_due
    current  exited, policy allows a restart    replace after the delay      restart_task
    current  exited, policy allows no restart   stop, leave the slot idle    restart_task
    current  evicted (see may_stay)             replace immediately          replace_task
    current  outdated only in its placement     relabel, keep running        keep_in_place
    current  outdated, next in the update       replace with new revision    update_task
    current  next in a rolling drain            start a second task          drain.start_move
    older    its replacement isn't running yet  keep (start-first or drain)  stop_older
    older    a rollback restored its revision   keep                         stop_older
    older    anything else                      stop                         stop_older
    stopped  never assigned                     delete                       clean_up_stopped
    stopped  unconfirmed, its node is lost      mark ORPHANED                clean_up_stopped
    any      the slot is removed                stop, then delete            remove_tasks

See also SwarmKit's design/task_model.md.
"""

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

# Wait this long, plus the grace period, for an unstarted task to stop (SwarmKit's restart.go).
STOP_WAIT_NS = 60 * 1_000_000_000


def tasks_of(work: PassContext, key: SlotKey) -> list[api.Task]:
    """Return the slot's tasks including uncommitted changes, oldest first."""
    return list(work.draft.tasks_of_slot(key.service_id, key.slot, key.node_id))


def stored_tasks_of(work: PassContext, key: SlotKey) -> list[api.Task]:
    """Return the slot's committed tasks, oldest first."""
    return list(work.draft.base.tasks_of_slot(key.service_id, key.slot, key.node_id))


def newest_desired(tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the newest task that hasn't been told to stop, if any."""
    return next((task for task in reversed(tasks) if is_desired_running(task)), None)


def current_task(work: PassContext, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the slot's active task, or else the finished task that won't be restarted.

    Stopped tasks from an update that was rolled back are skipped.
    """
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
    """Return True if the task has exited and its restart policy allows no further attempt."""
    return not restart.should_restart(task, work.restart_policy(task))


def never_assigned(task: api.Task) -> bool:
    """Return True if the task was never sent to an agent."""
    return task.status.state < api.TASK_STATE_ASSIGNED


def stop_task(work: PassContext, task: api.Task) -> None:
    """Shut down a task and keep it as history. An unassigned task is deleted instead."""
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
    """Return why a task is evicted from its node, or an empty string.

    Down and drained nodes need no reason, because their status already shows it.
    """
    node = work.node_of(task)
    if node is None or nodes.is_down(node) or node.spec.availability == api.NODE_AVAILABILITY_DRAIN:
        return ""
    if not work.demand(task.service_id, task.revision).allows_node(node):
        return "assigned node no longer meets constraints"  # Docker uses the same message.
    return "assigned node no longer has room for it" if work.is_in_excess(task) else ""


def remove_task(work: PassContext, task: api.Task) -> None:
    """Delete a task, or mark it for deletion if its agent has to stop it first."""
    if is_terminal(task) or never_assigned(task) or nodes.is_lost(work.node_of(task), work.now_ns):
        work.delete_task(task)
    elif task.desired_state != api.TASK_STATE_REMOVE:
        work.set_desired(task, api.TASK_STATE_REMOVE)


def remove_tasks(work: PassContext, tasks: Sequence[api.Task]) -> None:
    for task in tasks:
        remove_task(work, task)


def clean_up_stopped(work: PassContext, tasks: Sequence[api.Task]) -> None:
    """Delete stopped tasks that are due for removal, and orphan those on lost nodes."""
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
    """Stop the slot's older tasks, except one that an update, rollback or drain still needs.

    Keeping more than one could hold resources that the newest task is waiting for.
    """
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
    """Replace a task immediately, without counting it as a restart.

    If an update created the old task and it never ran, the update monitors the new task instead. No
    task is created if the slot already has another up-to-date one, as it can after a rollback.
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
    """Replace an outdated task with one of the service's current revision.

    After a rollback, a task of that revision may still be running and is kept instead. The update
    doesn't wait for a slot that was already unschedulable.
    """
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
    """Return True if the task is unschedulable and its replacement would be too.

    This excludes tasks from an update whose revision was never placed in this slot, because the
    update itself may be at fault.
    """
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
    """Return True if one of the tasks is active and has the service's current revision."""
    return any(_is_up_to_date(service, task) for task in tasks)


def _is_up_to_date(service: api.Service, task: api.Task) -> bool:
    return (
        is_desired_running(task)
        and task.revision == service.task_revision
        and not is_terminal(task)
    )


def restart_task(work: PassContext, service: api.Service, key: SlotKey, old: api.Task) -> None:
    """Replace an exited task after the restart delay, if the restart policy allows it.

    A task can fail before its own delay is over, for example if its image is missing. That delay is
    then waited out first, as in SwarmKit's Supervisor.waitRestart.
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
    """Start a READY task once its delay is over and the slot's older tasks have stopped."""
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
    """Return True if the task's restart delay hasn't passed yet."""
    # If the previous leader's clock was ahead, the remaining delay is unknown and is skipped.
    ahead = task.meta.created_at_ns > work.now_ns
    return work.now_ns < task.start_after_ns and not ahead


def may_start(work: PassContext, tasks: Sequence[api.Task]) -> bool:
    """Return True if no task in the slot is still shutting down."""
    return _free_at_ns(work, tasks) <= work.now_ns


def _free_at_ns(work: PassContext, tasks: Sequence[api.Task]) -> float:
    """Return when the slot's next task may start, or inf while an old one is still running."""
    return max(
        (_stopped_at_ns(work, task) for task in tasks if not is_desired_running(task)), default=0
    )


def _stopped_at_ns(work: PassContext, task: api.Task) -> float:
    """Return the time from which a stopping task can be treated as stopped.

    A started task on a live node is awaited indefinitely. For a task that never started, the wait
    has a timeout.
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
    """Return True if a start-first update keeps `old` running until `current` has started."""
    return (
        config.order == api.UPDATE_ORDER_START_FIRST
        and old.revision != current.revision
        and not never_assigned(old)
        and _may_overlap(work, old, current)
    )


def covers_drain(work: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if a rolling drain keeps `old` running until `current` has started."""
    return (
        current.replaces == old.id
        and old.status.state == api.TASK_STATE_RUNNING
        and _may_overlap(work, old, current)
    )


def _may_overlap(work: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if `old` can keep running and `current` hasn't taken over yet.

    A task has taken over once it runs on a suitable node or has completed permanently.
    """
    state = current.status.state
    stands = state == api.TASK_STATE_RUNNING and may_stay(work, current)
    has_run = stands or (state == api.TASK_STATE_COMPLETE and gave_up(work, current))
    return not has_run and not is_terminal(old) and may_stay(work, old)


def may_stay(work: PassContext, task: api.Task, demand: Demand | None = None) -> bool:
    """Return True if the task doesn't have to be evicted from its node now.

    `demand` defaults to the requirements of the task's own revision.
    """
    node = work.node_of(task)
    if demand is None:
        demand = work.demand(task.service_id, task.revision)
    return (
        not nodes.is_down(node)
        and (nodes.keeps_tasks(node, demand) or may_await_drain(work, task))
        and not work.is_in_excess(task)
    )


def may_await_drain(work: PassContext, task: api.Task) -> bool:
    """Return True if the task may keep running until a rolling drain replaces it."""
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
    """Return True if the service was rolled back to the revision that `old` still runs."""
    return (
        old.revision == service.task_revision != current.revision
        and not is_terminal(old)
        and may_stay(work, old)
    )
