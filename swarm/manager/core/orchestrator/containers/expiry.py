"""Remove a `run --rm` service after it has finished, even if its client has disconnected.

The decision depends only on the store and the clock, so it survives a change of leader.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import precondition
from swarm.model.services.tasks import SlotKey, is_desired_running
from swarm.model.services.updates import is_paused


def slot_of(service_id: str) -> SlotKey:
    """Return the replica key of a container or a `run --rm` service, which has only one."""
    return SlotKey(service_id, 1, "")


def remove_if_expired(ctx: PassContext, service: api.Service, spec: api.ServiceSpec) -> None:
    """Remove a finished `run --rm` service if it has expired, or else schedule its removal."""
    key = slot_of(service.id)
    tasks = slots.tasks_of(ctx, key)
    if tasks != slots.stored_tasks_of(ctx, key):
        return  # Try again once the pending changes to the service's tasks are committed.
    over_ns = _finished_at_ns(ctx, service, spec, tasks)
    if over_ns is None:
        return
    due_ns = over_ns + spec.remove_after_ns
    # A finish time in the future means that the previous leader's clock was ahead. The remaining
    # delay is then unknown, so the service is removed now.
    if over_ns <= ctx.now_ns < due_ns:
        ctx.work_queue.wake_at(key, due_ns)
        return
    with ctx.draft.group(("expire", service.id), [precondition(service)]):
        ctx.changes += 1
        ctx.draft.delete(api.TABLE_SERVICE, service.id)


def is_being_removed(ctx: PassContext, service_id: str) -> bool:
    """Return True if the service's removal is waiting to be committed.

    Its finished tasks must be kept until then. If they were deleted and the removal failed, the
    service would run again.
    """
    return ctx.draft.base.service(service_id) is not None


def _finished_at_ns(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> int | None:
    """Return the time at which the service finished, or None if it may still run a task."""
    if spec.unstarted or not slots.may_start(ctx, tasks):
        return None
    if not spec.replicated.replicas:
        if any(map(is_desired_running, tasks)):
            return None
        # A client that is attached to a stopped container still needs its last output.
        return max(
            (task.meta.updated_at_ns for task in tasks[-1:] if task.HasField("stop")), default=0
        )
    occupant = slots.current_task(ctx, tasks)
    if occupant is None or is_desired_running(occupant):
        return None
    # A task with an old spec won't be replaced while the service's update is paused.
    is_over = occupant.revision == service.task_revision or is_paused(service)
    return occupant.meta.updated_at_ns if is_over else None
