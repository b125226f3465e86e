"""Operations on the tasks of one slot, shared by all service modes.

A slot is one replica of a service. Its newest task that should run is the current task. The
orchestrators choose an action for each task from its state:

    task     state                              action                       function
    -------  ---------------------------------  ---------------------------  ----------------
    none     the slot should be filled          create a task                replace_task
    current  READY, delay over, others stopped  set desired state RUNNING    start_if_due
    current  prepared, may start first          set desired state RUNNING    start_if_due
    current  READY, its update is called off    replace, unless filled       start_if_due
    current  exited, policy allows a restart    replace after the delay      restart_task
    current  exited, policy allows no restart   stop, leave the slot idle    restart_task
    current  evicted (see eviction.py)          replace immediately          replace_task
    current  outdated only in its placement     relabel, keep running        keep_in_place
    current  outdated, next in the update       replace with new revision    update_task
    current  starts first, order is stop-first  stop, keep the older task    cancel_overlap
    current  next in a rolling drain            start a second task          drain.start_move
    older    its replacement isn't running yet  keep (start-first or drain)  stop_older
    older    its successor isn't prepared yet   keep (stop-first)            stop_older
    older    a rollback restored its revision   keep                         stop_older
    older    stranded on a node that is down    keep (see outage.py)         stop_older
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
from swarm.manager.core.datasets import sole_writers
from swarm.manager.core.datasets.generations import why_outdated
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.eviction import (
    Eviction,
    can_keep_running,
    may_stay,
    why_evicted,
)
from swarm.manager.core.orchestrator.updates.depends_on import is_migration
from swarm.manager.core.orchestrator.updates.host_ports import is_in_port_cycle
from swarm.manager.core.orchestrator.updates.order import why_stop_first
from swarm.manager.core.orchestrator.updates.update_status import count_failure
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.explain import address_shortage
from swarm.manager.core.scheduler.filters import has_room
from swarm.manager.core.scheduler.kept_files import continues
from swarm.manager.core.scheduler.nodes import is_active
from swarm.manager.core.scheduler.scheduler import outgoing_before
from swarm.manager.core.store import is_down
from swarm.model.limits import time_after
from swarm.model.services import restart
from swarm.model.services.containers import is_container
from swarm.model.services.tasks import (
    SlotKey,
    has_process,
    is_desired_running,
    is_terminal,
    is_yet_to_start,
    slot_key,
)
from swarm.model.services.updates import is_withheld
from swarm.model.time.durations import NS_PER_SECOND

# Extra time allowed for stopping a task that never started (see SwarmKit's restart.go).
STOP_WAIT_NS = 60 * NS_PER_SECOND
# A successor starts first only while at most this many of its replica's tasks are still stopping.
# With 0, the rollback of a finished update would wait for a whole grace period.
_STOPPING_TASKS_MAX = 1


def tasks_of(ctx: PassContext, key: SlotKey) -> list[api.Task]:
    """Return the replica's tasks, oldest first, with uncommitted changes applied."""
    return list(ctx.draft.tasks_of_slot(key.service_id, key.slot, key.node_id))


def stored_tasks_of(ctx: PassContext, key: SlotKey) -> list[api.Task]:
    """Return the replica's tasks, oldest first, ignoring uncommitted changes."""
    return list(ctx.draft.base.tasks_of_slot(key.service_id, key.slot, key.node_id))


