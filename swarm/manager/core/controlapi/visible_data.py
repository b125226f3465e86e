"""Refuse a transaction after which a service would no longer see its data (docs/design/data.md).

The check reads the finished transaction, so it covers every command and client. A service that has
written nothing costs one lookup.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import NamedTuple

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View, revision_id
from swarm.manager.core.store.kinds import by_writing_service
from swarm.manager.core.volumes import anonymous, departures, records
from swarm.manager.core.volumes.anonymous import alias_of, describe_data
from swarm.model.services.updates import is_withheld
from swarm.model.stacks.stacks import stack_of
from swarm.model.units import NS_PER_SECOND
from swarm.model.volumes import (
    belongs_at,
    clean_path,
    is_anonymous_mount,
    is_folder,
    is_inside,
    is_local_volume,
    mounts_inside,
)

# An error names this many volumes. The next attempt names more.
_SHOWN_MAX = 5


class HiddenData(NamedTuple):
    text: str
    alias: str = ""
    # If False, the replica gets other data, and the user only has to know that.
    is_refused: bool = True


def check_transaction(view: View, transaction: api.Transaction) -> None:
    """Raise InvalidRequest if a service would find no data, or older data, at a path."""
    if error := _describe_refusal(find_hidden_data(view, transaction)):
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
        for path, _ in departures.list_switches(view, stable, spec):
            raise FailedPrecondition(
                f"New replicas of {service.name} would start with the old mount at {path}, and "
                "lose sight of their data when the update continues. Change the number of "
                "replicas before or after this update."
            )


def judge_rename(view: View, old: api.Service, spec: api.ServiceSpec) -> str:
    """Return an error if a renamed service would lack the data of its anonymous volumes, or ""."""
    found = _find_data(view, api.ServiceRevision(service_id=old.id, spec=spec), old.name)
    unnamed = (data for data in found if data.record.service_id)
    return _describe_refusal(one for data in unnamed for one in data.judge_change())


def _describe_refusal(found: Iterable[HiddenData]) -> str:
    """Return the first error and the other volumes' names, because an error is one short line."""
    refused = list(islice((one for one in found if one.is_refused), _SHOWN_MAX))
    if not refused:
        return ""
    _, *others = dict.fromkeys(one.alias for one in refused)
    return refused[0].text + (f" The same holds for {', '.join(others)}." if others else "")


def find_hidden_data(view: View, transaction: api.Transaction) -> Iterator[HiddenData]:
    """Yield each path at which a replica would no longer see the data that it has written."""
    for row in new_revisions(transaction):
        for data in _find_data(view, row, row.spec.annotations.name):
            yield from data.judge_change()


def new_revisions(transaction: api.Transaction) -> list[api.ServiceRevision]:
    created = (change.create for change in transaction.changes)
    return [one.service_revision for one in created if one.HasField("service_revision")]


def consent_of(view: View, service_name: str) -> str:
    """Return the value of `may_leave_after` that allows the service's next change."""
    service = view.service_by_name(service_name) or api.Service()
    return revision_id(service.id, service.task_revision)


def _find_data(view: View, row: api.ServiceRevision, name: str) -> Iterator[_Data]:
    """Yield what the named service has written and not given up, if `row` may hide it."""
    written = view.find(api.VolumeRecord, by_writing_service, name)
    service = view.service_by_name(name) if written else None
    old = view.current_spec(service.id) if service else None
    if not written or not (old or anonymous.can_inherit(row.spec)):
        return
    has_same_mounts = old and old.task.container.mounts == row.spec.task.container.mounts
    if has_same_mounts and name == row.spec.annotations.name:
        return
    shared, consent = records.shared_sources(view, row.service_id), consent_of(view, name)
    for record in written:
        for writer in record.writers if _has_files(view, record) else ():
            is_given_up = writer.may_leave_after or writer.has_left
            may_leave = writer.may_leave_after == consent if old else is_given_up
            if writer.service_name == name and not may_leave and record.name not in shared:
                yield _Data(view, record, writer, old, row)


def _has_files(view: View, record: api.VolumeRecord) -> bool:
    """Return True if a task may have written to the volume, or a user has filled it."""
    node = view.node(record.node_id) or api.Node()
    exists = record.created or is_folder(record.name) or records.is_reported(node, record.name)
    return exists and bool(record.writers or record.adopted) and not record.abandoned


