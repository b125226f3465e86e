"""Decide which old revisions (spec versions) of a service can be deleted.

The last 20 are kept, as are any that a task or a stack's release uses. The rest are deleted when
the service is updated. If a revision becomes unused after that, the reconciler deletes it.
"""

from swarm.manager.core.store.view import View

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