def newest_desired(tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the newest task that hasn't been told to stop, if any."""
    return next((task for task in reversed(tasks) if is_desired_running(task)), None)


def newest_assigned(tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the newest task that was sent to an agent. Its node has a container's files."""
    return next((task for task in reversed(tasks) if not never_assigned(task)), None)


def current_task(ctx: PassContext, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the replica's active task, or its last task if it has stopped for good.

    Stopped tasks from an update that was rolled back are skipped.
    """
    current = newest_desired(tasks)
    if current is not None or not tasks:
        return current
    service = ctx.draft.service(tasks[-1].service_id)
    for task in reversed(tasks):
        if task.desired_state == api.TASK_STATE_REMOVE:
            continue
        if gave_up(ctx, task):
            return task
        if service is None or task.revision == service.task_revision:
            return None
    return None


def gave_up(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task has exited and its restart policy allows no further attempt."""
    return not restart.should_restart(task, ctx.restart_policy(task))


def never_assigned(task: api.Task) -> bool:
    """Return True if the task was never sent to an agent."""
    return task.status.state < api.TASK_STATE_ASSIGNED


def _is_abandoned(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task's node is lost, and no other task must wait for its end."""
    is_lost = node_rules.is_lost(ctx.node_of(task), ctx.now_ns)
    return is_lost and not sole_writers.may_still_write(ctx.draft, task)


def stop_task(ctx: PassContext, task: api.Task) -> None:
    """Shut down a task and keep it as history. An unassigned task is deleted instead."""
    if never_assigned(task):
        ctx.delete_task(task)
    elif not is_terminal(task) and _is_abandoned(ctx, task):
        ctx.orphan_task(task)
    elif is_desired_running(task) and is_terminal(task):
        ctx.set_desired(task, api.TASK_STATE_SHUTDOWN)
        count_failure(ctx, task)
    elif is_desired_running(task):
        ctx.set_desired(task, api.TASK_STATE_SHUTDOWN, why_evicted(ctx, task))


def stop_tasks(ctx: PassContext, tasks: Sequence[api.Task]) -> None:
    """Stop all the given tasks that aren't already stopping."""
    for task in filter(is_desired_running, tasks):
        stop_task(ctx, task)


def remove_task(ctx: PassContext, task: api.Task) -> None:
    """Delete a task, or mark it for deletion if its agent has to stop it first."""
    if is_terminal(task) or never_assigned(task) or _is_abandoned(ctx, task):
        ctx.delete_task(task)
    elif task.desired_state != api.TASK_STATE_REMOVE:
        ctx.set_desired(task, api.TASK_STATE_REMOVE)


def remove_tasks(ctx: PassContext, tasks: Sequence[api.Task]) -> None:
    for task in tasks:
        remove_task(ctx, task)


def clean_up_stopped(ctx: PassContext, tasks: Sequence[api.Task]) -> None:
    """Delete stopped tasks that are marked for removal, and mark those on lost nodes ORPHANED."""
    for task in tasks:
        if is_desired_running(task):
            continue
        if task.desired_state == api.TASK_STATE_REMOVE or never_assigned(task):
            remove_task(ctx, task)
        elif not is_terminal(task) and _is_abandoned(ctx, task):
            ctx.orphan_task(task)


def cancel_overlap(
    ctx: PassContext, service: api.Service, config: api.UpdateConfig, tasks: Sequence[api.Task]
) -> Sequence[api.Task]:
    """Stop a start-first successor if the order is now stop-first. Return the replica's tasks.

    The outdated task keeps serving until the new update reaches it.
    """
    current = newest_desired(tasks)
    if current is None or config.order == api.UPDATE_ORDER_START_FIRST:
        return tasks
    for old in (task for task in tasks if task.revision != service.task_revision):
        is_serving = old.status.state == api.TASK_STATE_RUNNING
        if is_serving and current.replaces != old.id and _covers_update(ctx, old, current):
            stop_task(ctx, current)
            return tasks_of(ctx, slot_key(current))
    return tasks


def stop_older(
    ctx: PassContext,
    service: api.Service,
    config: api.UpdateConfig,
    current: api.Task,
    tasks: Sequence[api.Task],
) -> None:
    """Stop the replica's older tasks.

    One may keep running if it is stranded, or if an update, rollback or drain still needs it.
    Keeping more could tie up resources that the newest task is waiting for.
    """
    older = [task for task in tasks if is_desired_running(task) and task.id != current.id]
    covering = [
        task
        for task in older
        if (config.order == api.UPDATE_ORDER_START_FIRST and _covers_update(ctx, task, current))
        or _awaits_successor(ctx, task, current)
        or _is_rollback_target(ctx, service, task, current)
        or covers_drain(ctx, task, current)
    ]
    running = [task for task in covering if task.status.state == api.TASK_STATE_RUNNING]
    kept = (running or covering)[-1] if covering else stranded_task(ctx, tasks)
    for task in older:
        if kept is None or task.id != kept.id:
            stop_task(ctx, task)


def stranded_task(ctx: PassContext, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the task on a down node that the replica keeps, in case the node returns.

    Return None if the replica has a task on a node that is up, or if the task would be evicted.
    """
    placed = [task for task in tasks if is_active(task)]
    if not all(is_down(ctx.node_of(task)) for task in placed):
        return None
    return next((task for task in placed if may_await_node(ctx, task)), None)


def may_await_node(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task may have started, and could stay on its node if that were up."""
    # A transfer and the node's own troubles may be over when the node returns.
    passing = (Eviction.VOLUME_LOCKED, Eviction.NODE_BLOCKED, Eviction.NODE_OVERCOMMITTED)
    return (
        task.desired_state == api.TASK_STATE_RUNNING
        and not node_rules.is_lost(ctx.node_of(task), ctx.now_ns)
        and may_stay(ctx, task, ignoring=(Eviction.NODE_DOWN, *passing))
    )


def replace_task(
    ctx: PassContext,
    service: api.Service,
    key: SlotKey,
    old: api.Task | None,
    *,
    by_update: bool = False,
    start_first: bool = False,
) -> None:
    """Replace a task immediately, without counting it as a restart.

    If the old task was part of a rolling update and never ran, the new task takes its place in that
    update. No task is created if the replica already has an up-to-date one, as after a rollback.
    """
    restarts: list[int] = []
    streak = restart.FailureStreak()
    if old is not None:
        others = [task for task in tasks_of(ctx, key) if task.id != old.id]
        if is_filled(ctx, key, others):
            stop_task(ctx, old)
            return
        is_kept = start_first or old.outgoing or old == stranded_task(ctx, tasks_of(ctx, key))
        if is_desired_running(old) and not is_kept:
            stop_task(ctx, old)
        if old.revision == ctx.target_revision(key):
            restarts, streak = list(old.restarts_at_ns), restart.streak_of(old, ctx.now_ns)
            by_update = by_update or (old.by_update and is_yet_to_start(old))
    ready = start_first or _is_free(ctx, key)
    state = api.TASK_STATE_RUNNING if ready else api.TASK_STATE_READY
    replaces = old.replaces if old is not None else ""
    ctx.create_task(service, key, state, 0, restarts, by_update, replaces, streak)


def update_task(
    ctx: PassContext,
    service: api.Service,
    config: api.UpdateConfig,
    key: SlotKey,
    occupant: api.Task,
    *,
    start_first: bool,
) -> None:
    """Replace an outdated task with one that uses the service's current spec.

    Without `start_first`, a running task is stopped only once its successor is prepared.
    If an up-to-date task is still running, as can happen after a rollback, it is reused. The
    rolling update doesn't wait for replicas that were already unschedulable.
    """
    # Two tasks must never run on one container's files.
    start_first = start_first and not continues(ctx.draft, occupant, service.task_revision)
    tasks = tasks_of(ctx, key)
    kept = next((t for t in reversed(tasks) if _is_alive_in(service.task_revision, t)), None)
    if kept is not None and kept.status.state < occupant.status.state == api.TASK_STATE_RUNNING:
        stop_task(ctx, kept)  # It has never started, so it can't take over from a running task.
    elif kept is not None:
        stop_tasks(ctx, [task for task in tasks if task.id != kept.id])
        return
    if start_first:
        for task in tasks:
            if task.outgoing:
                ctx.set_outgoing(task, outgoing=False)
    elif _can_prepare_successor(ctx, service, occupant):
        occupant = ctx.set_outgoing(occupant, outgoing=True)
    by_update = not waits_for_room(ctx, service, occupant)
    replace_task(ctx, service, key, occupant, by_update=by_update, start_first=start_first)
    tasks = tasks_of(ctx, key)
    stop_older(ctx, service, config, tasks[-1], tasks)


def _can_prepare_successor(ctx: PassContext, service: api.Service, old: api.Task) -> bool:
    """Return True if `old` can keep running while its successor is placed and gets its image."""
    spec = ctx.draft.spec(service.id, service.task_revision)
    if spec is None or is_container(spec) or old.status.state != api.TASK_STATE_RUNNING:
        return False
    return can_keep_running(ctx, old) and not is_migration(ctx.draft, service)


def _awaits_successor(ctx: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if `old` is outgoing, but `current` can't take over yet."""
    if not old.outgoing or not can_keep_running(ctx, old):
        return False
    if current.starts_first and current.desired_state == api.TASK_STATE_RUNNING:
        return _may_overlap(ctx, old, current)
    if current.revision != ctx.target_revision(slot_key(old)):
        return True
    if never_assigned(current):
        service = ctx.draft.service(old.service_id) or api.Service()
        is_deadlock = is_in_port_cycle(ctx.draft, service)
        return not (is_deadlock or address_shortage(ctx.draft, ctx.scheduler.nodes, current))
    is_due = _is_prepared(ctx, current) and not _is_delayed(ctx, current)
    return not is_due or _may_start_first(ctx, current)


def _is_prepared(ctx: PassContext, task: api.Task) -> bool:
    return task.status.state == api.TASK_STATE_READY and may_stay(ctx, task)


def _may_start_first(ctx: PassContext, task: api.Task) -> bool:
    """Return True if a successor is prepared, and can run next to its outgoing task."""
    old, service = outgoing_before(ctx.draft, task), ctx.draft.service(task.service_id)
    if not (task.starts_first and old and service and _is_prepared(ctx, task)):
        return False
    if why_stop_first(ctx.draft, service, old, task.status):
        return False
    nodes = ctx.scheduler.nodes
    if task.node_id != old.node_id or (info := nodes.get(task.node_id)) is None:
        return True
    # The scheduler may have lent it the room of `old`.
    demand = ctx.demand(service.id, task.revision)
    nodes.remove_task(task)
    fits = has_room(info, service.id, demand)
    nodes.put_task(task, ctx.draft)
    return fits and not _exceeds_max_replicas(ctx, task, demand, info.node)


def reinstate_outgoing(ctx: PassContext, key: SlotKey) -> None:
    """Make an outgoing task the replica's current task again, if its successor is gone."""
    current = newest_desired(tasks_of(ctx, key))
    if current is not None and current.outgoing:
        ctx.set_outgoing(current, outgoing=False)


def waits_for_room(ctx: PassContext, service: api.Service, task: api.Task) -> bool:
    """Return True if the task can't be scheduled and updating it wouldn't help.

    Return False if the task was created by an update and the replica has never been scheduled with
    the new spec, because the update itself may then be at fault.
    """
    return (
        never_assigned(task)
        and ctx.demand(service.id, task.revision) == ctx.demand(service.id, service.task_revision)
        and (
            not task.by_update
            or any(
                other.revision == task.revision and not never_assigned(other)
                for other in tasks_of(ctx, slot_key(task))
            )
        )
    )


def is_filled(ctx: PassContext, key: SlotKey, tasks: Sequence[api.Task]) -> bool:
    """Return True if one of the tasks is active and has the revision that a new task would get."""
    revision = ctx.target_revision(key)
    return any(_is_alive_in(revision, task) for task in tasks)


def _is_alive_in(revision: int, task: api.Task) -> bool:
    return is_desired_running(task) and task.revision == revision and not is_terminal(task)


def restart_task(ctx: PassContext, service: api.Service, key: SlotKey, old: api.Task) -> None:
    """Replace an exited task after the restart delay, if the restart policy allows it.

    A task can fail while still waiting to start, for example if its image is missing. The rest of
    its delay must then elapse first, as in SwarmKit's Supervisor.waitRestart. Failures on data that
    has been replaced since don't lengthen the delay.
    """
    policy, has_new_data = ctx.restart_policy(old), bool(why_outdated(ctx.draft, old))
    if restart.should_restart(old, policy) and _is_delayed(ctx, old) and not has_new_data:
        ctx.work_queue.wake_at(key, old.start_after_ns)
        return
    stop_task(ctx, old)
    if is_filled(ctx, key, tasks_of(ctx, key)) or not restart.should_restart(old, policy):
        return
    restarts: list[int] = []
    streak, by_update = restart.FailureStreak(), False
    if old.revision == ctx.target_revision(key):
        by_update = old.by_update and is_yet_to_start(old)
        restarts = restart.restarts_after(old, policy, ctx.now_ns)
        streak = streak if has_new_data else restart.streak_of(old, ctx.now_ns)
    delay = ctx.restart_delay_ns(service, old, streak.failures)
    state, at_ns = api.TASK_STATE_RUNNING, 0
    if delay or not _is_free(ctx, key):
        state, at_ns = api.TASK_STATE_READY, time_after(ctx.now_ns, delay)
        ctx.work_queue.wake_at(key, at_ns)
    ctx.create_task(service, key, state, at_ns, restarts, by_update, old.replaces, streak)


def start_if_due(ctx: PassContext, service: api.Service, key: SlotKey, current: api.Task) -> None:
    """Start a READY task once its restart delay has elapsed and its predecessors have stopped.

    A task whose update was rolled back or is waiting gives way to one with the right revision.
    """
    if current.desired_state != api.TASK_STATE_READY or ctx.is_unstarted(key.service_id):
        return
    tasks = tasks_of(ctx, key)
    if current.revision != ctx.target_revision(key) and (
        is_filled(ctx, key, tasks) or (service.stable_revision and is_withheld(service, key.slot))
    ):
        replace_task(ctx, service, key, current)
        return
    free_at_ns = math.inf if _has_former_writer(ctx, key) else _free_at_ns(ctx, tasks)
    if _is_delayed(ctx, current):
        ctx.work_queue.wake_at(key, current.start_after_ns)
    elif free_at_ns <= ctx.now_ns:
        ctx.start_task(current, starts_first=False)
    elif _may_start_first(ctx, current):
        stopping = [t for t in tasks if has_process(t) and not is_desired_running(t)]
        if sum(not is_down(ctx.node_of(task)) for task in stopping) <= _STOPPING_TASKS_MAX:
            ctx.start_task(current, starts_first=True)
    elif free_at_ns != math.inf:
        ctx.work_queue.wake_at(key, int(free_at_ns))


def _is_delayed(ctx: PassContext, task: api.Task) -> bool:
    """Return True if the task's restart delay hasn't passed yet."""
    # Ignore a delay that starts in the future. This happens if the previous leader's clock was
    # ahead.
    ahead = task.meta.created_at_ns > ctx.now_ns
    return ctx.now_ns < task.start_after_ns and not ahead


def may_start(ctx: PassContext, tasks: Sequence[api.Task]) -> bool:
    """Return True if none of the replica's tasks is outgoing or still shutting down."""
    return _free_at_ns(ctx, tasks) <= ctx.now_ns


def _is_free(ctx: PassContext, key: SlotKey) -> bool:
    return may_start(ctx, tasks_of(ctx, key)) and not _has_former_writer(ctx, key)


def _has_former_writer(ctx: PassContext, key: SlotKey) -> bool:
    writers = sole_writers.list_former_writers(ctx.draft, key, ctx.target_revision(key))
    return next(writers, None) is not None


def _free_at_ns(ctx: PassContext, tasks: Sequence[api.Task]) -> float:
    """Return when the replica's next task may start, or infinity if an old one is still running."""
    if any(sole_writers.may_still_write(ctx.draft, task) for task in tasks):
        return math.inf
    leaving = (task for task in tasks if task.outgoing or not is_desired_running(task))
    return max((_stopped_at_ns(ctx, task) for task in leaving), default=0)


def _stopped_at_ns(ctx: PassContext, task: api.Task) -> float:
    """Return the time at which to stop waiting for a task to shut down.

    If the task never started, the wait has a timeout. If it started and its node is up, we wait
    indefinitely.
    """
    if is_terminal(task) or never_assigned(task) or is_down(ctx.node_of(task)):
        return 0
    if task.status.state >= api.TASK_STATE_STARTING:
        return math.inf
    spec = ctx.draft.spec(task.service_id, task.revision)
    grace_ns = spec.task.container.stop_grace_period_ns if spec is not None else 0
    return ctx.work_queue.stop_deadline_ns(task.id, grace_ns + STOP_WAIT_NS, ctx.now_ns)


def _covers_update(ctx: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if a start-first update keeps `old` running until `current` has started.

    A task that is held at READY would never start, and would only take the room of `current`.
    """
    return (
        old.desired_state == api.TASK_STATE_RUNNING
        and not old.outgoing
        and old.revision != current.revision
        and not never_assigned(old)
        and _may_overlap(ctx, old, current)
    )


def covers_drain(ctx: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if a rolling drain keeps `old` running until `current` has started."""
    return (
        current.replaces == old.id
        and not old.outgoing
        and old.status.state == api.TASK_STATE_RUNNING
        and _may_overlap(ctx, old, current)
    )


def _may_overlap(ctx: PassContext, old: api.Task, current: api.Task) -> bool:
    """Return True if task `old` can keep running and its replacement hasn't taken over yet.

    The replacement takes over once it is running on a suitable node or has completed for good.
    """
    state = current.status.state
    stands = state == api.TASK_STATE_RUNNING and may_stay(ctx, current)
    has_run = stands or (state == api.TASK_STATE_COMPLETE and gave_up(ctx, current))
    return not has_run and not is_terminal(old) and may_stay(ctx, old)


def _is_rollback_target(
    ctx: PassContext, service: api.Service, old: api.Task, current: api.Task
) -> bool:
    """Return True if the service was rolled back to the revision that `old` still runs.

    If that revision is withheld from the replica, `old` stays only until `current` has started.
    """
    return (
        old.revision == service.task_revision != current.revision
        and not is_terminal(old)
        and may_stay(ctx, old)
        and (old.revision == ctx.target_revision(slot_key(old)) or _may_overlap(ctx, old, current))
    )


def keep_in_place(
    ctx: PassContext, service: api.Service, tasks: Sequence[api.Task]
) -> Sequence[api.Task]:
    """Avoid restarting a task if an update changed only placement rules that it still satisfies.

    The task is moved to the new revision, so the new rules apply to it from now on. Return the
    replica's tasks. See IsTaskDirty in SwarmKit's orchestrator/task.go.
    """
    current = newest_desired(tasks)
    if (
        current is None
        or current.revision == service.task_revision
        or is_withheld(service, current.slot)
    ):
        return tasks
    if is_filled(ctx, slot_key(current), tasks) or not fits_new_placement(ctx, service, current):
        return tasks
    kept = ctx.set_revision(current, service.task_revision)
    return [kept if task.id == kept.id else task for task in tasks]


def fits_new_placement(ctx: PassContext, service: api.Service, task: api.Task) -> bool:
    """Return True if `keep_in_place` can move the task to the service's revision."""
    node = ctx.node_of(task)
    if node is None or is_terminal(task) or never_assigned(task):
        return False
    demand = ctx.demand(service.id, service.task_revision)
    return (
        ctx.only_placement_differs(service, task)
        and demand.allows_node(node)
        and may_stay(ctx, task, ignoring=[Eviction.NODE_UNFIT])  # The old rules no longer count.
        and demand.runs_on_platform(node)
        and not _exceeds_max_replicas(ctx, task, demand, node)
    )


def _exceeds_max_replicas(ctx: PassContext, task: api.Task, demand: Demand, node: api.Node) -> bool:
    """Return True if the node has more tasks of the service than the per-node limit allows.

    A task counts until the decision to stop it has been committed.
    """
    most = demand.max_replicas_per_node
    if not most or not task.slot:
        return False
    there = ctx.draft.base.tasks_of_node(node.id)
    return sum(t.service_id == task.service_id and is_desired_running(t) for t in there) > most
