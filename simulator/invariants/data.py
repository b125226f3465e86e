"""Checks that only a user gives data up, and that backups are what the managers say they are."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.containers import Containers, Volume
from simulator.world.repositories import Snapshot
from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.services.settings import AUTOSCALE_MAX, MULTI_WRITER
from swarm.model.units import NS_PER_HOUR

_KEPT = "only a command about data deletes data"
SHOWN = "a backup that we show is there"
# An anonymous volume stays for a week, but the leaders' clocks can differ by hours.
_KEPT_MIN_NS = (7 * 24 - 3) * NS_PER_HOUR


class DataInvariants:
    """Compares the volumes' records with the disks and the repositories."""

    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        # Maps a record's id to the number of snapshots that were uploaded before its last restore.
        self._restored_at_by_record: dict[str, int] = {}

    def check_transaction(self, changes: Sequence[StoreChange], *, is_requested: bool) -> None:
        transfers = [change.new for change in changes if isinstance(change.new, api.Transfer)]
        written = [change.new for change in changes if isinstance(change.new, api.VolumeRecord)]
        # A transfer, or a machine that joins again, hands the data to another record.
        handed = {name for transfer in transfers for name in transfer.volumes}
        for change in changes:
            match change.old, change.new:
                case api.VolumeRecord() as old, api.VolumeRecord() as new:
                    if old.abandoned != new.abandoned and not (is_requested or new.name in handed):
                        self._check_unused(old)
                    if new.HasField("expiry") and not old.HasField("expiry"):
                        self._check_expiry(new, change.at_ns)
                    if new.backup.last.id not in ("", old.backup.last.id):
                        self._check_backup(new)
                case api.VolumeRecord() as old, None if not is_requested:
                    if all(other.name != old.name for other in written):
                        self._check_unused(old)
                case api.Transfer() as old, api.Transfer(kind=api.TRANSFER_KIND_RESTORE) as new:
                    if new.ended_at_ns and not (old.ended_at_ns or new.error or new.kept_id):
                        self._check_restore(new)
                case _:
                    pass

    def _find_volume(self, name: str, node_id: str) -> Volume | None:
        return self._cluster.machine_of(node_id).containers.volumes.get(name)

    def _is_temporary(self, service_id: str) -> bool:
        """Return True for a container of `run --rm` that is gone."""
        first = self._mirror.revisions.get((service_id, 1), api.ServiceRevision())
        return first.spec.HasField("remove_after_ns") and service_id not in self._mirror.services

    def _check_unused(self, record: api.VolumeRecord) -> None:
        volume = self._find_volume(record.name, record.node_id)
        if volume is None or self._is_temporary(record.service_id):
            return
        writers = filter(None, map(self._mirror.task_by_id.get, volume.rows))
        if any(task.slot and task.running_at_ns for task in writers):
            raise Violation("only a user abandons data or takes it back", record.id)

    def _check_expiry(self, record: api.VolumeRecord, now_ns: int) -> None:
        is_early = record.expiry.at_ns < now_ns + _KEPT_MIN_NS
        is_owned = record.adopted or record.service_id in ("", *self._mirror.services)
        if is_owned or (is_early and not self._is_temporary(record.service_id)):
            raise Violation(_KEPT, f"{record.id} is about to expire")

    def on_discard(self, disk: Containers, volume: Volume) -> None:
        """Check a volume that a node deletes without a command. No run lasts for a week."""
        if volume.rows and not self._is_temporary(volume.description.service_id):
            raise Violation(_KEPT, f"{disk.name} deletes {volume.description.name}")

    def _find_snapshot(self, backup_id: str) -> Snapshot:
        for snapshot in self._cluster.repositories.history:
            if snapshot.backup.id == backup_id:
                return snapshot
        raise Violation(SHOWN, f"nobody has uploaded {backup_id}")

    def _check_backup(self, record: api.VolumeRecord) -> None:
        status, name, repositories = record.backup, record.name, self._cluster.repositories
        last = self._find_snapshot(status.last.id)
        listed = repositories.list_snapshots(status.target_name, status.repository)
        if last not in listed or name not in last.volume_by_name:
            raise Violation(SHOWN, f"{status.last.id} of {record.id}")
        newest = repositories.history.index(last)
        for number, earlier in enumerate(repositories.history[:newest]):
            old = earlier.volume_by_name.get(name)
            if old is None or earlier.backup.series != last.backup.series:
                continue
            is_replaced = number < self._restored_at_by_record.get(record.id, 0) <= newest
            # Tasks only add rows, so a later backup of the same data has all earlier rows.
            if is_replaced or not old.rows <= last.volume_by_name[name].rows:
                raise Violation(
                    "a backup expires only older backups of the same data",
                    f"{last.backup.id} of {record.id} continues {earlier.backup.id}",
                )

    def _check_restore(self, restore: api.Transfer) -> None:
        saved = self._find_snapshot(restore.backup.id).volume_by_name
        for name, source in zip(restore.volumes, restore.sources, strict=True):
            uploaded = len(self._cluster.repositories.history)
            self._restored_at_by_record[f"{name}@{restore.to_node_id}"] = uploaded
            found = self._find_volume(name, restore.to_node_id)
            if found is None or found.is_torn or found.rows != saved.get(name, saved[source]).rows:
                raise Violation(
                    "a restore gives the backup's data", f"{name} isn't as in {restore.backup.id}"
                )


