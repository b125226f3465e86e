"""Record and list the releases of a stack."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping

from swarm import api
from swarm.manager.core.controlapi.release_result import (
    result_of,
    runs_alike,
    specs_of,
    without_restarts,
)
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import redacted
from swarm.manager.core.store.objects import deletion_of, replacement_of, wrap
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, stack_of

# Each release keeps its images on the nodes' disks. Helm keeps the same number.
KEPT_RELEASES = 10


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
    logins = {row.name: row.registry_auth for row in services if row.registry_auth}
    return api.Release(
        id=f"{stack}.{number}",
        stack=stack,
        number=number,
        who=who,
        services=entries,
        rollback_to=rollback_to,
        registry_auths=logins,
    )


def is_news(before: View, after: View, release: api.Release, names: Collection[str]) -> bool:
    """Return True if the release changes one of the named services, and so has to be recorded.

    A service also counts as changed if it was already as deployed, but no release says so.
    """
    earlier = before.releases_of(release.stack)
    recorded = specs_of(before, earlier[-1]) if earlier else {}
    deployed = specs_of(after, release)
    was_good = newest_succeeded(earlier[-1:]) is not None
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
    changes = [api.Change(create=wrap(release))]
    earlier = before.releases_of(release.stack)
    if not earlier:
        return changes
    last = _with_final_result(before, earlier[-1], now_ns)
    changes.append(replacement_of(last))
    # However many bad releases follow, there must be a way back to the last good one.
    good = newest_succeeded([*earlier[:-1], last])
    expired = [old for old in earlier[: 1 - KEPT_RELEASES] if old != good]
    return changes + [deletion_of(api.TABLE_RELEASE, old.id) for old in expired]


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
        transaction.changes.append(replacement_of(_with_final_result(view, release, now_ns)))


def _with_final_result(view: View, release: api.Release, now_ns: int) -> api.Release:
    final = copy_with(release)
    final.result.CopyFrom(result_of(view, release, now_ns))
    final.result.state = final.result.state or api.RELEASE_STATE_UNFINISHED
    return final


def newest_succeeded(replaced: Iterable[api.Release]) -> api.Release | None:
    succeeded = (row for row in replaced if row.result.state == api.RELEASE_STATE_SUCCEEDED)
    return max(succeeded, key=lambda row: row.number, default=None)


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
    for release in require_releases(view, stack):
        specs = specs_by_number[release.number] = specs_of(view, release)
        previous = specs_by_number.get(release.number - 1)
        shown = api.ReleaseView(release=redacted(release))
        shown.release.result.CopyFrom(result_of(view, release, now_ns))
        shown.changes.extend(_changes_between(previous, specs) if previous is not None else ())
        yield shown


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


def is_same_spec(one: api.ServiceSpec | None, other: api.ServiceSpec | None) -> bool:
    """Return True if both specs are None, or equal except for forced restarts."""
    if one is None or other is None:
        return one is other
    return one is other or without_restarts(one) == without_restarts(other)


def is_one_off(spec: api.ServiceSpec | None) -> bool:
    """Return True for a container of `compose run`, which belongs to no release."""
    return spec is not None and ONE_OFF_OF_LABEL in spec.annotations.labels
