"""Takes, sends, clones and deletes the snapshots in a simulated machine's pool."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING
from unittest.mock import patch

from simulator.scenario import Scenario
from simulator.world.loop import Process, spawn
from simulator.world.volumes import POOL_BYTES, Copy, KeptSnapshot, StepFailed, Volume, Work
from swarm import api
from swarm.model.failover import COPY_PERIOD_S
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.core.data import retention, snapshots

if TYPE_CHECKING:
    from simulator.world.agent_host import AgentHost

_DISK_BYTES = 100 << 30
# After a copy, older snapshots begin for this long.
_OLDER_S = COPY_PERIOD_S / 2


@contextmanager
def scaled_hours(scenario: Scenario) -> Generator[None]:
    """Give the agents the scenario's times for snapshots, because no run lasts for an hour."""
    with (
        patch.object(snapshots, "_PERIOD_S", scenario.snapshot_period_s),
        patch.object(retention, "SNAPSHOTS_KEPT_NS", int(scenario.snapshots_kept_s * 1e9)),
    ):
        yield


class SnapshotKeeper:
    """One agent process's work on snapshots. They themselves are in the machine's store."""

    def __init__(self, agent: AgentHost) -> None:
        self._agent = agent
        self._cluster = agent.cluster
        self._store = agent.containers.store
        self._rng = agent.cluster.streams.of(f"snapshots/{agent.name}/{agent.epoch}")
        self.is_loaded = False
        # These subvolumes have no record yet. After a crash, they are no snapshots.
        self.unrecorded_ids: set[str] = set()
        # A standby must not be sent again what it has just deleted.
        self.deleted_ids: set[str] = set()
        # Maps a snapshot's id to the standby that its stream hasn't reached.
        self._given_up_by_id: dict[str, str] = {}

    def start(self) -> None:
        """List the snapshots once the pool is mounted, which may be after the first assignments."""
        if self._store.has_pool:
            self._agent.call_later(self._rng.choice((0.001, 0.05, 1.0)), self._load)
        else:
            self._load()

    def _load(self) -> None:
        self.is_loaded = True
        self._report_snapshots()
        self.report_room()

    def _report_snapshots(self) -> None:
        listed: dict[str, list[api.VolumeBackup]] = {}
        for kept in self._store.list_snapshots():
            listed.setdefault(kept.record.dataset_id, []).append(kept.record)
        self._agent.submit(events.SnapshotsListed(listed))

    def report_room(self) -> None:
        if self.is_loaded and self._store.has_pool:
            room = events.Supply(self._store.pool_room_bytes, _DISK_BYTES)
            self._agent.submit(events.PoolMeasured(room))

    def perform_effect(self, effect: effects.SnapshotEffect) -> None:
        agent, epoch = self._agent, self._agent.epoch
        if isinstance(effect, effects.TakeSnapshot):
            work = self._run_take(effect)
        else:
            self._cluster.observer.on_snapshot_deletion(agent.name, effect)
            work = self._run_deletion(effect)
        spawn(self._cluster.loop, work, lambda: agent.epoch == epoch)

    def _draw_delay(self) -> float:
        """Return the time of a write. Some have to wait for the pool's unsynced data."""
        return self._rng.uniform(0.001, self._rng.choice((0.05, 0.3, 1.5)))

    def _run_take(self, take: effects.TakeSnapshot) -> Process:
        error = ""
        try:
            yield from self._take(take)
        except StepFailed as failure:
            error = str(failure)
        self._agent.submit(events.SnapshotEnded(take.snapshot.dataset_id, error))

    def _take(self, take: effects.TakeSnapshot) -> Work:
        agent, loop = self._agent, self._cluster.loop
        yield self._draw_delay()
        if (folder := self._store.folders.get(take.generation_id)) is None:
            raise StepFailed("the generation is missing")
        last = self._store.snapshots.get(take.unless_like_id)
        if last and last.generation_id == take.generation_id and last.matches(folder.volumes):
            return
        record = copy_with(take.snapshot, taken_at_ns=agent.machine.clock.unix_ns(loop.now))
        record.volumes[:] = sorted(folder.volumes)
        volumes = {name: volume.copy_as(name) for name, volume in folder.volumes.items()}
        kept = KeptSnapshot(record, volumes, agent.name, take.generation_id, loop.now)
        self.unrecorded_ids.add(record.id)
        yield self._draw_delay()
        self.unrecorded_ids.remove(record.id)
        if agent.steps.is_failing():
            raise StepFailed("input/output error")
        self._cluster.observer.on_snapshot(kept)
        self.add_record(kept)

    def add_record(self, kept: KeptSnapshot) -> None:
        self._store.snapshots[kept.record.id] = kept
        self._report_snapshots()

    def _run_deletion(self, deletion: effects.DeleteSnapshots) -> Process:
        for one in deletion.snapshots:
            yield self._rng.uniform(0.001, 0.03)
            if self._agent.steps.is_failing():
                self._agent.submit(events.SnapshotsDeleted("input/output error"))
                return
            self.deleted_ids.update(() if deletion.are_obsolete else [one.id])
            self._delete([one.id])
        if deletion.frees_space:
            yield self._draw_delay()
            self.report_room()
        self._agent.submit(events.SnapshotsDeleted())

    def _delete(self, ids: Iterable[str]) -> None:
        for key in ids:
            self._store.snapshots.pop(key, None)
            self._store.missed_snapshot_ids.add(key)
        self._report_snapshots()

    def drop_damaged(self, dataset_id: str) -> None:
        """Delete the snapshots that share a damaged copy's blocks. They are sent again."""
        self._delete(kept.record.id for kept in self._store.list_snapshots(dataset_id))

    def send_new(self, step: api.CopyStep, peer: AgentHost) -> Work:
        """Send the snapshots that are newer than the standby's copy, oldest first."""
        if step.with_all_snapshots:
            self._given_up_by_id.clear()
        label = step.label
        copy = peer.containers.store.copies.get(label.dataset_id)
        for kept in self._list_wanted(label, peer) if copy else ():
            if copy and kept.generation_id == label.generation_id and kept.taken_at > copy.taken_at:
                yield from self._send(kept, label, peer)

    def send_older(self, step: api.CopyStep, peer: AgentHost) -> Work:
        """Send the other snapshots for a while, newest first."""
        ends_at = self._cluster.loop.now + _OLDER_S
        while wanted := self._list_wanted(step.label, peer):
            if self._cluster.loop.now >= ends_at and not step.with_all_snapshots:
                return
            yield from self._send(wanted[-1], step.label, peer)

    def _list_wanted(self, label: api.CopyLabel, peer: AgentHost) -> list[KeptSnapshot]:
        theirs, key = peer.containers.store, label.dataset_id
        own = self._store.list_snapshots(key)
        copy = theirs.copies.get(key, Copy(api.StandbyCopy()))
        has_parent = bool(copy.record.label.generation_id or theirs.list_snapshots(key))
        if not has_parent or copy.record.is_damaged:
            return []
        core = peer.awake_core
        is_reached = self._reaches(peer, label)
        if not (core and is_reached and core.wants_snapshots(key)):
            if not (is_reached and peer.snapshots.is_loaded) or theirs.unused_bytes < POOL_BYTES:
                theirs.missed_snapshot_ids.update(kept.record.id for kept in own)
            return []
        given_up = {one for one, name in self._given_up_by_id.items() if name == peer.name}
        unwanted = {*theirs.snapshots, *peer.snapshots.deleted_ids, *given_up}
        return [kept for kept in own if kept.record.id not in unwanted]

    def _reaches(self, peer: AgentHost, label: api.CopyLabel) -> bool:
        name, core = self._agent.name, peer.awake_core
        is_connected = self._cluster.network.connects(name, peer.name) and not peer.pool.is_full
        return is_connected and core is not None and core.accepts_copy(name, label)

    def _send(self, kept: KeptSnapshot, label: api.CopyLabel, peer: AgentHost) -> Work:
        receiver = peer.snapshots
        yield self._rng.uniform(0.01, 0.3)
        if peer.snapshots is receiver and self._reaches(peer, label):
            receiver.add_record(replace(kept, generation_id=""))
        else:
            self._given_up_by_id[kept.record.id] = peer.name
            peer.containers.store.missed_snapshot_ids.add(kept.record.id)

    def clone(self, step: api.VolumeStep) -> Work:
        """Make the next generation from a snapshot, from live data or from the standby's copy."""
        clone, store = step.clone, self._store
        yield self._draw_delay()
        if clone.snapshot_id:
            if clone.snapshot_id not in store.snapshots:
                raise StepFailed("the node no longer has the snapshot")
            found = store.snapshots[clone.snapshot_id].volumes
        elif clone.generation_id == step.generation_id:
            found = store.volumes_of(clone.generation_id)
        else:
            found = self._agent.pool.find_copy(clone.dataset_id, clone.generation_id).volumes
        if lacking := [name for name in clone.sources if name not in found]:
            raise StepFailed(f"the snapshot lacks {lacking[0]}")
        # The volumes get their new names only afterwards.
        whole = {name: volume.copy_as(name) for name, volume in found.items()}
        store.begin_folder(step.next_id).volumes = whole
        yield self._rng.uniform(0.001, 0.1)
        store.begin_folder(step.next_id).volumes = self.rename_volumes(step, whole)

    def rename_volumes(
        self, step: api.VolumeStep, found: Mapping[str, Volume]
    ) -> dict[str, Volume]:
        pairs = zip(step.volumes, step.clone.sources, strict=True)
        return {new.name: found[old].copy_as(new.name) for new, old in pairs}
