"""Choose the revision for a scheduled job's next run (docs/design/deployments.md).

No deployment runs such a job, so nothing tests its new code. It follows its stack instead, and
keeps the code of the last good release until a newer one has succeeded.
"""

from __future__ import annotations

from typing import NamedTuple

from swarm import api
from swarm.manager.core.allocator.revision import (
    is_same_version,
    runs_alike,
)
from swarm.manager.core.store import View
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.stacks.stacks import stack_of


class JobCode(NamedTuple):
    revision: int
    # The number of the earlier release that the revision comes from, or else 0.
    kept_release: int = 0
    # The number of the newest release, if only that has the job and it hasn't succeeded.
    unproved_release: int = 0


def choose_code(view: View, job: api.Service) -> JobCode:
    current = view.current_spec(job.id)
    # A failing update of another service has brought no code for the job, so it takes none back.
    releases = [
        one
        for one in view.releases_of(stack_of(current.annotations.labels))
        if one.updated_service in ("", job.name) or _is_good(one)
    ]
    # A user who updates only the job means that code, whatever the other services do.
    if not releases or releases[-1].updated_service == job.name:
        return JobCode(job.revision)
    newest = _entry_in(releases[-1], job)
    if _is_good(releases[-1]) and not newest.unproved_revision:
        return JobCode(job.revision)
    released = view.spec(job.id, newest.unproved_revision or newest.revision)
    # A change from Docker's own client belongs to no release.
    if released is None or not is_same_version(released, current):
        return JobCode(job.revision)
    good = next(filter(_is_good, reversed(releases)), api.Release())
    entry = _entry_in(good, job)
    kept = view.spec(job.id, entry.revision) if entry.revision != entry.unproved_revision else None
    if kept is not None and not is_scaled_to_zero(kept):
        is_same = runs_alike(kept, current)
        return JobCode(job.revision) if is_same else JobCode(entry.revision, good.number)
    if job.run.number:
        return JobCode(job.task_revision)
    return JobCode(job.revision, unproved_release=releases[-1].number)


def withhold_unproved(view: View, last: api.Release, release: api.Release) -> None:
    """Let the new release of one service name the code that the other scheduled jobs run.

    Its success says nothing about the code of a failed deployment. `last` is the release before it,
    with its final result.
    """
    has_just_proved = _is_good(last) and not last.updated_service
    if not release.updated_service or release.rollback_to or has_just_proved:
        return
    for entry in release.services:
        job = view.service(entry.service_id)
        if job is not None and is_scheduled(job) and job.name != release.updated_service:
            code = choose_code(view, job)
            if code.revision != job.revision or code.unproved_release:
                entry.revision, entry.unproved_revision = code.revision, job.revision


def _is_good(release: api.Release) -> bool:
    """Return True if the release has worked, or if a user has asked to go back to it."""
    has_succeeded = release.result.state == api.RELEASE_STATE_SUCCEEDED
    return has_succeeded or release.was_up or bool(release.rollback_to)


def _entry_in(release: api.Release, job: api.Service) -> api.ReleasedService:
    found = (one for one in release.services if one.service_id == job.id)
    return next(found, api.ReleasedService())
