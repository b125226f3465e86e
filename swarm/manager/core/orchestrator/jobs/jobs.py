"""Orchestrate jobs, whose tasks run to completion once per service update or scheduled run.

Completions are counted per replica, because a task and its replacement can both complete during a
network partition. At most `max_concurrent` replicas run at a time, using the same queue as rolling
updates. A replica that has used up its restart attempts isn't retried.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import global_, replicated
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext, Plan, in_slices
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.nodes.eviction import (
    may_await_drain,
)
from swarm.manager.core.orchestrator.updates.update import Progress, Rollouts
from swarm.manager.core.orchestrator.work_queue import EMPTY_SLICE, Intent, Slice
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import is_down
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.services.modes import is_per_node
from swarm.model.services.schedules import is_of_current_run
from swarm.model.services.tasks import (
    SlotKey,
    has_process,
    is_desired_running,
    is_interrupted,
    is_terminal,
    slot_key,
)


def plan_slots(rollouts: Rollouts, service: api.Service, spec: api.ServiceSpec) -> Plan:
    """Queue a job's existing replicas to be checked, and its missing replicas to be started."""
    ctx = yield EMPTY_SLICE
    for numbers in in_slices(range(1, spec.replicated_job.total_completions + 1)):
        for number in numbers:
            if not ctx.draft.tasks_of_slot(service.id, number):
                rollouts.set_progress(SlotKey(service.id, number, ""), Progress.OUTDATED)
        ctx = yield Slice({}, len(numbers))
    for tasks in in_slices(ctx.draft.tasks_of_service(service.id)):
        yield Slice({slot_key(task): Intent.CHECK for task in tasks}, len(tasks))


def reconcile_slot(
    ctx: PassContext, service: api.Service, key: SlotKey, intent: Intent, spec: api.ServiceSpec
) -> None:
    """Start, restart or stop the tasks of one job replica."""
    tasks = slots.tasks_of(ctx, key)
    slots.clean_up_stopped(ctx, tasks)
    if _is_surplus(key, spec) or is_complete(service, tasks):
        slots.stop_tasks(ctx, tasks)
        return
    slots.stop_tasks(ctx, [task for task in tasks if not is_of_current_run(service, task)])
    occupant = _latest_attempt(service, slots.tasks_of(ctx, key))
    if is_per_node(spec):
        _reconcile_on_node(ctx, service, key, occupant)
    elif occupant is not None and is_desired_running(occupant):
        replicated.reconcile_current(ctx, service, key, occupant)
    elif intent is Intent.CREATE and not _gave_up(ctx, occupant):
        slots.replace_task(ctx, service, key, occupant)


def progress_of(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    tasks: Sequence[api.Task],
) -> Progress:
    """Return whether a job replica is waiting, running or finished."""
    if is_per_node(spec) or _is_surplus(key, spec) or is_complete(service, tasks):
        return Progress.DONE
    occupant = _latest_attempt(service, tasks)
    if occupant is not None and is_desired_running(occupant):
        return Progress.IN_FLUX
    return Progress.DONE if _gave_up(ctx, occupant) else Progress.OUTDATED


def is_complete(service: api.Service, tasks: Sequence[api.Task]) -> bool:
    """Return True if one of the tasks has completed in the job's current run."""
    return any(
        is_of_current_run(service, task) and task.status.state == api.TASK_STATE_COMPLETE
        for task in tasks
    )


def has_active_task(service: api.Service, tasks: Sequence[api.Task]) -> bool:
    """Return True if a task of the job's current run is starting or running.

    This can be true even for a completed replica. A task on an unreachable node may finish after
    its replacement has started.
    """
    current = (task for task in tasks if is_of_current_run(service, task))
    return any(is_desired_running(task) and not is_terminal(task) for task in current)


def _reconcile_on_node(
    ctx: PassContext, service: api.Service, key: SlotKey, occupant: api.Task | None
) -> None:
    """Reconcile a global job on one node. A task on a down node is left in place."""
    node = ctx.draft.node(key.node_id)
    demand = ctx.demand(service.id, service.task_revision)
    if not node_rules.keeps_tasks(node, demand):
        if (
            occupant is not None
            and is_desired_running(occupant)
            and not may_await_drain(ctx, occupant)
        ):
            slots.stop_task(ctx, occupant)
        return
    assert node is not None, "only a node that is there keeps tasks"
    if occupant is not None and _awaits_boot(node, occupant):
        return
    fits = why_unfit(node, demand) is None
    if occupant is not None and is_desired_running(occupant):
        global_.reconcile_current(ctx, service, key, occupant, fits=fits)
    elif fits and not _gave_up(ctx, occupant):
        slots.replace_task(ctx, service, key, occupant)


def _awaits_boot(node: api.Node, task: api.Task) -> bool:
    """Return True if a shutdown interrupts the task. Without it, the job would count as done."""
    if is_interrupted(task):
        return is_shutting_down(node) or is_down(node)
    return is_shutting_down(node) and has_process(task)


def _latest_attempt(service: api.Service, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the newest task of the job's current run, if any."""
    return next((t for t in reversed(tasks) if is_of_current_run(service, t)), None)


def _gave_up(ctx: PassContext, occupant: api.Task | None) -> bool:
    return occupant is not None and slots.gave_up(ctx, occupant)


def _is_surplus(key: SlotKey, spec: api.ServiceSpec) -> bool:
    return not is_per_node(spec) and key.slot > spec.replicated_job.total_completions
