"""Record and list the releases of a stack."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.allocator.revision import runs_alike, without_restarts
from swarm.manager.core.controlapi.stacks.release_result import (
    result_of,
    specs_of,
)
from swarm.manager.core.controlapi.stacks.serving import list_unreleased_services, serving_releases
from swarm.manager.core.datasets.snapshots import can_return_to
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of
from swarm.manager.core.orchestrator.jobs.job_code import choose_code, withhold_unproved
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import deletion_of, replacement_of, wrap
from swarm.model.messages import copy_with
from swarm.model.services.health import Phase, judge_service
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import has_failed
from swarm.model.services.updates import has_canary
from swarm.model.snapshots import KEPT_RELEASES
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, stack_of
from swarm.model.text import blank_unprintable

# Git names a commit by SHA-1 or by SHA-256.
_COMMIT_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_NO_SPEC = api.ServiceSpec()
_ENDED_BY_ITSELF = (api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED)
_ALL_UP = (Phase.UPDATING, Phase.STOPPING, Phase.ON_TRIAL, Phase.CONVERGED)


def new_release(
    after: View, stack: str, services: Collection[api.Service], who: str, rollback_to: int
) -> api.Release:
    """Return the stack's next release. `after` is the state in which `services` are deployed."""
    number = max((release.number for release in after.releases_of(stack)), default=0) + 1
    entries = [
        api.ReleasedService(name=row.name, service_id=row.id, revision=row.revision)
        for row in sorted(services, key=lambda row: row.name)
        if not is_one_off(after.spec(row.id, row.revision))
    ]
    return api.Release(
        id=f"{stack}.{number}",
        stack=stack,
        number=number,
        who=who,
        services=entries,
        rollback_to=rollback_to,
    )


def checked_commit(commit: api.GitCommit) -> api.GitCommit:
    """Return a client's commit as it is safe to print. Raise InvalidRequest if its id is wrong."""
    if not _COMMIT_ID.fullmatch(commit.id):
        raise InvalidRequest("The release's commit isn't a full hash of Git. Leave it out.")
    return copy_with(commit, subject=blank_unprintable(commit.subject))


def is_news(before: View, after: View, release: api.Release, names: Collection[str]) -> bool:
    """Return True if the release changes one of the named services, and so has to be recorded.

    A service also counts as changed if it was already as deployed, but no release says so.
    """
    earlier = before.releases_of(release.stack)
    recorded = specs_of(before, earlier[-1]) if earlier else {}
    deployed = specs_of(after, release)
    was_good = any(map(_has_succeeded, earlier[-1:]))
    entries = (entry for last in earlier[-1:] for entry in last.services)
    if any(entry.unproved_revision and entry.name in names for entry in entries):
        return True
    for name in names:
        row = before.service_by_name(name)
        old = before.spec(row.id, row.revision) if row is not None else None
        if not is_same_spec(recorded.get(name), deployed.get(name)):
            return True
        # `compose up` after `compose stop` only starts a good release again.
        is_start = was_good and old is not None and is_scaled_to_zero(old)
        if not (is_one_off(old) or is_start or is_same_spec(old, deployed.get(name))):
            return True
    return False


def record(before: View, release: api.Release, now_ns: int) -> list[api.Change]:
    """Return the changes that add a release, store the last one's result and delete old ones."""
    earlier = before.releases_of(release.stack)
    if not earlier:
        return [api.Change(create=wrap(release))]
    last = with_final_result(before, earlier[-1], now_ns)
    is_cut_short = last.result.state == api.RELEASE_STATE_UNFINISHED
    if last.rollback_to and is_cut_short and not earlier[-1].HasField("result"):
        # An edit of an earlier release follows its rollback before any task can be ready.
        last.result.reason = f"release {release.number} has replaced it"
    withhold_unproved(before, last, release)
    release.advice.extend(last.advice)
    last.ClearField("advice")
    changes = [api.Change(create=wrap(release)), replacement_of(last)]
    # However many bad releases follow, there must be a way back to the last good one.
    good = next(filter(_has_succeeded, _walk_back([*earlier[:-1], last, release])), None)
    expired = [old for old in earlier[: 1 - KEPT_RELEASES] if old != good]
    return changes + [deletion_of(api.TABLE_RELEASE, old.id) for old in expired]


