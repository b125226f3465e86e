"""Return a stack's code and data in one transaction, once the whole stack has stopped.

Until then, a failure or a power cut leaves both as they were. See docs/design/snapshots.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.revision import runs_alike
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.stacks import stack_rollback
from swarm.manager.core.controlapi.stacks.releases import is_one_off
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.orchestrator.jobs.runs import stop_run
from swarm.manager.core.orchestrator.updates.depends_on import begin_wait
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import Draft, View, revision_id
from swarm.manager.core.store.kinds import by_phase
from swarm.manager.core.transfers import outcomes
from swarm.manager.core.transfers.phases import is_ready_to_end
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_job
from swarm.model.services.schedules import is_run_active
from swarm.model.services.tasks import is_desired_running, is_terminal


class DataRollbacks(Controller):
    """Looks in every pass, because only a change of the store can make a rollback ready."""

    def run_pass(self, ctx: PassContext) -> None:
        view = ctx.draft.base
        for first in list(view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_STOPPING)):
            ids = first.rollback.transfer_ids
            if ids[:1] != [first.id] or ctx.quarantine.contains(api.TABLE_TRANSFER, first.id):
                continue
            with ctx.quarantine.guard(api.TABLE_TRANSFER, first.id):
                transfers = [row for key in ids if (row := view.get(api.Transfer, key))]
                if len(transfers) == len(ids) and all(is_ready_to_end(ctx, t) for t in transfers):
                    _commit_rollback(ctx, transfers)


def _commit_rollback(ctx: PassContext, transfers: Sequence[api.Transfer]) -> None:
    draft, first = ctx.draft, transfers[0]
    stack, group = first.owner.name, ("rollback", first.id)
    # With tasks of the bad release, a service would update by steps, and keep starting such tasks.
    withdrawn = _list_withdrawn(draft, stack)
    stopped = Draft(draft)
    for task in withdrawn:
        stopped.replace(task)
    request = api.RollbackStackRequest(name=stack, to=first.rollback.to, with_data=True)
    try:
        release, _ = stack_rollback.rollback(
            stopped, request, ctx.ids, ctx.now_ns, first.rollback.who
        )
    except InvalidRequest as error:
        with draft.group(group):
            for transfer in transfers:
                outcomes.record_failure(draft, transfer, error.message, ctx.now_ns)
        return
    _add_checked(release, first.rollback)
    with draft.group(group, release.preconditions):
        for task in withdrawn:
            ctx.replace_task(task)
        draft.apply_changes(release.changes)
        for transfer in transfers:
            outcomes.record_generation(ctx, transfer, 0)
            _record_proof(draft, transfer)
        for service_id in dict.fromkeys(task.service_id for task in withdrawn):
            _start_in_order(ctx, service_id)
        _stop_outdated_runs(ctx, stack)


def _list_withdrawn(view: View, stack: str) -> list[api.Task]:
    """Return the tasks that wait for the stack's start, or are on a dead node, as given up."""
    lasting = (s for s in view.services_of_stack(stack) if not is_one_off(view.current_spec(s.id)))
    return [
        copy_with(
            task,
            desired_state=api.TASK_STATE_REMOVE
            if task.status.state < api.TASK_STATE_ASSIGNED
            else api.TASK_STATE_SHUTDOWN,
            outgoing=False,
        )
        for service in lasting
        for task in view.tasks_of_service(service.id)
        if is_desired_running(task) and not is_terminal(task)
    ]


def _add_checked(release: api.Transaction, rollback: api.DataRollback) -> None:
    checked_by_name = {one.name: one for one in rollback.services}
    for row in new_revisions(release):
        if checked := checked_by_name.get(row.spec.annotations.name):
            row.spec.confined |= checked.confined
    for change in release.changes:
        service = change.create.service if change.HasField("create") else change.replace.service
        if checked := checked_by_name.get(service.name):
            service.node_id_by_path.update(checked.node_id_by_path)
            service.path_holder_ids[:] = checked.path_holder_ids


def _record_proof(draft: Draft, transfer: api.Transfer) -> None:
    """Tell the node which tasks find their data initialized, so that it checks them early."""
    releases = draft.releases_of(transfer.owner.name)
    target = next((one for one in releases if one.number == transfer.rollback.to), api.Release())
    if target.result.state == api.RELEASE_STATE_SUCCEEDED:
        dataset = copy_with(dataset_of(draft, transfer))
        services = (replica.service for replica in rows.list_lasting(draft, dataset))
        ids = {revision_id(service.id, service.task_revision) for service in services}
        dataset.generation.proved_revision_ids[:] = sorted(ids)
        draft.replace(dataset)


def _stop_outdated_runs(ctx: PassContext, stack: str) -> None:
    """End the scheduled runs with other code, which would start again on the returned data."""
    draft = ctx.draft
    for job in [one for one in draft.services_of_stack(stack) if is_run_active(one)]:
        code = draft.spec(job.id, job.task_revision) or api.ServiceSpec()
        if not runs_alike(code, draft.current_spec(job.id)):
            stop_run(stopped := copy_with(job), "its stack was rolled back with data", ctx.now_ns)
            ctx.replace_service(stopped)


def _start_in_order(ctx: PassContext, service_id: str) -> None:
    """Let a stopped service wait for its dependencies, even if the rollback hasn't changed it."""
    service, spec = ctx.draft.service(service_id), ctx.draft.current_spec(service_id)
    if service is not None and spec.depends_on and not (is_job(spec) or service.run_skipped):
        held = copy_with(service, held=True)
        begin_wait(ctx.draft, held, spec)
        ctx.replace_service(held)
    ctx.work_queue.add_service(service_id)
