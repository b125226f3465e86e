"""Delete old tasks, unused revisions and logins, and the releases of removed stacks."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View, precondition, revision_id
from swarm.manager.core.store.retention import prunable_revisions, unused_logins
from swarm.model.services.restart import first_failure
from swarm.model.services.tasks import is_desired_running, is_terminal

# The history needs room for the latest failure and its replacement before anything else.
_TASKS_OF_LAST_RESTART = 2


def reap_slot(
    ctx: PassContext, tasks: Sequence[api.Task], max_attempts: int, kept: Sequence[api.Task | None]
) -> None:
    """Delete a replica's oldest finished tasks to stay within the task history limit.

    Tasks in `kept` are never deleted. Neither is the newest task, which the restart logic needs. As
    in SwarmKit's task_reaper.go, the limit is at least `max_attempts + 1`.
    """
    limit = history_limit(ctx.draft)
    if limit >= 0:
        limit = max(limit, max_attempts + 1)
    surplus = len(tasks) - limit if limit >= 0 else 0
    if surplus > 0 and limit > _TASKS_OF_LAST_RESTART:
        kept = [*kept, first_failure(tasks)]  # Its log often shows the cause.
    for task in tasks[:-1]:
        if surplus > 0 and is_terminal(task) and not is_desired_running(task) and task not in kept:
            ctx.delete_task(task)
            surplus -= 1


def history_limit(view: View) -> int:
    """Return the number of tasks to keep per replica. A negative number means no limit."""
    cluster = view.cluster()
    return (cluster.spec.task_history_limit or 1) if cluster is not None else -1


def prune_revisions(ctx: PassContext, committed: View, service_id: str) -> None:
    """Delete the revisions of a service that are no longer used.

    Only committed state is considered, because a pending deletion of a task may still fail.
    """
    revisions = prunable_revisions(committed, service_id)
    if not revisions:
        return
    service = committed.service(service_id)
    preconditions = [precondition(service)] if service is not None else []
    with ctx.draft.group(("prune", service_id), preconditions):
        for revision in revisions:
            ctx.changes += 1
            ctx.draft.delete(api.TABLE_SERVICE_REVISION, revision_id(service_id, revision))


def prune_logins(ctx: PassContext, service_id: str) -> None:
    """Delete the registry logins that a change or a removal of this service has left unused."""
    for row in list(unused_logins(ctx.draft, service_id)):
        with ctx.draft.group(("login", row.id), [precondition(row)]):
            ctx.changes += 1
            ctx.draft.delete(api.TABLE_REGISTRY_LOGIN, row.id)


def prune_releases(ctx: PassContext, service_id: str) -> None:
    """Delete a stack's releases if this removed service was its last one.

    Docker's own `stack rm` removes the services one by one, and knows nothing of releases.
    """
    draft = ctx.draft
    if draft.service(service_id) is not None:
        return
    revisions = draft.revisions_of_service(service_id)
    stacks = [row.stack for number in revisions for row in draft.releases_with(service_id, number)]
    for stack in dict.fromkeys(stacks):
        releases = draft.releases_of(stack)
        newest = releases[-1].services
        # If a deployment has pruned all services, a rollback can still bring them back.
        if newest and not any(draft.service_by_name(entry.name) for entry in newest):
            with draft.group(("releases", stack)):
                for release in releases:
                    ctx.changes += 1
                    draft.delete(api.TABLE_RELEASE, release.id)
