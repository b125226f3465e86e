"""Finish a container's start or kill, whether or not its client is still there.

The request leaves `Service.transition` in the store, so a new leader can finish it too.
See docs/design/containers.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.containers.expiry import slot_of
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes.eviction import (
    can_keep_running,
)
from swarm.manager.core.store import Draft
from swarm.model.messages import copy_with
from swarm.model.services.containers import has_started, is_stopped
from swarm.model.services.modes import with_replicas
from swarm.model.services.tasks import SlotKey, is_terminal
from swarm.model.time.durations import NS_PER_SECOND

# A start fails if no node has taken the container after this time.
PLACEMENT_TIMEOUT_NS = 10 * NS_PER_SECOND
CANCELLED = "it was stopped"


def scale_to_zero(
    draft: Draft, service: api.Service, spec: api.ServiceSpec, who: str, error: str = CANCELLED
) -> None:
    """Stop a service, and free a container's ports. A start in progress fails with `error`."""
    stopped, row = next_revision(draft, service, with_replicas(spec, 0), who)
    if service.transition == api.TRANSITION_STARTING:
        stopped.start_error = error
    stopped.ClearField("transition")
    draft.create(row)
    draft.replace(stopped)


def finish_transition(ctx: PassContext, service: api.Service, spec: api.ServiceSpec) -> bool:
    """End the container's transition if its tasks have decided it. Return True if it has ended.

    Call this before a task is restarted. As in Docker, the restart policy doesn't apply to a
    container that failed to start or that was sent its stop signal.
    """
    key = slot_of(service.id)
    tasks = slots.tasks_of(ctx, key)
    runs = [task for task in tasks if task.revision == service.task_revision]
    if is_stopped(spec):  # An update of the service has overtaken the request.
        scale_to_zero(ctx.draft, service, spec, "reconciler")
    elif service.transition == api.TRANSITION_ENDING:
        if any(task.HasField("stop") and can_keep_running(ctx, task) for task in tasks):
            return False
        scale_to_zero(ctx.draft, service, spec, "reconciler")
    elif any(map(has_started, runs)):
        ctx.draft.replace(copy_with(service, transition=api.TRANSITION_NONE))
    elif error := _start_error(ctx, service, key, tasks):
        scale_to_zero(ctx.draft, service, spec, "reconciler", error)
    else:
        return False
    ctx.changes += 1
    return True


def _start_error(
    ctx: PassContext, service: api.Service, key: SlotKey, tasks: Sequence[api.Task]
) -> str:
    """Return why a start has failed. If it may still succeed, set a timer and return ""."""
    since_ns = max(row.meta.updated_at_ns for row in (service, *tasks))
    # A time in the future means that the previous leader's clock was ahead.
    has_time = since_ns <= ctx.now_ns < since_ns + PLACEMENT_TIMEOUT_NS
    task = slots.current_task(ctx, tasks)
    if task is not None and task.revision == service.task_revision:
        if is_terminal(task):
            return task.status.err or task.status.message or CANCELLED
        # While the previous task is stopping, it may hold the resources that the new one needs.
        is_stuck = slots.never_assigned(task) and slots.may_start(ctx, tasks) and not has_time
        if is_stuck and service.pending.revision == task.revision:
            return service.pending.message
    ctx.work_queue.wake_at(key, (since_ns if has_time else ctx.now_ns) + PLACEMENT_TIMEOUT_NS)
    return ""