def check_request(view: View, transaction: api.Transaction) -> None:
    """Check the specs of a request that the leader has accepted while its store was `view`."""
    for row in (change.create.service_revision for change in transaction.changes):
        if view.service(row.service_id) is not None:
            _check_visible(view, row)
            _check_writers(view.current_spec(row.service_id), row.spec)


def _check_writers(old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    if old.task.placement.max_replicas_per_node == new.task.placement.max_replicas_per_node == 1:
        return
    is_scaled = old.replicated.replicas == 1 < new.replicated.replicas
    if not is_scaled or MULTI_WRITER.value_in(new) or AUTOSCALE_MAX.label in old.annotations.labels:
        return
    for mount in filter(_is_written_volume, new.task.container.mounts):
        if mount in old.task.container.mounts and ".Task" not in mount.source:
            raise Violation("a volume has one writer", f"{new.annotations.name} on {mount.source}")


def _check_visible(view: View, row: api.ServiceRevision) -> None:
    """Check that the new spec doesn't replace a running replica's data with an empty volume."""
    old = view.current_spec(row.service_id)
    for task in view.tasks_of_service(row.service_id):
        after = {m.target: _name_volume(m, task) for m in row.spec.task.container.mounts}
        for mount in filter(_is_written_volume, old.task.container.mounts):
            name, new = _name_volume(mount, task), after.get(mount.target)
            if new in (name, "") or task.status.state != api.TASK_STATE_RUNNING:
                continue
            record = view.get(api.VolumeRecord, f"{name}@{task.node_id}") or api.VolumeRecord()
            staying = [(w.service_name, w.slot) for w in record.writers if not w.may_leave_after]
            known = [one.name for node in view.nodes() for one in node.description.volumes]
            known += [one.name for one in view.rows(api.VolumeRecord)]
            is_data = record.created and not record.abandoned
            if is_data and (task.service_name, task.slot) in staying and new not in known:
                raise Violation(
                    "a service sees its data, or the command refuses",
                    f"{task.service_name} gets {new} in place of {name}",
                )


def _is_written_volume(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_VOLUME and bool(mount.source) and not mount.read_only


def _name_volume(mount: api.Mount, task: api.Task) -> str:
    name = mount.source.replace("{{.Task.Slot}}", str(task.slot))
    return name.replace("{{.Node.ID}}", task.node_id)
