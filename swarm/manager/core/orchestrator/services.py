"""Dispatch queued work to the orchestrator for replicated services, global services or jobs."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import global_, replicated
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.containers import containers, expiry, one_offs
from swarm.manager.core.orchestrator.context import PassContext, Plan, in_slices
from swarm.manager.core.orchestrator.jobs import jobs
from swarm.manager.core.orchestrator.nodes import drain, outage
from swarm.manager.core.orchestrator.nodes.drain import Drains
from swarm.manager.core.orchestrator.reaper import reap_slot
from swarm.manager.core.orchestrator.updates import depends_on, update_status
from swarm.manager.core.orchestrator.updates.update import (
    Progress,
    Rollouts,
    last_update_task,
    progress_of,
)
from swarm.manager.core.orchestrator.work_queue import EMPTY_SLICE, Intent, Slice
from swarm.manager.core.scheduler.kept_files import list_holders
from swarm.manager.core.store import precondition
from swarm.model.messages import copy_with
from swarm.model.services.containers import last_started
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.schedules import acting_revision, is_idle
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import (
    in_progress,
    is_frozen,
    is_paused,
    is_withheld,
)


def plan_service(ctx: PassContext, rollouts: Rollouts, drains: Drains, service_id: str) -> None:
    """Start looking for the replicas that need work after a service was changed or removed."""
    rollouts.forget_service(service_id)
    service = ctx.draft.service(service_id)
    if service is None and expiry.is_being_removed(ctx, service_id):
        return
    if service is None:
        drains.forget_service(service_id)
        plan = _plan_removal(service_id)
    else:
        unblock_if_ready(ctx, service_id)
        if is_frozen(service):
            return
        spec = ctx.draft.spec(service_id, acting_revision(service))
        plan = _plan_by_mode(rollouts, service, spec) if spec is not None else None
        if service.transition or (spec is not None and spec.HasField("remove_after_ns")):
            ctx.work_queue.add_slot(expiry.slot_of(service_id))
        drains.requeue_slots(ctx.work_queue, service_id)
        if in_progress(service) or service.stable_revision:
            rollouts.mark_dirty(service_id)
    if plan is not None:
        next(plan)
        ctx.work_queue.start_plan(service_id, plan)


def reconcile_slot(
    ctx: PassContext, rollouts: Rollouts, drains: Drains, key: SlotKey, intent: Intent
) -> None:
    """Reconcile the tasks of one replica in a single transaction.

    The transaction is rejected if the service is updated or removed concurrently.
    """
    service = ctx.draft.service(key.service_id)
    tasks = slots.tasks_of(ctx, key)
    if service is None and expiry.is_being_removed(ctx, key.service_id):
        return
    if service is None:
        with ctx.draft.group(key):
            slots.remove_tasks(ctx, tasks)
        return
    spec = ctx.draft.spec(service.id, acting_revision(service))
    if spec is None or is_frozen(service):
        with ctx.draft.group(key):
            slots.clean_up_stopped(ctx, tasks)
        return
    if intent is Intent.UPDATE and is_withheld(service, key.slot):
        intent = Intent.CHECK
    before, stored = ctx.changes, slots.stored_tasks_of(ctx, key)
    preconditions = [precondition(service)]
    if is_job(spec) or sum(map(is_desired_running, tasks)) > 1:
        # Commit only if the replica's tasks haven't changed in the meantime. If a task has since
        # completed or failed, the decisions made here may no longer be valid.
        preconditions += [
            precondition(task) for task in tasks if task.meta.version and not is_terminal(task)
        ]
    with ctx.draft.group(key, preconditions):
        if service.transition and containers.finish_transition(ctx, service, spec):
            ctx.work_queue.add_slot(key)  # Check the replica again with the changed service.
            return
        if one_offs.prevent_second_run(ctx, service, spec, tasks):
            return
        if outage.resolve_stranded(ctx, key, intent, tasks):
            tasks = slots.tasks_of(ctx, key) if ctx.changes != before else tasks
            _reconcile_by_mode(ctx, service, spec, key, intent, tasks)
            if ctx.changes != before:
                slots.reinstate_outgoing(ctx, key)
                tasks = slots.tasks_of(ctx, key)
            outage.link_replacement(ctx, tasks)
        # Never delete a job's completed task, because it is the only record of the completion.
        history = [t for t in tasks if not (is_job(spec) and jobs.is_complete(service, [t]))]
        # Don't delete old tasks that restarts, updates and the scheduler still need.
        kept = [slots.current_task(ctx, tasks), slots.newest_assigned(tasks), *list_holders(tasks)]
        if service.stable_revision:
            kept.append(last_started(tasks))
        if in_progress(service):
            kept.append(last_update_task(service, tasks))
            if spec.task.restart.condition != api.RESTART_CONDITION_ANY:
                kept.append(update_status.reference_task(service.task_revision, tasks))
        reap_slot(ctx, history, spec.task.restart.max_attempts, kept)
    # A replica counts as moving off a draining node until the end of the move is committed.
    moved = drain.progress_of(ctx, service, spec, key, tasks)
    drains.set_progress(key, Progress.IN_FLUX if drain.is_under_way(ctx, stored) else moved)
    if service.HasField("port_change") and is_paused(service):
        # Its ports follow its tasks, although no rollout is under way.
        rollouts.mark_dirty(service.id)
    now = ctx.draft.service(service.id)
    if now is not None and now.revision != service.revision:
        rollouts.suspend_service(service.id)
    elif is_idle(service):
        rollouts.set_progress(key, Progress.DONE)
    else:
        look = jobs.progress_of if is_job(spec) else progress_of
        at_work = is_job(spec) and jobs.has_active_task(service, stored)
        progress = look(ctx, service, spec, key, tasks)
        rollouts.set_progress(
            key, Progress.IN_FLUX if at_work and progress is Progress.DONE else progress
        )
        if now is not None and spec.HasField("remove_after_ns"):
            expiry.remove_if_expired(ctx, now, spec)


def _reconcile_by_mode(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    intent: Intent,
    tasks: Sequence[api.Task],
) -> None:
    if is_idle(service):
        slots.clean_up_stopped(ctx, tasks)
        slots.stop_tasks(ctx, tasks)
    elif spec.WhichOneof("mode") == "replicated":
        replicated.reconcile_slot(ctx, service, spec, key, intent, tasks)
    elif spec.WhichOneof("mode") == "global_service":
        global_.reconcile_slot(ctx, service, spec, key, intent, tasks)
    else:
        jobs.reconcile_slot(ctx, service, key, intent, spec)


def clear_slot(ctx: PassContext, key: SlotKey) -> None:
    """Remove the tasks of a quarantined service once the service has been deleted.

    This doesn't read the spec, so it works even if the spec caused the quarantine.
    """
    if ctx.draft.service(key.service_id) is not None:
        return
    for task in list(ctx.draft.tasks_of_slot(*key)):
        # A task without a node is deleted directly, because no agent will report that it stopped.
        is_nowhere = slots.never_assigned(task) or not ctx.draft.node(task.node_id)
        if is_terminal(task) or is_nowhere:
            ctx.draft.delete(api.TABLE_TASK, task.id)
        elif task.desired_state != api.TASK_STATE_REMOVE:
            ctx.draft.replace(copy_with(task, desired_state=api.TASK_STATE_REMOVE))
        ctx.changes += 1


def unblock_if_ready(ctx: PassContext, service_id: str) -> None:
    """Allow a waiting service to start or update its tasks if all its dependencies are ready."""
    service = ctx.draft.service(service_id)
    if service is None or not service.held:
        return
    if any(depends_on.unmet_dependencies(ctx.draft.base, service)):
        return
    released = copy_with(service, held=False, held_since_version=0)
    with ctx.draft.group(("release", service.id)):
        ctx.replace_service(released)


def _plan_by_mode(rollouts: Rollouts, service: api.Service, spec: api.ServiceSpec) -> Plan:
    if is_per_node(spec):
        return global_.plan_slots(service)
    if spec.HasField("replicated"):
        return replicated.plan_slots(service, spec)
    return jobs.plan_slots(rollouts, service, spec)


def _plan_removal(service_id: str) -> Plan:
    ctx = yield EMPTY_SLICE
    for tasks in in_slices(ctx.draft.tasks_of_service(service_id)):
        yield Slice({slot_key(task): Intent.REMOVE for task in tasks}, len(tasks))
