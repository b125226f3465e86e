"""Runs five Raft nodes with an unreliable network, slow disks and crashes.

Runs are deterministic, so a failing seed can be replayed.
"""

from __future__ import annotations

import random
from collections import deque

import pytest

from swarm.api import (
    ENTRY_CONF_CHANGE,
    ConfChange,
    ConfState,
    Entry,
    Message,
    MessageType,
    Snapshot,
)
from swarm.manager.core.consensus.raft import Config, MemoryStorage, RawNode, Ready, Role
from swarm.manager.core.consensus.raft.errors import ProposalDropped, StepPeerNotFound
from tests.support.cores.raft_driver import last_applied_index, parse_change

IDS = (1, 2, 3, 4, 5)
FIRST = Snapshot(index=1, term=1, conf_state=ConfState(voters=IDS))


class Disk(MemoryStorage):
    """A node's durable state, including its newest snapshot."""

    saved: Snapshot = FIRST

    def snapshot(self) -> Snapshot:
        return self.saved

    def initial_state(self):
        return super().initial_state()[0], self.saved.conf_state


class Machine:
    """A Raft node that writes and applies its Readys after random delays."""

    def __init__(self, id_: int, disk: Disk, rng: random.Random) -> None:
        self.id, self.disk, self.rng = id_, disk, rng
        self.writes: deque[Ready] = deque()
        self.applies: deque[Ready] = deque()
        self.conf_state = disk.saved.conf_state
        self.reads: list = []
        self.node = RawNode(
            Config(
                id=id_,
                storage=disk,
                rng=rng,
                applied=disk.saved.index,
                election_tick=5,
                max_inflight_msgs=4,
                max_size_per_msg=200,
            )
        )

    def take(self) -> list[Message]:
        if not self.node.has_ready():
            return []
        ready = self.node.ready()
        self.writes.append(ready)
        self.reads += ready.read_states
        if ready.committed_entries or ready.snapshot is not None:
            self.applies.append(ready)
        return ready.messages

    def write(self) -> list[Message]:
        """Make one or more pending Readys durable."""
        sent: list[Message] = []
        count = min(self.rng.randrange(1, 4), len(self.writes))
        if not count:
            return sent
        for _ in range(count):
            ready = self.writes.popleft()
            if ready.snapshot is not None:
                self.disk.saved = ready.snapshot
                self.disk.apply_snapshot(ready.snapshot)
            self.disk.append(ready.entries)
            if ready.hard_state is not None:
                self.disk.set_hard_state(ready.hard_state)
            sent += ready.messages_after_append
        self.node.persisted(ready)
        return sent

    def apply(self, world: RandomNetwork) -> None:
        # A snapshot can be applied only after it has been written to disk.
        if not self.applies or (self.applies[0].snapshot is not None and self._unwritten()):
            return
        ready = self.applies.popleft()
        if ready.snapshot is not None:
            self.conf_state = ready.snapshot.conf_state
        for entry in ready.committed_entries:
            world.saw_applied(self.id, entry)
            if entry.type == ENTRY_CONF_CHANGE:
                self.conf_state = self.node.apply_conf_change(ConfChange.FromString(entry.data))
        index = last_applied_index(ready)
        self.node.applied(index)
        if self.rng.random() < 0.05 and index > self.disk.first_index():
            term = self.disk.term(index)
            self.disk.saved = Snapshot(index=index, term=term, conf_state=self.conf_state)
            self.disk.compact(index - self.rng.randrange(2))

    def _unwritten(self) -> bool:
        return any(write.snapshot is not None for write in self.writes)


