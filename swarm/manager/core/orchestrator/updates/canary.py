"""Canaries: an update replaces a few replicas, and then waits until it is promoted or aborted.

`Service.canary` names these replicas, so a new leader and a lost node change nothing. The request
that changes the service begins the canary (allocator/revision.py). See docs/design/deployments.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates.update_status import abort_canary
from swarm.model.images.reference import display_image
from swarm.model.messages import copy_with
from swarm.model.services.modes import replicas_of
from swarm.model.services.tasks import (
    SlotKey,
    is_desired_running,
    is_healthy,
    runs_unhealthy,
    task_name,
)
from swarm.model.services.updates import is_canary_waiting
from swarm.model.time.durations import format_duration

_NAMES_SHOWN_MAX = 3


def review_canaries(ctx: PassContext, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Store which replicas are canaries and since when they run, or abort if one is unhealthy.

    Return True if the service has changed. Only committed tasks count.
    """
    task_by_slot = {
        number: task
        for number in service.canary.slots
        if (task := _current_task(ctx, service, number)) is not None
    }
    new_tasks = [task for task in task_by_slot.values() if task.revision == service.task_revision]
    if unhealthy := next(filter(runs_unhealthy, new_tasks), None):
        abort_canary(ctx, service, unhealthy, "it is unhealthy")
        return True
    changed = copy_with(service)
    canary = changed.canary
    canary.slots[:] = sorted([*task_by_slot, *_choose_slots(ctx, service, list(task_by_slot))])
    ready = [task for task in new_tasks if is_healthy(task, spec) or _is_done(task)]
    if not len(ready) == len(canary.slots) >= canary.replicas:
        canary.running_since_ns = 0
    elif not 0 < canary.running_since_ns <= ctx.now_ns:
        # A time in the future means that the previous leader's clock was ahead.
        canary.running_since_ns = ctx.now_ns
    changed.update.summary, commands = _describe_state(ctx, changed, spec)
    changed.update.message = f"{changed.update.summary} {commands}".rstrip()
    if changed != service:
        ctx.replace_service(changed)
    return changed != service


def promotion_due_ns(service: api.Service) -> int | None:
    """Return when the update continues by itself, or None if no such time is known."""
    canary = service.canary
    if canary.promote_after_ns and canary.slots and is_canary_waiting(service):
        return canary.running_since_ns + canary.promote_after_ns
    return None


def _current_task(ctx: PassContext, service: api.Service, number: int) -> api.Task | None:
    return slots.current_task(ctx, slots.stored_tasks_of(ctx, SlotKey(service.id, number, "")))


def _is_done(task: api.Task) -> bool:
    """Return True if the task has completed for good, and that didn't count as a failure."""
    return task.status.state == api.TASK_STATE_COMPLETE and not is_desired_running(task)


def _choose_slots(ctx: PassContext, service: api.Service, chosen: Sequence[int]) -> list[int]:
    """Return the replicas that become canaries in addition to `chosen`.

    Replicas that have left the stable revision come first, and those without a node come last.
    """
    missing = service.canary.replicas - len(chosen)
    if missing <= 0:
        return []
    numbers = {task.slot for task in ctx.draft.base.tasks_of_service(service.id)}.difference(chosen)
    ranks = sorted(
        (
            task.revision != service.task_revision,
            task.revision == service.stable_revision,
            slots.never_assigned(task),
            number,
        )
        for number in numbers
        if (task := _current_task(ctx, service, number)) is not None
    )
    return [rank[-1] for rank in ranks[:missing]]


def _describe_state(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec
) -> tuple[str, str]:
    """Return what the canary does, and the commands that end it."""
    canary, name = service.canary, service.name
    count, image = len(canary.slots), spec.task.container.image
    stable = ctx.draft.spec(service.id, service.stable_revision)
    is_same_image = stable is not None and stable.task.container.image == image
    version = "the new version" if is_same_image else display_image(image)
    share = f"{count} of {replicas_of(service, spec)} replicas"
    promote = f"Run `swarmctl service promote {name}` to continue"
    abort = f"`swarmctl service abort {name}` to go back."
    if not count:
        return f"Too few replicas are left to try {version}.", f"{promote}, or {abort}"
    names = [task_name(api.Task(service_name=name, slot=number)) for number in canary.slots]
    listed = ", ".join(names[:_NAMES_SHOWN_MAX]) + (", ..." if count > _NAMES_SHOWN_MAX else "")
    ending = "s" if count == 1 else ""
    if not is_canary_waiting(service):
        return f"{share} start{ending} {version} as a canary ({listed}).", ""
    running = f"{share} run{ending} {version} as a canary ({listed})."
    if not canary.promote_after_ns:
        return running, f"{promote}, or {abort}"
    duration = format_duration(canary.promote_after_ns)
    return f"{running} The update continues after {duration} without a failure.", f"Run {abort}"
