"""Refuse a transaction after which a service would no longer see its data (docs/design/data.md).

The check reads the finished transaction, so it covers every command and client. A service that has
written nothing costs one lookup.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from swarm import api
from swarm.manager.core.controlapi.data.data_references import full_name
from swarm.manager.core.datasets import departures, rows
from swarm.manager.core.datasets.mounts import volume_name
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View, revision_id
from swarm.manager.core.store.kinds import by_user
from swarm.manager.core.store.objects import replacement_of
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.services.containers import is_container
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.services.updates import is_withheld
from swarm.model.stacks.project_files import is_path_volume, map_sent_targets
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import (
    clean_path,
    describe_volume,
    has_scratch_volumes,
    is_anonymous_mount,
    is_folder,
    is_inside,
    is_local_volume,
    mounts_inside,
    short_volume_name,
    unnamed_volume,
)

# An error names this many volumes. The next attempt names more.
_SHOWN_MAX = 5


def check_transaction(view: View, transaction: api.Transaction) -> None:
    """Raise InvalidRequest if a service would no longer find its data at a path."""
    changes = (
        change
        for row in new_revisions(transaction)
        for change in _list_changes(view, row, row.spec.annotations.name)
    )
    if error := _describe_refusal(changes):
        raise FailedPrecondition(error)
    spec_by_id = {row.service_id: row.spec for row in new_revisions(transaction)}
    for service in (change.replace.service for change in transaction.changes):
        if service.stable_revision and service.id in spec_by_id:
            _check_added_replicas(view, service, spec_by_id[service.id])


def _check_added_replicas(view: View, service: api.Service, spec: api.ServiceSpec) -> None:
    """Refuse replicas that would fill a volume which a waiting update then takes from them."""
    count, stable = spec.replicated.replicas, view.spec(service.id, service.stable_revision)
    grows = count > view.current_spec(service.id).replicated.replicas
    if stable and grows and is_withheld(service, count):
        for user in departures.list_switched(view, service, stable, spec):
            raise FailedPrecondition(
                f"New replicas of {service.name} would start with the old mount at {user.target}, "
                "and lose sight of their data when the update continues. Change the number of "
                "replicas before or after this update."
            )


def judge_rename(view: View, old: api.Service, spec: api.ServiceSpec) -> str:
    """Return an error if a renamed service would lack the data of its unnamed volumes, or ""."""
    changes = _list_changes(view, api.ServiceRevision(service_id=old.id, spec=spec), old.name)
    return _describe_refusal(change for change in changes if change.volume.is_unnamed)


def warn_of_freed(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield a warning for each volume that a service gives up by adding `ro` to its path."""
    name = row.spec.annotations.name
    for change in _list_changes(view, row, name):
        if change.is_freed and not change.user.has_left:
            yield (
                f"{name} now has only your files at {change.user.target}. Whatever containers "
                f"wrote there stays in the volume {change.volume.name}, until you remove it."
            )


def new_revisions(transaction: api.Transaction) -> list[api.ServiceRevision]:
    created = (change.create for change in transaction.changes)
    return [one.service_revision for one in created if one.HasField("service_revision")]


def allow_leaving(view: View, request: api.LeaveVolumesRequest, who: str) -> api.Transaction:
    """Build a transaction after which a service's next change may hide these volumes from it."""
    service = view.service_by_name(request.service) or api.Service(name=request.service)
    names = {full_name(view, reference) for reference in request.names}
    found: set[str] = set()
    transaction = api.Transaction(who=who)
    for dataset in map(copy_with, rows.of_service(view, service)):
        for volume in dataset.volumes:
            for user in volume.users:
                if volume.name in names and user.service in (service.name, service.id):
                    user.may_leave_after = revision_id(service.id, service.task_revision)
                    found.add(volume.name)
        if dataset != view.get(api.Dataset, dataset.id):
            transaction.changes.append(replacement_of(dataset))
    if not found or not names <= found:
        raise InvalidRequest(
            f"No service {request.service} has data there. Check the names.", ErrorCode.NOT_FOUND
        )
    return transaction