def record_advice(view: View, request: api.RecordAdviceRequest, who: str) -> api.Transaction:
    """Replace the newest release's advice. Raise InvalidRequest if the stack has no release."""
    newest = copy_with(require_releases(view, request.name)[-1])
    newest.ClearField("advice")
    for one in request.advice:
        newest.advice.add(place=blank_unprintable(one.place), text=blank_unprintable(one.text))
    return api.Transaction(who=who, changes=[replacement_of(newest)])


def preserve_results(view: View, transaction: api.Transaction, now_ns: int) -> None:
    """Store a release's result in a user's transaction that ends the release's tasks.

    After `service update`, `service rm` or a stop, the tasks no longer show how the release went.
    """
    replaced: dict[str, api.Release] = {}
    for change in transaction.changes:
        if change.create.HasField("release") or change.delete.table == api.TABLE_RELEASE:
            return
        new = change.create.service_revision
        is_removal = change.delete.table == api.TABLE_SERVICE
        row = view.service(change.delete.id if is_removal else new.service_id)
        old = view.spec(row.id, row.revision) if row is not None else None
        if old is None or is_one_off(old):
            continue
        for release in view.releases_of(stack_of(old.annotations.labels))[-1:]:
            if not release.HasField("result") and (is_removal or not runs_alike(old, new.spec)):
                replaced[release.id] = release
    for release in replaced.values():
        transaction.changes.append(replacement_of(with_final_result(view, release, now_ns)))


def with_final_result(view: View, release: api.Release, now_ns: int) -> api.Release:
    """Return a copy of a release that is being replaced, with the result that it has now."""
    final = copy_with(release)
    final.result.CopyFrom(result_of(view, release, now_ns))
    if final.result.state == api.RELEASE_STATE_IN_PROGRESS:
        final.result.state = api.RELEASE_STATE_UNFINISHED
        rows = filter(None, (view.service(entry.service_id) for entry in release.services))
        final.was_up = all(_is_up(view, row, now_ns) for row in rows)
    return final


def _is_up(view: View, service: api.Service, now_ns: int) -> bool:
    health = judge_service(criteria_of(view, service, now_ns), view.tasks_of_service(service.id))
    return health.phase in _ALL_UP and not (has_canary(service) or service.HasField("site_failure"))


def _has_succeeded(release: api.Release) -> bool:
    return release.result.state == api.RELEASE_STATE_SUCCEEDED


def rollback_target(view: View, stack: str) -> api.Release | None:
    """Return the release that a rollback restores by default, which is the last good one."""
    kept = view.releases_of(stack)
    restored = {release.rollback_to for release in kept}
    for release in _walk_back(kept):
        # A release whose trial was cut short gets one more, and that rollback's result counts.
        is_untried = release.was_up and release.number not in restored
        if _has_succeeded(release) or (is_untried and _has_not_crashed(view, release)):
            return release
    return None


def _walk_back(kept: Sequence[api.Release]) -> Iterator[api.Release]:
    """Yield the releases before the newest, except those that a rollback has jumped over."""
    number_max = kept[-1].number if kept else 0
    for release in reversed(kept):
        if release.number <= number_max:
            number_max = release.rollback_to or release.number
            if release is not kept[-1]:
                yield release


def _has_not_crashed(view: View, release: api.Release) -> bool:
    """Return True if none of the release's tasks has failed, also after the release's end."""
    if not all(view.service(entry.service_id) for entry in release.services):
        return False  # A removed service's failures are forgotten.
    specs = specs_of(view, release)
    return not any(
        task.meta.updated_at_ns > release.meta.created_at_ns
        and runs_alike(specs[entry.name], view.spec(task.service_id, task.revision) or _NO_SPEC)
        for entry in release.services
        for task in filter(has_failed, view.tasks_of_service(entry.service_id))
    )


def may_have_changed_data(view: View, good: api.Release) -> bool:
    """Return True if a later release has started a task with a spec that `good` doesn't have."""
    later = (one for one in view.releases_of(good.stack) if one.number > good.number)
    if (first := next(later, None)) is None:
        return False
    specs = specs_of(view, good)
    return any(
        not runs_alike(specs.get(row.name, _NO_SPEC), view.spec(row.id, task.revision) or _NO_SPEC)
        for row in view.services_of_stack(good.stack)
        for task in view.tasks_of_service(row.id)
        if task.meta.created_at_ns >= first.meta.created_at_ns
        # A quick migration may end before its node has reported that it runs.
        if task.running_at_ns or task.status.state in _ENDED_BY_ITSELF
    )


