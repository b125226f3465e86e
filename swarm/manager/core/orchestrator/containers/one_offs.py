"""Run a container without `--restart` at most once for each start (docs/design/containers.md).

Its command may send invoices. If it must leave its node after it may have started, the container
is stopped, and no other task replaces it. While that node is down, the container waits.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.containers.containers import scale_to_zero
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.nodes.eviction import may_stay
from swarm.manager.core.store import is_down
from swarm.model.services.containers import has_started, is_one_off, is_stopped
from swarm.model.services.tasks import has_process, is_desired_running, is_terminal


def prevent_second_run(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec, tasks: Sequence[api.Task]
) -> bool:
    """Return True if the container's tasks must be left alone. It may have been stopped."""
    if not is_one_off(spec) or is_stopped(spec) or spec.unstarted:
        return False
    runs = [task for task in tasks if _is_of_latest_start(ctx, service, task)]
    started = next((task for task in runs if _may_have_started(ctx, task)), None)
    if started is None:
        return False
    is_last, is_current = started is runs[-1], started.revision == service.task_revision
    if is_last and slots.gave_up(ctx, started):
        if not is_current:
            ctx.set_revision(started, service.task_revision)  # An update would run it again.
        return not is_current
    if is_last and is_desired_running(started) and not is_terminal(started):
        is_kept = (
            may_stay(ctx, started)
            if is_current
            else slots.fits_new_placement(ctx, service, started)
        )
        if is_kept:
            return False
        if is_down(ctx.node_of(started)) and slots.may_await_node(ctx, started):
            return True
    scale_to_zero(ctx.draft, service, spec, "reconciler")
    ctx.changes += 1
    return True


def _is_of_latest_start(ctx: PassContext, service: api.Service, task: api.Task) -> bool:
    """Return True unless the container was started again since. A new placement is no start."""
    return task.revision == service.task_revision or ctx.only_placement_differs(service, task)


def _may_have_started(ctx: PassContext, task: api.Task) -> bool:
    """Return True unless the task is known not to have run. A down node reports nothing."""
    if slots.never_assigned(task) or task.status.never_started:
        return False
    if task.status.state == api.TASK_STATE_ORPHANED or has_process(task) or has_started(task):
        return True
    is_due = task.desired_state >= api.TASK_STATE_RUNNING
    return is_due and not is_terminal(task) and is_down(ctx.node_of(task))
