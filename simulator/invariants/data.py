"""Checks that backups are what the managers say they are, and that no request hides data."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.volumes import REPLACING_KINDS
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.services.settings import AUTOSCALE_MAX, MULTI_WRITER

SHOWN = "a backup that we show is there"


class BackupInvariants:
    """Compares the datasets' latest backups with the repositories."""

    def __init__(self, cluster: Cluster) -> None:
        self._repositories = cluster.repositories
        # The ids of the backups whose data a user has replaced since.
        self._replaced_ids: set[str] = set()

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            match change.old, change.new:
                case api.Transfer(ended_at_ns=0), api.Transfer(error="") as new if new.ended_at_ns:
                    if new.kind == api.TRANSFER_KIND_BACKUP:
                        self._check_backup(new)
                    elif new.kind in REPLACING_KINDS:
                        made = (one.backup for one in self._repositories.history)
                        self._replaced_ids |= {b.id for b in made if b.dataset_id == new.dataset_id}
                case _:
                    pass

    def _check_backup(self, transfer: api.Transfer) -> None:
        backup, history = transfer.backup, self._repositories.history
        last = next(
            (one for one in self._repositories.list_all() if one.backup.id == backup.id), None
        )
        created = {volume.name for volume in transfer.volumes if volume.created}
        if last is None or not created <= last.volume_by_name.keys():
            raise Violation(SHOWN, f"{backup.id} of {transfer.owner.name}")
        for earlier in history[: history.index(last)]:
            is_same = earlier.backup.series == backup.series
            for name, old in earlier.volume_by_name.items() if is_same else ():
                # Tasks only add rows, so a later backup of the same data has all earlier rows.
                has_rows = old.rows <= last.volume_by_name.get(name, old).rows
                if not has_rows or earlier.backup.id in self._replaced_ids:
                    raise Violation(
                        "a backup expires only older backups of the same data",
                        f"{backup.id} of {name} continues {earlier.backup.id}",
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
            volumes = [(row, one) for row in view.rows(api.Dataset) for one in row.volumes]
            is_staying = any(
                (user.service, user.writes, user.may_leave_after) == (task.service_name, True, "")
                for row, one in volumes
                if (row.node_id, one.name, one.created) == (task.node_id, name, True)
                for user in one.users
                if user.slot == task.slot and not user.is_copied
            )
            if is_staying and all(one.name != new for _, one in volumes):
                raise Violation(
                    "a service sees its data, or the command refuses",
                    f"{task.service_name} gets {new} in place of {name}",
                )


def _is_written_volume(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_VOLUME and bool(mount.source) and not mount.read_only


def _name_volume(mount: api.Mount, task: api.Task) -> str:
    return mount.source.replace("{{.Task.Slot}}", str(task.slot))
