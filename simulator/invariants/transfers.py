"""Invariants for backups, restores, moves and copies. See volume_steps.py for single steps."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.volumes import VolumeInvariants
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.containers import Containers
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.transfers import describe_transfer, is_copy, is_in_place, is_running, used_node_ids


class TransferInvariants:
    """Checks that transfers take turns, and that a move or a copy takes every write along."""

    def __init__(self, volumes: VolumeInvariants, cluster: Cluster) -> None:
        self._volumes = volumes
        self._cluster = cluster
        self._running: dict[str, api.Transfer] = {}
        # Maps each service that a copy has stopped to that copy, until the service changes again.
        self._copy_by_service_id: dict[str, api.Transfer] = {}

    def _disk_of(self, node_id: str) -> Containers:
        return self._cluster.machine_of(node_id).containers

    def on_new_cluster(self) -> None:
        self._running.clear()
        self._copy_by_service_id.clear()

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if isinstance(new, api.ServiceRevision):
                self._copy_by_service_id.pop(new.service_id, None)
            elif isinstance(new, api.Task) and not (isinstance(old, api.Task) and old.node_id):
                self._check_stopped(new)
            elif isinstance(new, api.VolumeRecord) and (set_id := new.backup.whole_set_id):
                self._check_whole(set_id)
            if not (isinstance(old, api.Transfer) and isinstance(new, api.Transfer)):
                continue
            self._running.pop(new.id, None)
            if is_running(new):
                self._check_alone(new)
                self._running[new.id] = new
            elif old.phase != new.phase == api.TRANSFER_PHASE_RETIRING:
                self._check_moved(new)
            elif new.set_id and new.kind == api.TRANSFER_KIND_RESTORE and is_running(old):
                self._check_restored(new)
            elif is_copy(new) and is_running(old) and not new.error:
                self._check_copied(new)
                self._copy_by_service_id |= dict.fromkeys(new.writer_ids, new)

    def _check_whole(self, set_id: str) -> None:
        if not self._cluster.repositories.is_whole(set_id):
            raise Violation("a whole backup shows one instant", f"set {set_id} lacks a part")

    def _check_restored(self, part: api.Transfer) -> None:
        """Check a part that has ended. Its warning may say that it couldn't be reverted."""
        is_installed = (
            part.id in self._cluster.machine_of(part.to_node_id).agent.steps.installed_ids
        )
        may_remain = part.error and (part.warning == part.error or not is_in_place(part))
        if is_installed == bool(part.error) and not may_remain:
            raise Violation(
                "a stack's restore replaces all volumes or none",
                f"the {describe_transfer(part)} ends with {part.error or 'success'}",
            )

    def _check_stopped(self, task: api.Task) -> None:
        copy = self._copy_by_service_id.get(task.service_id)
        if copy is not None and task.node_id == copy.node_id:
            raise Violation(
                "a copy loses no write",
                f"{task.service_name} starts again after the {describe_transfer(copy)}",
            )

    def _check_copied(self, copy: api.Transfer) -> None:
        disk = self._disk_of(copy.node_id)
        old, new = map(disk.volumes.get, copy.volumes)
        if old and (new is None or new.is_torn or old.rows != new.rows):
            raise Violation("a copy loses no write", f"the {describe_transfer(copy)} is incomplete")

    def _check_alone(self, transfer: api.Transfer) -> None:
        for other in self._running.values():
            is_sibling = transfer.set_id and transfer.set_id == other.set_id
            if is_sibling and {transfer.barrier.stage, other.barrier.stage} != {
                api.BACKUP_STAGE_UPLOAD
            }:
                continue
            if not _uses_of(transfer).isdisjoint(_uses_of(other)):
                raise Violation(
                    "a volume or repository has one transfer at a time",
                    f"the {describe_transfer(transfer)} runs during the {describe_transfer(other)}",
                )

    def _check_moved(self, transfer: api.Transfer) -> None:
        source, destination = self._disk_of(transfer.node_id), self._disk_of(transfer.to_node_id)
        for name in filter(source.volumes.__contains__, transfer.volumes):
            old, new = source.volumes[name], destination.volumes.get(name)
            if new is None or not old.rows <= new.rows or old in source.written_now():
                raise Violation(
                    "a move loses no write",
                    f"volume {name} on {destination.name} lacks what {source.name} has",
                )
            self._volumes.follow_move(old, new, destination)


def _uses_of(transfer: api.Transfer) -> set[tuple[str, str]]:
    volumes = {(node_id, name) for node_id in used_node_ids(transfer) for name in transfer.volumes}
    return volumes | ({(transfer.target_id, transfer.repository)} if transfer.target_id else set())
