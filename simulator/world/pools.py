"""Sends and receives the copies of a machine's pool, and asks its standbys for leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from simulator.world.loop import Process, spawn
from simulator.world.volumes import Copy, Folder, StepFailed, Work
from swarm import api
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events

if TYPE_CHECKING:
    from simulator.world.agent_host import AgentHost


class Pool:
    """One agent process's work on copies. The copies themselves are in the machine's store."""

    def __init__(self, agent: AgentHost) -> None:
        self._agent = agent
        self._cluster = agent.cluster
        self._store = agent.containers.store
        self._rng = agent.cluster.streams.of(f"pool/{agent.name}/{agent.epoch}")
        self._sending_ids: set[str] = set()
        self._cancelled_ids: set[str] = set()
        # Maps a dataset's id to the copy that its latest stream brings.
        self.incoming: dict[str, Copy] = {}
        self.is_full = False

    def report_copies(self) -> None:
        for copy in self._store.copies.values():
            self._agent.submit(events.CopyStored(copy.record))

    def perform_effect(self, effect: effects.StandbyEffect) -> None:
        agent, epoch = self._agent, self._agent.epoch
        match effect:
            case effects.SendCopy(step):
                spawn(self._cluster.loop, self._run_copy(step), lambda: agent.epoch == epoch)
            case effects.CancelCopy(key):
                self._cancelled_ids.add(key)
            case effects.DeleteCopies(key):
                agent.call_later(self._rng.uniform(0.001, 0.3), self._delete_copies, key)
            case effects.AskStandby(standby, request):
                peer = self._cluster.machine_of(standby.node_id).agent
                send = self._cluster.network.send_datagram
                send(agent.name, peer.name, lambda: self._ask_standby(peer, request, epoch))
            case effects.ScrubPool():
                agent.call_later(self._rng.uniform(0.1, 20.0), self.scrub)

    def _ask_standby(self, peer: AgentHost, request: api.Leases, epoch: int) -> None:
        agent, network = self._agent, self._cluster.network
        if peer.awake_core is not None:
            answer = events.LeasesGranted(
                peer.name, peer.awake_core.grant_leases(agent.name, request)
            )
            late = (network.grant_delay_s, agent.call_in_epoch, epoch, agent.submit, answer)
            network.send_datagram(peer.name, agent.name, lambda: self._cluster.loop.after(*late))

    def scrub(self) -> None:
        for key, copy in self._store.copies.items():
            if copy.has_bad_block and not copy.record.is_damaged:
                self.incoming.pop(key, None)
                copy.record = copy_with(copy.record, is_damaged=True)
                self._agent.submit(events.CopyStored(copy.record))
                self._agent.snapshots.drop_damaged(key)

    def _delete_copies(self, key: str) -> None:
        self.incoming.pop(key, None)
        self._store.copies.pop(key, None)
        self._agent.submit(events.CopiesDeleted(key))

    def _run_copy(self, step: api.CopyStep) -> Process:
        key, error, work = step.label.dataset_id, "", self.send_copy(step)
        try:
            for seconds in work:
                yield seconds
                if key in self._cancelled_ids or self._agent.steps.is_failing():
                    raise StepFailed("the copy was interrupted")
        except StepFailed as failure:
            error = str(failure)
        work.close()
        self._cancelled_ids.discard(key)
        self._agent.submit(events.CopySent(key, error))

    def send_copy(self, step: api.CopyStep) -> Work:
        """Send a copy, after the dataset's earlier one has ended."""
        while (key := step.label.dataset_id) in self._sending_ids:
            yield 0.05
        self._sending_ids.add(key)
        peer = self._cluster.machine_of(step.to.node_id).agent
        try:
            yield from self._agent.snapshots.send_new(step, peer)
            yield from self._stream_copy(step.label, peer)
            yield from self._agent.snapshots.send_older(step, peer)
        finally:
            self._sending_ids.remove(key)

    def _stream_copy(self, label: api.CopyLabel, peer: AgentHost) -> Work:
        key, loop = label.dataset_id, self._cluster.loop
        yield self._rng.uniform(0.001, 0.05)
        receiver = peer.pool
        self._check_stream(peer, label)
        record = api.StandbyCopy(label=label, taken_at_ns=peer.machine.clock.unix_ns(loop.now))
        sent = Copy(api.StandbyCopy(label=api.CopyLabel(dataset_id=key)))
        old = peer.containers.store.copies.get(key, sent)
        if receiver.is_full:
            peer.submit(events.CopyStored(copy_with(old.record, lacks_room=True)))
            raise StepFailed("the standby is full")
        copy = receiver.incoming[key] = Copy(record, loop.now, is_whole=old.record.is_damaged)
        yield self._rng.uniform(0.001, 0.05)
        if label.generation_id not in self._store.folders:
            raise StepFailed("the generation is missing")
        # A snapshot is atomic, so it isn't torn even while a task writes.
        volumes = self._store.volumes_of(label.generation_id)
        copy.volumes = {name: volume.copy_as(name) for name, volume in volumes.items()}
        record.volumes[:] = sorted(volumes)
        self._store.copies.setdefault(key, sent)
        yield self._rng.uniform(0.05, 1.0)
        self._check_stream(peer, label)
        copy.dataset = peer.awake_core and peer.awake_core.find_copied_dataset(key)
        sync_s = self._rng.uniform(0.01, 0.3)
        peer.call_later(sync_s, receiver.record_copy, copy)
        yield sync_s + 0.002
        if peer.pool is not receiver or peer.containers.store.copies.get(key) is not copy:
            raise StepFailed("the stream has ended")

    def _check_stream(self, peer: AgentHost, label: api.CopyLabel) -> None:
        name, core = self._agent.name, peer.awake_core
        if core is None or not self._cluster.network.connects(name, peer.name):
            raise StepFailed("the standby doesn't answer")
        if not core.accepts_copy(name, label):
            raise StepFailed("the standby refuses the copy")

    def record_copy(self, copy: Copy) -> None:
        if self.incoming.get(key := copy.record.label.dataset_id) is copy:
            self.sync_copy(copy)
            old = self._store.copies.get(key, copy)
            copy.has_bad_block = old.has_bad_block and not copy.is_whole
            self._store.copies[key] = copy
            self._agent.submit(events.CopyStored(copy.record))

    def sync_copy(self, copy: Copy) -> None:
        copy.is_synced = True

    def find_copy(self, dataset_id: str, generation_id: str) -> Copy:
        """End the dataset's incoming stream, and return its complete copy of this generation."""
        self.incoming.pop(dataset_id, None)
        copy = self._store.copies.get(dataset_id)
        if copy is None or copy.record.label.generation_id != generation_id:
            raise StepFailed("the standby has no complete copy")
        return copy

    def take_over(self, step: api.VolumeStep) -> Work:
        """Make the step's next generation from the complete copy."""
        label = step.take_over.label
        copy = self.find_copy(label.dataset_id, label.generation_id)
        yield self._rng.uniform(0.01, 0.3)
        volumes = {name: volume.copy_as(name) for name, volume in copy.volumes.items()}
        self._store.folders[step.next_id] = Folder(volumes, source=copy)