def _describe_refusal(changes: Iterable[_Change]) -> str:
    """Return the first error and the other volumes' names, because an error is one short line."""
    errors = ((change.volume.name, error) for change in changes for error in change.list_errors())
    refused = list(islice(errors, _SHOWN_MAX))
    if not refused:
        return ""
    _, *others = dict.fromkeys(short_volume_name(name) for name, _ in refused)
    return refused[0][1] + (f" The same holds for {', '.join(others)}." if others else "")


def _list_changes(view: View, row: api.ServiceRevision, name: str) -> Iterator[_Change]:
    """Yield what the named service has written and not given up, if `row` may hide it."""
    key = row.service_id if is_container(row.spec) else name
    datasets = view.find(api.Dataset, by_user, key)
    # A stack's deployment may remove a service and create it again.
    service = (view.service(row.service_id) or view.service_by_name(name)) if datasets else None
    old = view.current_spec(service.id) if service else None
    consent = revision_id(service.id, service.task_revision) if service else ""
    for dataset in datasets:
        for volume in (one for one in dataset.volumes if one.created):
            for user in (one for one in volume.users if one.service == key and one.writes):
                is_given_up = user.may_leave_after or user.has_left
                if not (user.may_leave_after == consent if old else is_given_up):
                    yield _Change(view, dataset, volume, user, old, row)