class RandomNetwork:
    """The simulated machines and network, with checks of Raft's invariants."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.network: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        self.machines: dict[int, Machine] = {}
        self.leaders: dict[int, int] = {}
        self.committed: dict[int, tuple[int, bytes]] = {}
        self.proposals = 0
        self.acknowledged: set[bytes] = set()
        self.asked: dict[bytes, int] = {}
        for id_ in IDS:
            disk = Disk()
            disk.apply_snapshot(FIRST)
            self.start(id_, disk)

    def start(self, id_: int, disk: Disk) -> None:
        self.machines[id_] = Machine(id_, disk, random.Random(self.rng.randrange(2**32)))

    def saw_applied(self, id_: int, entry: Entry) -> None:
        """Check that all nodes apply the same entry at each index (Raft, 5.4.3)."""
        known = self.committed.setdefault(entry.index, (entry.term, entry.data))
        assert known == (entry.term, entry.data), f"{id_} applied something else at {entry.index}"
        self.acknowledged.add(entry.data)

    def check(self) -> None:
        for machine in self.machines.values():
            raft = machine.node.raft
            log = raft.log
            assert log.applied <= log.applying <= log.committed <= log.last_index()
            if raft.role is Role.LEADER:
                first = self.leaders.setdefault(raft.term, machine.id)
                assert first == machine.id, f"two leaders in term {raft.term}"
                assert machine.disk.initial_state()[0].term >= raft.term
            for read in machine.reads:
                assert read.index >= self.asked[read.request_ctx], "a read missed a write"
            machine.reads.clear()

    def check_leader_is_complete(self) -> None:
        """Check that the newest leader has all committed entries (Raft, 5.4)."""
        newest = max(self.leaders, default=0)
        for machine in self.machines.values():
            raft = machine.node.raft
            if raft.role is Role.LEADER and raft.term == newest:
                for index, (term, _) in self.committed.items():
                    if index >= raft.log.first_index():
                        assert raft.log.known_term(index) == term

    def step(self) -> None:
        rng = self.rng
        machine = self.machines[rng.choice(IDS)]
        dice = rng.random()
        if dice < 0.36:
            self.deliver()
        elif dice < 0.58:
            self.network += machine.take()
        elif dice < 0.72:
            self.network += machine.write()
        elif dice < 0.83:
            machine.apply(self)
        elif dice < 0.89:
            machine.node.tick()
        elif dice < 0.96:
            self.propose(machine)
        elif dice < 0.98:
            self.read(machine)
        elif dice < 0.984:
            self.start(machine.id, machine.disk)  # a crash loses unwritten data
        elif dice < 0.99:
            self.change(machine)
        elif dice < 0.993:
            self.leader_of(machine).transfer_leader(rng.choice(IDS))
        elif dice < 0.996:
            self.cut = {(rng.choice(IDS), rng.choice(IDS)) for _ in range(rng.randrange(0, 12))}
        else:
            peer = rng.choice(IDS)
            machine.node.report_unreachable(peer)
            machine.node.report_snapshot(peer, ok=False)
        self.check()

    def deliver(self) -> None:
        if not self.network:
            return
        rng = self.rng
        position = 0 if rng.random() < 0.7 else rng.randrange(len(self.network))
        message = self.network.pop(position)
        if rng.random() < 0.05:
            self.network.insert(rng.randrange(len(self.network) + 1), message)
        if (message.from_, message.to) in self.cut or rng.random() < 0.03:
            return
        # Copy the message, so that nodes never share memory.
        copy = Message.FromString(message.SerializeToString())
        try:
            self.machines[message.to].node.step(copy)
        except StepPeerNotFound:
            return

    def leader_of(self, machine: Machine) -> RawNode:
        """Return the node that `machine` takes for the leader, or its own if it knows none."""
        return self.machines.get(machine.node.raft.lead, machine).node

    def propose(self, machine: Machine) -> None:
        self.proposals += 1
        try:
            self.leader_of(machine).propose(b"%d" % self.proposals)
        except ProposalDropped:
            return

    def read(self, machine: Machine) -> None:
        context = b"read %d" % len(self.asked)
        self.asked[context] = max(self.committed, default=0)
        machine.node.read_index(context)

    def change(self, machine: Machine) -> None:
        word = f"{self.rng.choice('vrl')}{self.rng.choice(IDS)}"
        try:
            self.leader_of(machine).propose_conf_change(parse_change(word))
        except ProposalDropped:
            return

    def heal(self) -> int:
        """Stop all faults, and return the number of rounds until a leader commits again."""
        self.cut.clear()
        for machine in self.machines.values():
            for peer in IDS:
                machine.node.report_snapshot(peer, ok=False)
        before = max(self.committed, default=0)
        proposed = False
        for rounds in range(400):
            for machine in self.machines.values():
                machine.node.tick()
            for _ in range(4):
                for machine in self.machines.values():
                    self.network += machine.take()
                    self.network += machine.write()
                    machine.apply(self)
                batch, self.network = self.network, []
                for message in batch:
                    self.transfer_leadership(message)
                self.check()
            for machine in self.machines.values():
                if machine.node.raft.role is Role.LEADER and not proposed:
                    try:
                        proposed = machine.node.propose(b"healed") > 0
                    except ProposalDropped:
                        pass
            if b"healed" in self.acknowledged and max(self.committed) > before:
                return rounds
            proposed = proposed and rounds % 50 != 0
        raise AssertionError("nobody led and committed after the faults were over")

    def transfer_leadership(self, message: Message) -> None:
        try:
            self.machines[message.to].node.step(message)
        except StepPeerNotFound:
            pass
        if message.type == MessageType.MSG_SNAP:
            self.machines[message.from_].node.report_snapshot(message.to, ok=True)


@pytest.mark.parametrize("seed", range(10))
def test_nothing_committed_is_lost_or_changed(seed):
    world = RandomNetwork(seed)
    for number in range(10_000):
        world.step()
        if number % 500 == 0:
            world.check_leader_is_complete()
    world.heal()
    world.check_leader_is_complete()
    assert len(world.committed) > 20


def test_a_seed_replays_exactly():
    def run() -> list[tuple[int, bytes]]:
        world = RandomNetwork(99)
        for _ in range(3000):
            world.step()
        return sorted(world.committed.values())

    assert run() == run()