def check_job_is_decided(view: View, service_id: str, now_ns: int) -> None:
    """Raise InvalidRequest if a release under way may still give a scheduled job other code.

    A script that runs the job after `stack deploy --detach` must not get the old code unawares.
    """
    job = view.service(service_id)
    if job is None or not (is_scheduled(job) and choose_code(view, job).kept_release):
        return
    newest = view.releases_of(stack_of(view.current_spec(service_id).annotations.labels))[-1]
    has_failed_now = result_of(view, newest, now_ns).state == api.RELEASE_STATE_FAILED
    if not (has_failed_now or newest.HasField("result")):
        raise FailedPrecondition(
            f"Release {newest.number} changes the job {job.name}, and hasn't succeeded yet. See "
            f"`swarmctl explain stack {newest.stack}`, and run the job afterwards."
        )


def require_releases(view: View, stack: str) -> list[api.Release]:
    """Return the stack's releases, oldest first. Raise InvalidRequest if it has none."""
    releases = view.releases_of(stack)
    if not releases:
        raise InvalidRequest(
            f"Stack {stack} has no releases. `swarmctl stack deploy` and `swarmctl compose up` "
            "record them, but Docker's own client doesn't.",
            ErrorCode.NOT_FOUND,
        )
    return releases


def history(view: View, stack: str, now_ns: int) -> Iterator[api.ReleaseView]:
    """Yield the stack's releases with their results and changes, oldest first."""
    specs_by_number: dict[int, dict[str, api.ServiceSpec]] = {0: {}}
    serving = serving_releases(view, stack, now_ns)
    for release in require_releases(view, stack):
        specs = specs_by_number[release.number] = specs_of(view, release)
        previous = specs_by_number.get(release.number - 1)
        shown = _view_of(view, release, serving, now_ns)
        shown.has_snapshot = can_return_to(view, release)
        shown.changes.extend(_changes_between(previous, specs) if previous is not None else ())
        yield shown


def summarize(view: View, stack: str, now_ns: int) -> Iterator[api.ReleaseView]:
    """Yield the stack's serving releases and its newest one, oldest first, without services."""
    kept, serving = view.releases_of(stack), serving_releases(view, stack, now_ns)
    for release in kept:
        if release in serving or release is kept[-1]:
            shown = _view_of(view, release, serving, now_ns)
            shown.release.ClearField("services")
            yield shown


def _view_of(
    view: View, release: api.Release, serving: Collection[api.Release], now_ns: int
) -> api.ReleaseView:
    shown = api.ReleaseView(release=release, is_serving=release in serving)
    shown.serves_partly = shown.is_serving and len(serving) > 1
    shown.release.result.CopyFrom(result_of(view, release, now_ns))
    if shown.is_serving or release.number == view.releases_of(release.stack)[-1].number:
        shown.unreleased_services.extend(list_unreleased_services(view, release.stack))
    return shown


def _changes_between(
    old: Mapping[str, api.ServiceSpec], new: Mapping[str, api.ServiceSpec]
) -> Iterator[api.StackChange]:
    for name in sorted({*old, *new}):
        before, after = old.get(name), new.get(name)
        if is_same_spec(before, after):
            continue
        change = api.StackChange(table=api.TABLE_SERVICE, name=name, before=before, after=after)
        if before is None:
            change.action = api.STACK_ACTION_CREATED
        else:
            change.action = api.STACK_ACTION_REMOVED if after is None else api.STACK_ACTION_UPDATED
        yield change


def has_specs(
    view: View, release: api.Release, spec_by_name: Mapping[str, api.ServiceSpec | None]
) -> bool:
    """Return True if the release has exactly these services. One-off containers don't count."""
    released = specs_of(view, release)
    lasting = {name: spec for name, spec in spec_by_name.items() if not is_one_off(spec)}
    return all(is_same_spec(lasting.get(name), released.get(name)) for name in lasting | released)


def is_same_spec(one: api.ServiceSpec | None, other: api.ServiceSpec | None) -> bool:
    """Return True if both specs are None, or equal except for forced restarts."""
    if one is None or other is None:
        return one is other
    return one is other or without_restarts(one) == without_restarts(other)


def is_one_off(spec: api.ServiceSpec | None) -> bool:
    """Return True for a container of `compose run`, which belongs to no release."""
    return spec is not None and ONE_OFF_OF_LABEL in spec.annotations.labels
