"""Run a stack's migrations again after its data was replaced.

"Has completed" is a fact about the data. Without this, today's release would run on last night's
schema.
"""

from swarm import api
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.datasets import rows
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates.depends_on import begin_wait, is_migration, must_wait
from swarm.manager.core.store import View
from swarm.manager.core.transfers.imports import remove_waiting_tasks
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_job, is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.time.durations import NS_PER_SECOND

# The times come from the clocks of two nodes.
_CLOCK_MARGIN_NS = 10 * NS_PER_SECOND


def repeat_migrations(ctx: PassContext, dataset: api.Dataset, copied_at_ns: int) -> None:
    """Start the jobs that others wait for, and hold back the dataset's services that wait.

    After a failover, the data has all that was done before `copied_at_ns`. Otherwise that is 0.
    """
    draft = ctx.draft
    if dataset.owner.service or not dataset.owner.is_stack or draft.is_test_restore:
        return
    jobs = [row for row in draft.services_of_stack(dataset.owner.name) if _is_awaited(draft, row)]
    ended_ns = (task.status.timestamp_ns for job in jobs for task in draft.tasks_of_service(job.id))
    if copied_at_ns and max(ended_ns, default=0) < copied_at_ns - _CLOCK_MARGIN_NS:
        return
    for old in jobs:
        spec = copy_with(draft.current_spec(old.id))
        spec.task.force_update += 1
        service, row = next_revision(draft, old, spec, "restore")
        service.previous_revision = old.previous_revision
        service.held = must_wait(draft, old, service, spec)
        if service.held:
            begin_wait(draft, service, spec)
        ctx.create_revision(row)
        ctx.replace_service(service)
    stopped_ids = {one.service.id for one in rows.list_replicas(draft, dataset)}
    waiting = {row.id: row for job in jobs for row in draft.services_awaiting(job.name)}
    for key in sorted(stopped_ids & waiting.keys() - {job.id for job in jobs}):
        if not is_job(draft.current_spec(key)):
            held = copy_with(waiting[key], held=True)
            begin_wait(draft, held, draft.current_spec(key))
            ctx.replace_service(held)
            remove_waiting_tasks(ctx, held)


def _is_awaited(view: View, service: api.Service) -> bool:
    spec = view.current_spec(service.id)
    if is_scheduled(service) or is_scaled_to_zero(spec) or service.HasField("quarantine"):
        return False
    return is_migration(view, service) or (
        is_job(spec) and any(view.services_awaiting(service.name))
    )
