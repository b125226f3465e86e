"""Deploy a stack's release under another name, for `backup restore --as`."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.stacks.copy_specs import CopySpecs
from swarm.manager.core.controlapi.stacks.releases import is_one_off
from swarm.manager.core.controlapi.stacks.stack_rollback import read_release
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Ids, View


def copy(
    view: View, request: api.CopyStackRequest, ids: Ids, now_ns: int, who: str
) -> tuple[api.Transaction, list[str]]:
    """Return the transaction that deploys the copy, and warnings about how it differs.

    Raise InvalidRequest if the name is in use, or if the release can't be deployed.
    """
    stack.check_name(request.stack)
    stack.check_name(name := request.as_name)
    if view.services_of_stack(name) or find_source(view, name):
        removal = "" if name == request.stack else f", or run `swarmctl stack rm {name}`"
        raise InvalidRequest(
            f"Stack {name} already exists. Choose another name for the copy{removal}.",
            ErrorCode.ALREADY_EXISTS,
        )
    specs, warnings = _find_specs(view, request)
    work = CopySpecs(view, request, specs)
    for spec in specs:
        added = work.add_service(spec)
        if login := view.registry_auth("", spec):
            work.request.registry_auths[added.annotations.name] = login
    transaction, _ = stack.deploy(view, work.request, ids, now_ns, who)
    return transaction, list(dict.fromkeys([*warnings, *work.warnings]))


def _find_specs(
    view: View, request: api.CopyStackRequest
) -> tuple[list[api.ServiceSpec], list[str]]:
    """Return the specs of the nearest release, and a warning if that isn't the requested one."""
    name, kept = request.stack, view.releases_of(request.stack)
    if not kept:  # Docker's own client deploys a stack without a release.
        current = (view.current_spec(row.id) for row in view.services_of_stack(name))
        if specs := [spec for spec in current if not is_one_off(spec)]:
            return specs, []
        raise FailedPrecondition(
            f"There is no stack {name} to copy. Restore its data without --as, or get files with "
            "`swarmctl backup cp`."
        )
    wanted = request.release or kept[-1].number
    release = min(kept, key=lambda one: abs(one.number - wanted))
    spec_by_name, gone = read_release(view, release)
    if gone:
        raise FailedPrecondition(
            f"Release {release.number} of {name} can't be copied, because it needs what was "
            f"removed: {', '.join(gone)}. Choose a newer backup."
        )
    warning = (
        f"Stack {name} no longer has release {wanted}. The copy runs release {release.number}."
    )
    return list(spec_by_name.values()), [] if release.number == wanted else [warning]
