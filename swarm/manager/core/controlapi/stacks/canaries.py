"""Promote or abort the canary of a service, or all canaries of a stack in one transaction."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.revision import runs_alike
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack, stack_rollback
from swarm.manager.core.controlapi.stacks.release_result import specs_of
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.manager.core.store.objects import replacement_of
from swarm.model.services.updates import has_canary, without_canary


def end(
    view: View, request: api.EndCanariesRequest, ids: Ids, now_ns: int, who: str
) -> tuple[api.Transaction, api.EndCanariesResponse]:
    """Return the transaction that promotes or aborts, and the response for the user.

    Raise InvalidRequest if there is no canary. A service that still waits for its dependencies
    isn't promoted, because no replica has tried its new version.
    """
    rows = services_named(view, request)
    for row in rows if request.HasField("check_index") else ():
        service.check_version(view, row.id, 0, request.check_index)
    ending = [row for row in rows if has_canary(row) and not (row.held and request.promote)]
    if not ending:
        raise FailedPrecondition(_describe_absence(request, rows))
    if request.stack and not request.promote and (to := _release_before(view, request, ending)):
        asked = api.RollbackStackRequest(name=request.stack, to=to)
        transaction, done = stack_rollback.rollback(view, asked, ids, now_ns, who)
        notes = [f"Stack {request.stack} returns to release {to}.", *done.notes]
        return transaction, api.EndCanariesResponse(
            changes=done.changes, services=done.services, notes=notes
        )
    work = stack.Deployment(view, request.stack, ids, who)
    for row in ending:
        if request.promote:
            work.add_part(api.Transaction(changes=[replacement_of(without_canary(row))]))
        else:
            work.add_part(service.rollback(work.draft, row.id, 0, now_ns, who))
    # A promotion lets the services that depend on a canary continue too.
    awaited = [row for row in rows if row in ending or (request.promote and row.held)]
    answer = api.EndCanariesResponse(
        changes=work.done, services=[work.draft.current_spec(row.id) for row in awaited]
    )
    if request.stack and not request.promote:
        answer.notes.append(
            "Only the canaries go back, because no release that succeeded matches them. "
            f"See `swarmctl stack history {request.stack}`."
        )
    return work.to_transaction(), answer


def services_named(view: View, request: api.EndCanariesRequest) -> list[api.Service]:
    """Return the request's service, or those of its stack. Raise InvalidRequest if none exists."""
    if request.WhichOneof("target") == "service":
        return [resolve.service(view, request.service)]
    stack.check_name(request.stack)
    rows = view.services_of_stack(request.stack)
    if not rows:
        raise InvalidRequest(f"nothing found in stack: {request.stack}", ErrorCode.NOT_FOUND)
    return rows


def _release_before(
    view: View, request: api.EndCanariesRequest, rows: Sequence[api.Service]
) -> int:
    """Return the number of the good release that the canaries' release replaces, or 0.

    There is none if a canary or its old version came from Docker's own client. Updates of
    single services also record the scaling since the good release, which an abort must not undo.
    """
    kept = view.releases_of(request.stack)
    good = releases.rollback_target(view, request.stack)
    if good is None:
        return 0
    old, new = specs_of(view, good), specs_of(view, kept[-1])
    is_deployed = any(one.number > good.number and not one.updated_service for one in kept)
    if not (is_deployed or _abort_restores(view, good, rows)):
        return 0
    pairs = [(old.get(row.name), view.spec(row.id, row.stable_revision)) for row in rows]
    pairs += [(new.get(row.name), view.spec(row.id, row.task_revision)) for row in rows]
    return good.number if all(a and b and runs_alike(a, b) for a, b in pairs) else 0


def _abort_restores(view: View, release: api.Release, rows: Sequence[api.Service]) -> bool:
    """Return True if the stack equals the release once only these canaries have gone back."""
    services = view.services_of_stack(release.stack)
    specs = {row.name: view.current_spec(row.id) for row in services}
    specs |= {row.name: view.spec(row.id, row.previous_revision) for row in rows}
    return releases.has_specs(view, release, specs)


def _describe_absence(request: api.EndCanariesRequest, rows: Sequence[api.Service]) -> str:
    if held := next(filter(has_canary, rows), None):
        return (
            f"The canary of {held.name} hasn't started, because the service waits for its "
            f"dependencies. See `swarmctl explain service {held.name}`."
        )
    if request.stack:
        name = request.stack
        return f"Stack {name} has no canary. See `swarmctl stack history {name}`."
    name = rows[0].name
    return f"Service {name} has no canary. See `swarmctl explain service {name}`."