@dataclass(frozen=True)
class _Data:
    """A volume or folder that one replica has written to, and the change of its service."""

    view: View
    record: api.VolumeRecord
    writer: api.VolumeWriter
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
    def _is_renamed(self) -> bool:
        return self.writer.service_name != self.new.spec.annotations.name

    def judge_change(self) -> Iterator[HiddenData]:
        for path in self._find_paths():
            if not self._stays_at(path):
                yield from self._judge_successor(path)
            else:
                yield from map(self._refuse_part, self._find_new_inside(path))

    def _find_paths(self) -> list[str]:
        """Return the paths at which the replica has seen the data until now."""
        record = self.record
        named = [one.target for one in self._old_mounts if self._name_of(one) == record.name]
        if named or not record.service_id:
            return [*map(clean_path, named if self.old else filter(None, [self.writer.target]))]
        if not self._is_own(record) or (self.old and anonymous.is_covered(record, self.old)):
            return []
        # A record has no path if that was invalid, but a path can be tried.
        paths = {clean_path(one.target) for one in (*self._old_mounts, *self._new_mounts)}
        found = [path for path in paths if belongs_at(record, record.slot, path)]
        return [record.target] if record.target else found

    def _is_own(self, record: api.VolumeRecord) -> bool:
        is_creator = record.service_id == self.new.service_id
        return is_creator or anonymous.inherits(self.view, self.old or self.new.spec, record)

    def _stays_at(self, path: str) -> bool:
        before, after = _mount_over(self._old_mounts, path), _mount_over(self._new_mounts, path)
        if after and self._name_of(after) == self.record.name and not (before and before.source):
            old, new = map(posixpath.normpath, (self.writer.subpath, after.volume_subpath))
            return _is_at(after, path) and old == new
        if before and self._name_of(before) == self.record.name:
            return after is not None and self._locate(after, path) == self._locate(before, path)
        if not self.record.service_id or self._is_renamed:
            return False
        if after and _is_at(after, path):
            return is_anonymous_mount(after)
        # Only agents know what the image declares. So the anonymous volume counts as lost if its
        # own mount is dropped, or if a new volume above its path is meant to replace it.
        return not ((before and _is_at(before, path)) or (after and self._is_new_volume(after)))

    def _judge_successor(self, path: str) -> Iterator[HiddenData]:
        mount = _mount_over(self._new_mounts, path)
        if mount and _is_at(mount, path) and not is_anonymous_mount(mount):
            name = self._name_of(mount)
        else:
            name = self._find_anonymous(path)
        # Outside a stack, a new service without the mount may only reuse a name.
        is_same_service = self.old or mount or stack_of(self.new.spec.annotations.labels)
        if self._is_outdated(name):
            found = f"older data, because the {describe_data(self.view, name)} lacks later writes"
            yield self._refuse(path, found, "")
        elif not self._has_data(name) and is_same_service:
            is_free = mount and is_local_volume(mount) and not any(self._find_copies(name))
            yield self._refuse(path, "none of its data", name if is_free else "")
        elif not any(map(self._is_exact_copy, self._find_related(name))):
            yield HiddenData(
                f"Service {self.writer.service_name} no longer has the "
                f"{describe_data(self.view, self.record.name)} at {path}. Its data is kept.",
                is_refused=False,
            )

    def _find_anonymous(self, path: str) -> str:
        """Return the name of the anonymous volume that the replica has had at the path before."""
        task = self._stand_in
        rows = (
            () if self._is_renamed else anonymous.find_in_slot(self.view, task.service_name, task)
        )
        own = (row for row in rows if self._is_own(row) and row.name != self.record.name)
        return next((row.name for row in own if belongs_at(row, row.slot, path)), "")

    def _find_new_inside(self, path: str) -> Iterator[api.Mount]:
        """Yield the new volumes that would cover a part of the data."""
        inner = mounts_inside(self._new_mounts, path)
        if not self.old and len(inner) <= self.writer.inner_mount_count:
            return  # A user may have removed an inner volume, such as a cache, with the service.
        for mount in inner:
            before = _mount_over(self._old_mounts, clean_path(mount.target))
            if before is None or is_inside(path, clean_path(before.target)):
                yield from filter(self._is_new_volume, [mount])

    def _is_new_volume(self, mount: api.Mount) -> bool:
        is_new = is_local_volume(mount) and mount not in self._old_mounts
        return is_new and not (mount.read_only or self._has_data(self._name_of(mount)))

    def _has_data(self, name: str) -> bool:
        """Return True if the volume has data, and the replica hasn't had it at another path."""
        if name in ("", self.record.name, *map(self._name_of, self._old_mounts)):
            return False
        return any(self._find_copies(name)) or any(
            self.writer.slot or node.id == self.record.node_id
            for node in records.find_unrecorded(self.view, name)
        )

    def _find_copies(self, name: str) -> Iterator[api.VolumeRecord]:
        """Yield the records with data that the replica could start on."""
        own = records.get_record(self.view, name, self.record.node_id)
        rows = records.records_named(self.view, name) if self.writer.slot else filter(None, [own])
        return (row for row in rows if _has_files(self.view, row))

    def _find_related(self, name: str) -> Iterator[api.VolumeRecord]:
        rows = self._find_copies(name) if self.record.lineage else ()
        return (row for row in rows if row.lineage == self.record.lineage)

    def _is_exact_copy(self, other: api.VolumeRecord) -> bool:
        # The incarnation is the time of the latest recovery, which may have forgotten some writes.
        recovered_at_ns = self.view.incarnation * NS_PER_SECOND
        return other.written_at_ns == self.record.written_at_ns >= recovered_at_ns

    def _is_outdated(self, name: str) -> bool:
        related = self._find_related(name)
        return any(row.written_at_ns < self.record.written_at_ns for row in related)

    @cached_property
    def _stand_in(self) -> api.Task:
        service = self.view.service(self.new.service_id) or api.Service()
        return api.Task(
            service_id=self.new.service_id,
            service_name=self.writer.service_name,
            slot=self.writer.slot,
            node_id=self.record.node_id,
            revision=service.revision,
        )

    def _name_of(self, mount: api.Mount) -> str:
        """Return the name that a mount's volume or folder has for this replica, or ""."""
        node = records.node_of(self.view, self.record)
        name = records.volume_name(self.view, self._stand_in, mount.source, node)
        return posixpath.normpath(name) if name else ""

    def _locate(self, mount: api.Mount, path: str) -> str:
        """Return VOLUME/SUBPATH for the files that the mount shows at the path."""
        rest = path.removeprefix(clean_path(mount.target))
        return posixpath.normpath(f"{self._name_of(mount)}/{mount.volume_subpath}/{rest}")

    def _refuse_part(self, mount: api.Mount) -> HiddenData:
        source = f"{self.record.hostname}:FOLDER"
        return self._refuse(mount.target, "none of its data", self._name_of(mount), source)

    def _refuse(self, path: str, found: str, new_name: str, source: str = "") -> HiddenData:
        view, name, service = self.view, self.record.name, self.writer.service_name
        alias = alias_of(view, name)
        source = source or (f"{self.record.hostname}:{name}" if is_folder(name) else alias)
        copy = f"`swarmctl volume create --from {source} {new_name or 'NAME'}`"
        if new_name:
            remedy = f"To stop it and take the data along, run {copy} first."
        elif self.record.service_id:
            remedy = f"To stop it and take the data along, run {copy} and mount NAME there."
        else:
            remedy = "Keep that mount (instead of a rollback, add it to the older file and deploy)."
        return HiddenData(
            f"At {path}, service {service} has the {describe_data(view, name)}, and would find "
            f"{found}. {remedy} To start without this data, run "
            f"`swarmctl volume abandon --service {service} {alias}` first.",
            alias,
        )


def _mount_over(mounts: Iterable[api.Mount], path: str) -> api.Mount | None:
    """Return the innermost mount that contains the path."""
    above = (mount for mount in mounts if is_inside(path, clean_path(mount.target)))
    return max(above, key=lambda mount: len(clean_path(mount.target)), default=None)


def _is_at(mount: api.Mount, path: str) -> bool:
    return clean_path(mount.target) == path
