"""Compares each release's snapshot and each restored one with the writes on the disks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from simulator.invariants.mirror import Mirror, created_tasks
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.volumes import KeptSnapshot, Volume
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.stacks.stacks import STACK_LABEL

COMPLETE = "a release's snapshot has every earlier write"
UNTOUCHED = "a release's snapshot has no write of that release"
WAITS = "no task of a release starts before its snapshot"
RESTORED = "a restore gives the snapshot's data"
# Maps a volume's name to its rows.
Rows = dict[str, set[str]]


@dataclass(slots=True)
class _Beginning:
    """What is known about the release that a snapshot must come before."""

    earlier: Rows
    # The service id and revision of each spec that is new, and the tasks that have got one since.
    revisions: set[tuple[str, int]] = field(default_factory=set[tuple[str, int]])
    task_ids: set[str] = field(default_factory=set[str])


class SnapshotInvariants:
    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        self._beginning_by_id: dict[str, _Beginning] = {}
        self._recorded_ids: set[str] = set()
        # Maps an id to the snapshots with it. After a failover, both nodes may have taken one.
        self._taken_by_id: defaultdict[str, list[KeptSnapshot]] = defaultdict(list)

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        moved_ids = {
            one.new.next_id
            for one in changes
            if isinstance(one.new, api.Transfer) and one.new.kind == api.TRANSFER_KIND_MOVE
        }
        for change in changes:
            if isinstance(change.old, api.Dataset) and isinstance(change.new, api.Dataset):
                self._track_dataset(change.old, change.new, moved_ids)
        for change in changes:
            match change.old, change.new:
                case None, api.Release() as new if not new.with_data:
                    self._note_revisions(new.stack, changes)
                case api.Release() as old, api.Release() as new:
                    for key in sorted({*new.snapshot_ids.items()} - {*old.snapshot_ids.items()}):
                        self._check_recorded(*key)
                case api.Transfer(ended_at_ns=0), api.Transfer(error="") as new if new.ended_at_ns:
                    if new.backup.is_snapshot and new.backup.id:
                        self._check_restore(new)
                case _:
                    pass
        for task in created_tasks(changes):
            for dataset in self._mirror.datasets.values():
                begun = self._beginning_by_id.get(dataset.release_snapshot.id)
                if begun and (task.service_id, task.revision) in begun.revisions:
                    begun.task_ids.add(task.id)

    def _track_dataset(self, old: api.Dataset, new: api.Dataset, moved_ids: set[str]) -> None:
        asked = new.release_snapshot
        if asked.id and asked.id != old.release_snapshot.id:
            # A rollback keeps the data that it replaces, except the volumes that stay as they are.
            earlier = read_rows(self._cluster, old)
            for name in new.generation.takes if asked.replaced_generation_id else ():
                earlier.pop(name, None)
            self._beginning_by_id[asked.id] = _Beginning(earlier)
        elif asked.id and is_awaited(old) and not asked.replaced_generation_id:
            # A restore, a failover or a removal may give up rows before the snapshot is taken.
            is_replaced = new.generation.id not in (old.generation.id, *moved_ids)
            present = read_rows(self._cluster, new)
            earlier = self._beginning_by_id[asked.id].earlier
            for name in earlier:
                if is_replaced or all(one.name != name for one in new.volumes):
                    earlier[name] &= present.get(name, set())

    def _note_revisions(self, stack: str, changes: Sequence[StoreChange]) -> None:
        """Record the new specs. A release may return to the spec that its tasks still have."""
        revisions = {
            (new.id, new.task_revision)
            for old, new in ((one.old or api.Service(), one.new) for one in changes)
            if isinstance(old, api.Service) and isinstance(new, api.Service)
            if new.task_revision not in (old.task_revision, old.stable_revision)
        }
        for dataset in self._mirror.datasets.values():
            if dataset.owner.name == stack and _holds_tasks(dataset):
                self._beginning_by_id[dataset.release_snapshot.id].revisions |= revisions

    def on_start(self, task_id: str) -> None:
        task = self._mirror.task_by_id[task_id]
        for dataset in filter(_holds_tasks, self._mirror.datasets.values()):
            if task_id in self._beginning_by_id[dataset.release_snapshot.id].task_ids:
                raise Violation(WAITS, f"task {short_id(task_id)} of {task.service_name} does")

    def on_snapshot(self, kept: KeptSnapshot) -> None:
        """Record a new snapshot. Check it now if a release already names it."""
        self._taken_by_id[kept.record.id].append(kept)
        if kept.record.id in self._recorded_ids:
            self._check_rows(kept)

    def _check_recorded(self, dataset_id: str, snapshot_id: str) -> None:
        if not (taken := self._taken_by_id[snapshot_id]):
            raise Violation(COMPLETE, f"no node has taken {short_id(snapshot_id)}")
        self._recorded_ids.add(snapshot_id)
        node_id = self._mirror.datasets[dataset_id].node_id
        stored = self._cluster.machine_of(node_id).containers.store.snapshots
        self._check_rows(stored.get(snapshot_id, taken[-1]))

    def _check_rows(self, kept: KeptSnapshot) -> None:
        begun = self._beginning_by_id[kept.record.id]
        what = f"the one of {kept.taken_on} before release {kept.record.before_release}"
        for name, rows in begun.earlier.items():
            if lost := rows - kept.volumes.get(name, Volume(name)).rows:
                raise Violation(COMPLETE, f"{what} lacks {len(lost)} in {name}")
        for name, volume in kept.volumes.items():
            if not begun.task_ids.isdisjoint(map(writer_of, volume.rows)):
                raise Violation(UNTOUCHED, f"{what} has one in {name}")

    def _check_restore(self, restore: api.Transfer) -> None:
        built = self._cluster.machine_of(restore.to_node_id).containers.store
        found = {name: one.rows for name, one in built.volumes_of(restore.next_id).items()}
        pairs = list(zip(restore.volumes, restore.sources, strict=True))
        for kept in self._taken_by_id[restore.backup.id]:
            if found == {new.name: kept.volumes.get(old, Volume(old)).rows for new, old in pairs}:
                if restore.HasField("rollback"):
                    self._check_rows(kept)
                return
        raise Violation(RESTORED, f"{restore.owner.name} gets other rows")


def is_awaited(dataset: api.Dataset) -> bool:
    asked = dataset.release_snapshot
    return bool(asked.id) and asked.state == api.SNAPSHOT_STATE_AWAITED


def _holds_tasks(dataset: api.Dataset) -> bool:
    return is_awaited(dataset) and not dataset.release_snapshot.replaced_generation_id


def writer_of(row: str) -> str:
    """Return the id of the task that has written a row."""
    return row.removeprefix("end of ").partition(" ")[0]


def stack_of_task(mirror: Mirror, task_id: str) -> str:
    return mirror.spec_of(mirror.task_by_id[task_id]).annotations.labels.get(STACK_LABEL, "")


def read_volumes(cluster: Cluster, dataset: api.Dataset) -> Mapping[str, Volume]:
    """Return the dataset's present volumes, including those that its node has yet to take over."""
    if not dataset.node_id:
        return {}
    store, generation = cluster.machine_of(dataset.node_id).containers.store, dataset.generation
    older = ((name, store.volumes_of(key).get(name)) for name, key in generation.takes.items())
    found = {name: one for name, one in sorted(older) if one} | store.volumes_of(generation.id)
    return {one.name: found[one.name] for one in dataset.volumes if one.name in found}


def read_rows(cluster: Cluster, dataset: api.Dataset) -> Rows:
    return {name: {*volume.rows} for name, volume in read_volumes(cluster, dataset).items()}
