"""Checks that a preview gets its source's present data, and never changes that."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.invariants.snapshots import Rows, read_rows, read_volumes, stack_of_task
from simulator.invariants.terms import is_down
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.containers import Containers
from simulator.world.volumes import Volume
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.snapshots import is_preview_clone

SPARED = "a preview never changes its source"
FRESH = "a preview gets every write from before its request"
STACK, PREVIEW = "store", "pr"
MIGRATIONS = (f"{STACK}_migrate", f"{PREVIEW}_migrate")


class PreviewInvariants:
    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        # Maps a clone's id to the source's generation and its rows at the time of the request.
        self._source_by_id: dict[str, tuple[str, Rows]] = {}

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            clone = change.new
            if not isinstance(clone, api.Transfer) or not is_preview_clone(clone):
                continue
            source = self._mirror.datasets.get(clone.backup.dataset_id, api.Dataset())
            if clone.dataset_id == source.id:
                raise Violation(SPARED, f"a clone replaces the data of {source.owner.name}")
            # If the source's node is down, the standby's copy is all that there is.
            is_lost = any(map(is_down, self._mirror.nodes.get(source.node_id, [None])))
            if change.old is None and not is_lost:
                rows = read_rows(self._cluster, source)
                self._source_by_id[clone.id] = source.generation.id, rows
            elif clone.ended_at_ns and clone.id in self._source_by_id:
                generation_id, rows = self._source_by_id.pop(clone.id)
                if not clone.error and generation_id == source.generation.id:
                    self._check_clone(clone, rows)

    def _check_clone(self, clone: api.Transfer, earlier: Rows) -> None:
        store = self._cluster.machine_of(clone.to_node_id).containers.store
        built = store.volumes_of(clone.next_id)
        for new, old in zip(clone.volumes, clone.sources, strict=True):
            if lost := earlier.get(old, set()) - built.get(new.name, Volume(old)).rows:
                raise Violation(FRESH, f"{new.name} on {clone.to_node_id} lacks {len(lost)}")

    def on_start(self, disk: Containers, task_id: str) -> None:
        for volume in disk.written_by(task_id):
            self.on_write(task_id, volume)

    def on_write(self, task_id: str, volume: Volume) -> None:
        if stack_of_task(self._mirror, task_id) != PREVIEW:
            return
        for source in (row for row in self._mirror.datasets.values() if row.owner.name == STACK):
            for one in read_volumes(self._cluster, source).values():
                if one.rows is volume.rows:
                    raise Violation(SPARED, f"task {short_id(task_id)} writes to {one.name}")
