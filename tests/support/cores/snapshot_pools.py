"""The snapshots on the nodes of a `StandbyCluster`. The agent's real core decides about them."""

from collections import defaultdict
from copy import deepcopy

from swarm import api
from swarm.manager.core.controlapi.data.clones import merge_snapshots
from swarm.manager.core.datasets import rows
from swarm.model.messages import copy_with
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.core import effects, events
from swarm.worker.core.data.snapshots import Snapshots
from swarm.worker.core.retries import Retries
from tests.support.cores.data_cluster import Files

DISK_BYTES = 100 << 30


class SnapshotPools:
    def __init__(self, cluster) -> None:
        self._cluster = cluster
        self._cores = defaultdict(lambda: Snapshots(Retries(1, 1)))
        # Maps a node's id and then a snapshot's id to its record and its files.
        self.kept: dict[str, dict[str, tuple[api.VolumeBackup, Files]]] = defaultdict(dict)
        self.free_bytes_by_node: dict[str, int] = {}
        # While this is set, no snapshot is taken. With an error, each one fails.
        self.is_held = False
        self.error = ""
        self._waiting: dict[str, list[effects.Effect]] = defaultdict(list)

    def list_snapshots(self, stack: str = "g") -> list[api.VolumeBackup]:
        store = self._cluster.store
        answers = {
            node_id: [record for record, _ in kept.values()]
            for node_id, kept in self.kept.items()
            if node_id not in self._cluster.silent
        }
        return merge_snapshots(store, rows.of_owner(store, stack), answers)

    def find_files(self, node_id: str, snapshot_id: str) -> Files | None:
        return self.kept[node_id].get(snapshot_id, (None, None))[1]

    def send_snapshots(self, node_id: str, to_id: str, dataset_id: str) -> None:
        if self._cores[to_id].wants_kept(dataset_id):
            kept = self.kept[node_id].items()
            self.kept[to_id] |= {key: one for key, one in kept if one[0].dataset_id == dataset_id}

    def follow_assignments(
        self, node_id: str, assigned: api.DataAssignments, report: api.DataReport
    ) -> None:
        core, now_ns = self._cores[node_id], self._cluster.now_ns
        now, waiting = now_ns / NS_PER_SECOND, self._waiting[node_id]
        core.assign(assigned)
        free_bytes = self.free_bytes_by_node.get(node_id, DISK_BYTES)
        core.handle(events.PoolMeasured(events.Supply(free_bytes, DISK_BYTES)), now)
        active = {row.generation.id: row for row in assigned.datasets}
        while True:
            core.handle(self._list_kept(node_id), now)
            waiting += core.reconcile(active, now, now_ns)
            if self.is_held or not waiting:
                break
            while waiting:
                result = self._perform(node_id, waiting.pop(0))
                core.handle(self._list_kept(node_id), now)
                core.handle(result, now)
        core.add_to_report(report)

    def _list_kept(self, node_id: str) -> events.SnapshotsListed:
        listed = defaultdict(list)
        for record, _ in sorted(self.kept[node_id].values(), key=lambda one: one[0].taken_at_ns):
            listed[record.dataset_id].append(record)
        return events.SnapshotsListed(dict(listed))

    def _perform(self, node_id: str, effect: effects.SnapshotEffect) -> events.Event:
        if isinstance(effect, effects.DeleteSnapshots):
            for one in effect.snapshots:
                self.kept[node_id].pop(one.id, None)
            return events.SnapshotsDeleted()
        files = deepcopy(self._cluster.disks.get((node_id, effect.generation_id)))
        error = self.error or ("The node has no such generation." if files is None else "")
        if not error and files != self.find_files(node_id, effect.unless_like_id):
            record = copy_with(effect.snapshot, taken_at_ns=self._cluster.now_ns)
            record.volumes.extend(sorted(files))
            self.kept[node_id][record.id] = (record, files)
        return events.SnapshotEnded(effect.snapshot.dataset_id, error)
