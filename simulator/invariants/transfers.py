"""Compares the result of each transfer with what the disks and the repositories have."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.invariants.terms import is_down
from simulator.invariants.volumes import REPLACING_KINDS
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.volumes import Volume
from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.transfers import describe_transfer, has_ended, is_running

SHOWN = "a backup that we show is there"
# This stack has no constraints, and its web server waits for this job.
STACK, MIGRATION = "blog", "blog_migrate"


class TransferInvariants:
    """Checks that transfers take turns, and that each builds what it should or changes nothing."""

    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        self._running: dict[str, api.Transfer] = {}
        # Maps each service that an import has stopped to it, until the service changes again.
        self._import_by_service_id: dict[str, api.Transfer] = {}
        self._node_by_dataset_id: dict[str, str] = {}
        # The ids of the backups whose data a user has replaced since.
        self._replaced_ids: set[str] = set()
        # The tasks that existed when the stack's data was last replaced.
        self._outdated_ids: set[str] = set()

    def check_transaction(self, changes: Sequence[StoreChange], *, is_requested: bool) -> None:
        succeeded: list[api.Transfer] = []
        for change in changes:
            match change.old, change.new:
                case _, api.ServiceRevision() as new:
                    self._import_by_service_id.pop(new.service_id, None)
                case api.Task(node_id="") | None, api.Task() as new:
                    self._check_stopped(new)
                case old, api.Dataset() as new if new.owner.name == STACK:
                    self._check_together(new, is_new=old is None)
                case api.Dataset() as old, None:
                    self._node_by_dataset_id.pop(old.id, None)
                case api.Transfer() as old, None:
                    self._running.pop(old.id, None)
                case api.Transfer() as old, api.Transfer() as new:
                    self._running.pop(new.id, None)
                    if is_running(new):
                        self._check_alone(new)
                        self._running[new.id] = new
                    elif has_ended(new) and not (new.error or has_ended(old)):
                        succeeded.append(new)
                case _:
                    pass
        for transfer in succeeded:
            self._check_result(transfer)
            if transfer.kind not in REPLACING_KINDS:
                continue
            made = (one.backup for one in self._cluster.repositories.history)
            self._replaced_ids |= {one.id for one in made if one.dataset_id == transfer.dataset_id}
            if transfer.owner.name == STACK:
                created = {change.row.id for change in changes if change.old is None}
                self._outdated_ids = self._mirror.task_by_id.keys() - created
        for change in () if is_requested else changes:
            if isinstance(change.old, api.Dataset) and change.old.node_id:
                _check_replacement(change.old, change.new, succeeded)

    def find_problem(self, view: View) -> str | None:
        """Return a message if the stack's migration has completed only on data that is gone."""
        tasks = (task for task in view.tasks() if task.service_name == MIGRATION)
        completed = {task.id for task in tasks if task.status.state == api.TASK_STATE_COMPLETE}
        is_outdated = completed and completed <= self._outdated_ids
        return "the migration hasn't run since the data was replaced" if is_outdated else None

    def _check_together(self, dataset: api.Dataset, *, is_new: bool) -> None:
        """Check that the stack gets another dataset only if a user has closed the first's node."""
        for node_id in self._node_by_dataset_id.values() if is_new else ():
            rows = self._mirror.nodes.get(node_id, ())
            if all(row.spec.availability == api.NODE_AVAILABILITY_ACTIVE for row in rows):
                detail = f"{STACK} has data on {node_id}, and gets more on {dataset.node_id}"
                raise Violation("a stack without constraints has one dataset", detail)
        self._node_by_dataset_id[dataset.id] = dataset.node_id

    def _check_stopped(self, task: api.Task) -> None:
        transfer = self._import_by_service_id.get(task.service_id)
        if transfer is not None and task.node_id == transfer.to_node_id:
            raise Violation(
                "an import loses no write",
                f"{task.service_name} starts again after the {describe_transfer(transfer)}",
            )

    def _check_alone(self, transfer: api.Transfer) -> None:
        for other in self._running.values():
            if not _uses_of(transfer).isdisjoint(_uses_of(other)):
                raise Violation(
                    "a dataset or repository has one transfer at a time",
                    f"the {describe_transfer(transfer)} runs during the {describe_transfer(other)}",
                )

    def _read_volumes(self, node_id: str, generation_id: str) -> dict[str, Volume]:
        return self._cluster.machine_of(node_id).containers.store.volumes_of(generation_id)

    def _check_result(self, transfer: api.Transfer) -> None:
        what = f"the {describe_transfer(transfer)}"
        if transfer.replaces_silent and not is_down(
            self._mirror.nodes.get(transfer.node_id, [None])[0]
        ):
            raise Violation("a node that returns in time keeps its data", f"{what} succeeds")
        names = [volume.name for volume in transfer.volumes]
        match transfer.kind:
            case api.TRANSFER_KIND_MOVE:
                rule = "a move loses no write"
                expected = self._read_volumes(transfer.node_id, transfer.generation_id)
            case api.TRANSFER_KIND_IMPORT:
                rule = "an import loses no write"
                source = self._read_volumes(transfer.to_node_id, transfer.generation_id)
                expected = {names[0]: source[transfer.sources[0]]}
                self._import_by_service_id |= dict.fromkeys(transfer.writer_ids, transfer)
            case api.TRANSFER_KIND_RESTORE if transfer.backup.is_snapshot:
                return  # SnapshotInvariants checks it.
            case api.TRANSFER_KIND_RESTORE:
                rule, history = (
                    "a restore gives the backup's data",
                    self._cluster.repositories.history,
                )
                saved = next(one for one in history if one.backup.id == transfer.backup.id)
                pairs = zip(names, transfer.sources, strict=True)
                expected = {name: saved.volume_by_name[old] for name, old in pairs}
            case api.TRANSFER_KIND_BACKUP:
                self._check_backup(transfer)
                return
            case _:
                return
        disks = (machine.containers for machine in self._cluster.machines.values())
        written = [volume for disk in disks for volume in disk.written_now()]
        built = self._read_volumes(transfer.to_node_id, transfer.next_id)
        for name, old in expected.items():
            new = built.get(name, Volume(name))
            if new.is_torn or new.rows != old.rows or old in written:
                raise Violation(rule, f"{what} ends with other rows in {name}")

    def _check_backup(self, transfer: api.Transfer) -> None:
        repositories = self._cluster.repositories
        backup, history = transfer.backup, repositories.history
        last = next((one for one in repositories.list_all() if one.backup.id == backup.id), None)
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


def _check_replacement(old: api.Dataset, new: object, succeeded: Sequence[api.Transfer]) -> None:
    """Check a change that no user has requested. A failed transfer must not cause one."""
    after = new if isinstance(new, api.Dataset) else api.Dataset()
    if any(transfer.dataset_id == old.id and transfer.next_id for transfer in succeeded):
        return
    created = {volume.name for volume in old.volumes if volume.created}
    is_replaced = isinstance(new, api.Dataset) and after.generation.id != old.generation.id
    if is_replaced or not created <= {volume.name for volume in after.volumes}:
        raise Violation(
            "only a user or a transfer that succeeds replaces data",
            f"{old.owner.name} loses generation {old.generation.id}, or one of its volumes",
        )


def _uses_of(transfer: api.Transfer) -> set[tuple[str, str]]:
    return {(transfer.dataset_id, ""), (transfer.target_id, transfer.repository)} - {("", "")}
