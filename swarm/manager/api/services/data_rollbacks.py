"""Start a rollback with data, for the control API's method RollbackStack."""

import time

from swarm import api
from swarm.manager.api.calls.requests import READ_TIMEOUT_S
from swarm.manager.api.data.transfers import find_created, to_transfer_view
from swarm.manager.api.services.service_changes import ServiceChanges
from swarm.manager.core.controlapi.stacks import data_rollbacks, releases, stack_rollback
from swarm.manager.core.controlapi.stacks.release_result import specs_of
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.requests.requests import RequestIds


async def start_data_rollback(
    control: ServiceChanges, request: api.RollbackStackRequest, caller: api.Caller
) -> api.RollbackStackResponse:
    """Check the rollback as a whole, and create the transfers after which the leader makes it."""
    await control.manager.read(READ_TIMEOUT_S)
    if not request.dry_run and control.is_done(request.request_id):
        return _answer_retry(control, request)
    if data_rollbacks.is_done(control.store, request):
        return data_rollbacks.describe_done(control.store, request.name)
    datasets = snapshots.of_stack(control.store, request.name)
    found, errors = await control.node_volumes.list_snapshots(control.store, datasets)
    answer, planned = api.RollbackStackResponse(), list[api.Transfer]()

    def build() -> api.Transaction:
        store, ids = control.store, RequestIds(request.request_id)
        if errors and data_rollbacks.are_nodes_up(store, request.name):
            raise FailedPrecondition(f"{errors[0]} Try again.")
        planned[:], warnings = data_rollbacks.plan_restores(store, request, found, ids)
        transaction, made = stack_rollback.rollback(store, request, ids, time.time_ns(), caller.who)
        answer.CopyFrom(made)
        answer.warnings.extend(warnings)
        answer.release.CopyFrom(store.releases_of(request.name)[-1])
        answer.transfers.extend(to_transfer_view(store, row) for row in planned)
        return transaction

    def defer(checked: api.Transaction) -> api.Transaction:
        return data_rollbacks.store_restores(control.store, checked, planned, time.time_ns())

    warnings = await control.change_services(
        caller, request.request_id, build, defer, dry_run=request.dry_run
    )
    if not answer.transfers:
        return _answer_retry(control, request)
    answer.warnings.extend(warnings)
    return answer


def _answer_retry(
    control: ServiceChanges, request: api.RollbackStackRequest
) -> api.RollbackStackResponse:
    store, created = control.store, list(find_created(control.store, request.request_id))
    if not created:
        raise FailedPrecondition(
            f"The managers no longer know the result. See `swarmctl stack history {request.name}`."
        )
    by_number = {one.number: one for one in releases.require_releases(store, request.name)}
    rollback = created[0].rollback
    return api.RollbackStackResponse(
        rollback_to=rollback.to,
        release=by_number.get(rollback.newest),
        services=specs_of(store, by_number.get(rollback.to, api.Release())).values(),
        transfers=[to_transfer_view(store, row) for row in created],
    )
