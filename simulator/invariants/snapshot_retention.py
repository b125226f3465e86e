"""Checks that snapshots stay with their data, and give way in the right order."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.volumes import KeptSnapshot
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.transfers import has_ended
from swarm.worker.core.effects import DeleteSnapshots

GIVE_WAY = "snapshots give way oldest first, and the newest release's goes last"
STAY = "a snapshot stays until it expires or live data needs its room"
FOLLOW = "snapshots go with their data"
# A pool with less room must have given up all of its snapshots.
_CRITICAL_BYTES = 1 << 30


class RetentionInvariants:
    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        # A fault adds the names of the machines whose pools it fills.
        self.filled_names: set[str] = set()
        # Each of these nodes was once told that it no longer needs a dataset's snapshots.
        self._released: set[tuple[str, str]] = set()
        # These snapshots came after their release had started without them.
        self._late_ids: set[str] = set()
        # Maps a move's id to the release's snapshot that existed before its last pass.
        self._snapshot_id_by_move: dict[str, str] = {}

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            match change.old, change.new:
                case api.Dataset() as old, new:
                    after = new if isinstance(new, api.Dataset) else api.Dataset()
                    self._released |= {(key, old.id) for key in _holders(old) - _holders(after)}
                    if after.release_snapshot.state == api.SNAPSHOT_STATE_FAILED:
                        self._late_ids.add(after.release_snapshot.id)
                case api.Transfer() as old, api.Transfer(kind=api.TRANSFER_KIND_MOVE) as new:
                    if old.phase < new.phase == api.TRANSFER_PHASE_LAST_PASS:
                        self._note_last_pass(new)
                    if has_ended(new) and not (has_ended(old) or new.error or new.by_drain):
                        self._check_move(new)
                case _:
                    pass

    def _note_last_pass(self, move: api.Transfer) -> None:
        snapshot = self._mirror.datasets.get(move.dataset_id, api.Dataset()).release_snapshot
        if snapshot.state == api.SNAPSHOT_STATE_TAKEN:
            self._snapshot_id_by_move[move.id] = snapshot.id

    def _check_move(self, move: api.Transfer) -> None:
        dataset = self._mirror.datasets[move.dataset_id]
        is_late = self._snapshot_id_by_move.pop(move.id, "") != dataset.release_snapshot.id
        if is_late and dataset.standby_node_id == move.node_id:
            return  # The old node keeps it.
        is_own = not dataset.release_snapshot.replaced_generation_id
        if move.to_pool and is_own and self._lacks(dataset, move.to_node_id, move.node_id):
            raise Violation(FOLLOW, f"{dataset.owner.name} moves without its release's snapshot")

    def _lacks(self, dataset: api.Dataset, node_id: str, sender_id: str) -> bool:
        """Return True if the node lacks the newest release's snapshot for no good reason."""
        snapshot, machine_of = dataset.release_snapshot, self._cluster.machine_of
        own, theirs = (machine_of(key).containers.store for key in (node_id, sender_id))
        is_offered = snapshot.state == api.SNAPSHOT_STATE_TAKEN and snapshot.id in theirs.snapshots
        return is_offered and snapshot.id not in {*own.snapshots, *own.missed_snapshot_ids}

    def on_deletion(self, node_id: str, deletion: DeleteSnapshots) -> None:
        """Check a node's decision to delete snapshots."""
        stored = self._cluster.machine_of(node_id).containers.store.list_snapshots()
        ids = {one.id for one in deletion.snapshots}
        for kept in (one for one in stored if one.record.id in ids):
            key, detail = kept.record.dataset_id, f"{node_id} deletes {short_id(kept.record.id)}"
            own = [one for one in stored if one.record.dataset_id == key]
            if self._is_released(node_id, key) or kept.record.id in self._late_ids:
                continue
            if deletion.frees_space and node_id in self.filled_names:
                left = [one for one in own if one.record.id not in ids]
                if self._goes_too_early(node_id, kept, left):
                    raise Violation(GIVE_WAY, detail)
            elif deletion.frees_space or not self._has_expired(node_id, kept, own):
                raise Violation(STAY, detail)

    def _is_released(self, node_id: str, dataset_id: str) -> bool:
        # A machine that joins again has a new id, but the disk of its former node.
        machine_of = self._cluster.machine_of
        disk = machine_of(node_id).containers.store
        released = {key for key, of_dataset in self._released if of_dataset == dataset_id}
        standby_id = self._mirror.datasets.get(dataset_id, api.Dataset()).standby_node_id
        released |= {standby_id} - {node_id, ""}
        return any(machine_of(key).containers.store is disk for key in released)

    def _goes_too_early(
        self, node_id: str, kept: KeptSnapshot, left: Sequence[KeptSnapshot]
    ) -> bool:
        record = kept.record
        hourly = [one.record for one in left if not one.record.before_release]
        if any(one.taken_at_ns < record.taken_at_ns for one in hourly):
            return True
        # A standby may get a release's snapshot before it learns of the release.
        asked = self._mirror.datasets[record.dataset_id].release_snapshot
        is_known = asked.id == record.id and kept.taken_on == node_id
        is_last = bool(record.before_release) and len(hourly) == len(left)
        return bool(left) and (is_known or is_last)

    def _has_expired(self, node_id: str, kept: KeptSnapshot, own: Sequence[KeptSnapshot]) -> bool:
        """Return True if a later snapshot is older than the time that snapshots must cover."""
        cluster, later = self._cluster, own[own.index(kept) + 1 :]
        if kept.record.before_release and sum(bool(o.record.before_release) for o in later) < 10:
            return False
        now_ns = cluster.machine_of(node_id).clock.unix_ns(cluster.loop.now)
        since_ns = now_ns - cluster.scenario.snapshots_kept_s * 1e9
        return bool(later) and later[0].record.taken_at_ns <= since_ns

    def find_problem(self) -> str | None:
        """Describe a snapshot that is awaited, that a standby lacks, or that should be gone."""
        for row in self._mirror.datasets.values():
            snapshot, name = row.release_snapshot, row.owner.name
            if snapshot.id and snapshot.state == api.SNAPSHOT_STATE_AWAITED:
                return f"release {snapshot.release} of {name} still waits for its snapshot"
            if row.standby_node_id and self._lacks(row, row.standby_node_id, row.node_id):
                return f"the standby of {name} lacks the snapshot of release {snapshot.release}"
        for name, machine in self._cluster.machines.items():
            store = machine.containers.store
            for kept in store.list_snapshots():
                row = self._mirror.datasets.get(kept.record.dataset_id, api.Dataset())
                # The snapshots of abandoned data stay until the dataset has a node again.
                if name not in _holders(row) and (row.node_id or not row.id):
                    return f"{name} has the obsolete snapshot {short_id(kept.record.id)}"
                if store.pool_room_bytes < _CRITICAL_BYTES:
                    return f"{name} keeps a snapshot although its pool is full"
        return None


def _holders(dataset: api.Dataset) -> set[str]:
    pair = {dataset.node_id, dataset.standby_node_id} - {""}
    return pair if dataset.generation.is_in_pool else set()
