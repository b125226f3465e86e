"""Update or roll back one service, and record that as a release of its stack."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.allocator.revision import is_same_version
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases
from swarm.manager.core.controlapi.stacks.stack import Deployment
from swarm.manager.core.store import View
from swarm.model.services.containers import is_container
from swarm.model.stacks.stacks import stack_of


def update(
    view: View, request: api.UpdateServiceRequest, now_ns: int, who: str
) -> tuple[api.Transaction, int]:
    """Return the request's transaction, and the number of the release that it makes, or 0.

    Raise InvalidRequest if the service can't be updated or rolled back.
    """
    key, version = request.service_id, request.version
    index = request.check_index if request.HasField("check_index") else None
    if request.rollback:
        change = service.rollback(view, key, version, now_ns, who, request.rollback_to, index)
    else:
        change = service.update(view, key, version, request.spec, who, index)
    old = view.current_spec(key)
    new = next((row.spec for row in new_revisions(change)), old)
    stack = stack_of(old.annotations.labels)
    if not (request.makes_release and view.releases_of(stack) and _is_new_version(old, new)):
        return change, 0
    work = Deployment(view, stack, None, who)
    work.add_part(change)
    restored = _find_restored(view, work.draft, stack) if request.rollback else api.Release()
    has_release = work.record_release(
        now_ns, restored.commit, rollback_to=restored.number, updated_service=new.annotations.name
    )
    return work.to_transaction(), work.draft.releases_of(stack)[-1].number if has_release else 0


def _is_new_version(old: api.ServiceSpec, new: api.ServiceSpec) -> bool:
    """Return True if no task of `new` would belong to the release that has `old`."""
    stays = stack_of(old.annotations.labels) == stack_of(new.annotations.labels)
    is_released = stays and not (releases.is_one_off(new) or is_container(new))
    return is_released and not is_same_version(old, new)


def _find_restored(before: View, after: View, stack: str) -> api.Release:
    """Return the release to which the whole stack has returned, or else an empty one.

    A later rollback of the stack then skips the version that the user has just left.
    """
    specs = {row.name: after.current_spec(row.id) for row in after.services_of_stack(stack)}
    kept = reversed(before.releases_of(stack))
    return next((one for one in kept if releases.has_specs(before, one, specs)), api.Release())
