"""Decide which old revisions (spec versions) and registry logins of a service can be deleted.

The last 20 are kept, as are any that a task or a stack's release uses. The rest are deleted when
the service is updated. If a revision becomes unused after that, the reconciler deletes it.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store.kinds import by_login_owner
from swarm.manager.core.store.view import View
from swarm.model.images.login import login_for

KEPT_REVISIONS = 20


def needs_pruning(view: View, service_id: str) -> bool:
    """Return True if the service has too many revisions, or was removed and still has some."""
    revisions = view.revisions_of_service(service_id)
    kept = KEPT_REVISIONS if view.service(service_id) is not None else 0
    return len(revisions) > kept


def prunable_revisions(view: View, service_id: str, coming: int = 0) -> list[int]:
    """Return the revisions that can be deleted, oldest first.

    `coming` is the number of revisions that the caller is about to add.
    """
    revisions = view.revisions_of_service(service_id)
    service = view.service(service_id)
    needed: tuple[int, ...] = ()
    if service is not None:
        needed = (
            service.revision,
            service.task_revision,
            service.previous_revision,
            service.stable_revision,
        )
        revisions = revisions[: coming - KEPT_REVISIONS]
    return [
        revision
        for revision in revisions
        if revision not in needed
        and not view.revision_uses(service_id, revision)
        and not view.releases_with(service_id, revision)
    ]


def list_logins(view: View, service_id: str) -> Iterator[api.RegistryLogin]:
    """Yield the id and owner of the login for each of a service's revisions, newest first."""
    for revision in reversed(view.revisions_of_service(service_id)):
        yield login_for(service_id, view.spec(service_id, revision) or api.ServiceSpec())


def unused_logins(view: View, service_id: str) -> Iterator[api.RegistryLogin]:
    """Yield the logins of a service and its stack that no existing service can return to."""
    if not view.rows(api.RegistryLogin):
        return
    stacks = dict.fromkeys(login.stack for login in list_logins(view, service_id) if login.stack)
    for stack in ("", *stacks):
        users = view.services_of_stack(stack) if stack else [view.service(service_id)]
        for row in view.find(
            api.RegistryLogin, by_login_owner, (stack, "" if stack else service_id)
        ):
            used = (login.id for user in users if user for login in list_logins(view, user.id))
            if row.id not in used:
                yield row