@dataclass(frozen=True)
class _Change:
    """A volume or folder that one replica has written to, and the change of its service."""

    view: View
    dataset: api.Dataset
    volume: api.DatasetVolume
    user: api.VolumeUser
    # This is None if a removed service is created again.
    old: api.ServiceSpec | None
    new: api.ServiceRevision

    @property
    def _old_mounts(self) -> Sequence[api.Mount]:
        return self.old.task.container.mounts if self.old else ()

    @property
    def _new_mounts(self) -> Sequence[api.Mount]:
        return self.new.spec.task.container.mounts

    @property
    def _service_name(self) -> str:
        return self.old.annotations.name if self.old else self.user.service

    @property
    def _is_own_unnamed(self) -> bool:
        is_named = any(self._name_of(one) == self.volume.name for one in self._old_mounts)
        own_name = unnamed_volume(self.user.service, self.user.slot, self.user.target)
        is_own = self.user.is_container or self.volume.name == own_name
        return self.volume.is_unnamed and is_own and not is_named

    @property
    def is_freed(self) -> bool:
        """True if an added `ro` declares that nothing is written to the volume's path."""
        is_sent = self.user.target in map_sent_targets(self.new.spec)
        return is_sent and is_path_volume(self.volume.labels)

    def list_errors(self) -> Iterator[str]:
        for path in () if self.is_freed else self._find_paths():
            if self._stays_at(path):
                source = f"{self.dataset.hostname}:FOLDER"
                inner = self._find_new_inside(path)
                yield from (self._refuse(one.target, self._name_of(one), source) for one in inner)
                continue
            mount = _mount_over(self._new_mounts, path)
            name = self._name_of(mount) if mount and _is_at(mount, path) else ""
            # Outside a stack, a new service without the mount may only reuse a name.
            is_same_service = self.old or mount or stack_of(self.new.spec.annotations.labels)
            if is_same_service and not (self.user.is_copied and self._has_data(mount)):
                is_free = mount and is_local_volume(mount) and not rows.with_volume(self.view, name)
                yield self._refuse(path, name if is_free else "")

    def _find_paths(self) -> list[str]:
        """Return the paths at which the replica has seen the data until now."""
        if self.old is None:
            return [self.user.target]
        if self._is_own_unnamed:
            over = _mount_over(self._old_mounts, self.user.target)
            is_covered = over and _is_at(over, self.user.target) and not is_anonymous_mount(over)
            return [] if is_covered else [self.user.target]
        mounts = (one for one in self._old_mounts if self._name_of(one) == self.volume.name)
        is_shared = self.volume.name in SHARED_VOLUMES.value_in(self.old)
        return [] if is_shared else [clean_path(one.target) for one in mounts]

    def _stays_at(self, path: str) -> bool:
        before, after = _mount_over(self._old_mounts, path), _mount_over(self._new_mounts, path)
        name = self.volume.name
        if after and self._name_of(after) == name and not (before and before.source):
            old, new = map(posixpath.normpath, (self.user.subpath, after.volume_subpath))
            return _is_at(after, path) and old == new
        if before and self._name_of(before) == name:
            return after is not None and self._locate(after, path) == self._locate(before, path)
        is_renamed = self._service_name != self.new.spec.annotations.name
        is_lost = has_scratch_volumes(self.new.spec) or (is_renamed and not self.user.is_container)
        if is_lost or not self._is_own_unnamed:
            return is_folder(name) and name in SHARED_VOLUMES.value_in(self.new.spec)
        if after and _is_at(after, path):
            return is_anonymous_mount(after)
        # Only agents know what the image declares. So the unnamed volume counts as lost if its own
        # mount is dropped, or if a new volume above its path is meant to replace it.
        return not ((before and _is_at(before, path)) or (after and self._is_new_volume(after)))

    def _find_new_inside(self, path: str) -> Iterator[api.Mount]:
        """Yield the new volumes that would cover a part of the data."""
        inner = mounts_inside(self._new_mounts, path)
        if not self.old and len(inner) <= self.user.inner_mount_count:
            return  # A user may have removed an inner volume, such as a cache, with the service.
        for mount in inner:
            before = _mount_over(self._old_mounts, clean_path(mount.target))
            if before is None or is_inside(path, clean_path(before.target)):
                yield from filter(self._is_new_volume, [mount])

    def _is_new_volume(self, mount: api.Mount) -> bool:
        is_new = is_local_volume(mount) and mount not in self._old_mounts
        return is_new and not (mount.read_only or self._has_data(mount))

    def _has_data(self, mount: api.Mount | None) -> bool:
        """Return True if the volume has files, and the replica hasn't had it at another path."""
        name = self._name_of(mount) if mount else ""
        if name in ("", self.volume.name, *map(self._name_of, self._old_mounts)):
            return False
        volumes = (rows.find_volume(row, name) for row in rows.with_volume(self.view, name))
        return any(volume is not None and volume.created for volume in volumes)

    def _name_of(self, mount: api.Mount) -> str:
        """Return the name that a mount's volume or folder has for this replica, or ""."""
        service_id, slot = self.new.service_id, self.user.slot
        task = api.Task(service_id=service_id, service_name=self._service_name, slot=slot)
        name = volume_name(task, self.new.spec, mount.source)
        return posixpath.normpath(name) if name else ""

    def _locate(self, mount: api.Mount, path: str) -> str:
        """Return VOLUME/SUBPATH for the files that the mount shows at the path."""
        rest = path.removeprefix(clean_path(mount.target))
        return posixpath.normpath(f"{self._name_of(mount)}/{mount.volume_subpath}/{rest}")

    def _refuse(self, path: str, new_name: str, source: str = "") -> str:
        name, service = short_volume_name(self.volume.name), self._service_name
        abandon = f"`swarmctl volume abandon --service {service} {quote_word(name)}`"
        if path in map_sent_targets(self.new.spec):
            return (
                f"At {path}, service {service} would get your project's files instead of the "
                f"{describe_volume(name)}. If it needs nothing that was written there, run "
                f"{abandon}, and try again. That deletes nothing."
            )
        source = source or (f"{self.dataset.hostname}:{name}" if is_folder(name) else name)
        copy = f"`swarmctl volume create --from {quote_word(source)} {new_name or 'NAME'}`"
        if new_name:
            remedy = f"To stop it and take the data along, run {copy} first."
        elif self.volume.is_unnamed:
            remedy = f"To stop it and take the data along, run {copy} and mount NAME there."
        else:
            remedy = "Keep that mount (instead of a rollback, add it to the older file and deploy)."
        return (
            f"At {path}, service {service} has the {describe_volume(name)}, and would no longer "
            f"find its data. {remedy} To start without this data, run {abandon} first."
        )


def _mount_over(mounts: Iterable[api.Mount], path: str) -> api.Mount | None:
    """Return the innermost mount that contains the path."""
    above = (mount for mount in mounts if is_inside(path, clean_path(mount.target)))
    return max(above, key=lambda mount: len(clean_path(mount.target)), default=None)


def _is_at(mount: api.Mount, path: str) -> bool:
    return clean_path(mount.target) == path
