"""An in-memory Raft group that tests drive step by step."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from swarm.api import ENTRY_CONF_CHANGE, ConfChange, ConfState, Entry, Message, Snapshot
from swarm.manager.core.consensus.raft import Config, RawNode, Ready, Role
from tests.support.cores.raft_driver import NewestSnapshotStorage, advance, end_lease


class Member:
    """A Raft node with its storage and a state machine that records applied entries."""

    def __init__(self, config: Config, storage: NewestSnapshotStorage) -> None:
        self.config = config
        self.storage = storage
        self.node = RawNode(config)
        self.applied: list[Entry] = []
        self.conf_state = storage.initial_state()[1]
        self.read_states = []

    @property
    def raft(self):
        return self.node.raft

    def save(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)

    def apply(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.storage.newest = ready.snapshot
            self.conf_state = ready.snapshot.conf_state
        for entry in ready.committed_entries:
            if entry.type == ENTRY_CONF_CHANGE:
                self.conf_state = self.node.apply_conf_change(ConfChange.FromString(entry.data))
            self.applied.append(entry)
            self.storage.newest = Snapshot(
                index=entry.index, term=entry.term, conf_state=self.conf_state
            )
        self.read_states += ready.read_states

    def work(self) -> list[Message]:
        """Save and apply one Ready, and return the messages to send."""
        ready = self.node.ready()
        self.save(ready)
        self.apply(ready)
        advance(self.node, ready)
        return [*ready.messages, *ready.messages_after_append]

    def data(self) -> list[bytes]:
        return [entry.data for entry in self.applied if entry.data]


class Group:
    """Raft nodes and their pending messages. Links (from, to) in `cut` drop all messages."""

    def __init__(
        self,
        voters: Iterable[int],
        *,
        learners: Iterable[int] = (),
        index: int = 1,
        **options,
    ) -> None:
        self.members: dict[int, Member] = {}
        self.messages: list[Message] = []
        self.lost: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        self.options = options
        state = ConfState(voters=voters, learners=learners)
        for id_ in [*state.voters, *state.learners]:
            self.add(id_, Snapshot(index=index, term=1, conf_state=state))

    def add(self, id_: int, snapshot: Snapshot | None = None, **options) -> Member:
        """Add a node, which starts with an empty log unless a snapshot is given."""
        storage = NewestSnapshotStorage()
        if snapshot is not None:
            storage.apply_snapshot(snapshot)
        config = Config(
            **{
                "id": id_,
                "storage": storage,
                "rng": random.Random(id_),
                "applied": snapshot.index if snapshot is not None else 0,
                **self.options,
                **options,
            }
        )
        self.members[id_] = Member(config, storage)
        return self.members[id_]

    def __getitem__(self, id_: int) -> Member:
        return self.members[id_]

    def isolate(self, *ids: int) -> None:
        for id_ in ids:
            for other in self.members:
                self.cut |= {(id_, other), (other, id_)}

    def heal(self) -> None:
        self.cut.clear()

    def work(self, *ids: int) -> None:
        for id_ in ids or list(self.members):
            while self.members[id_].node.has_ready():
                self.messages += self.members[id_].work()

    def deliver(self) -> None:
        batch, self.messages = self.messages, []
        for message in batch:
            if (message.from_, message.to) in self.cut or message.to not in self.members:
                self.lost.append(message)
                continue
            try:
                self.members[message.to].node.step(message)
            except Exception as error:
                if type(error).__name__ != "StepPeerNotFound":
                    raise

    def settle(self) -> None:
        """Process Readys and deliver messages until the group is idle."""
        self.work()
        while self.messages:
            self.deliver()
            self.work()

    def tick(self, id_: int, count: int = 1) -> None:
        for _ in range(count):
            self.members[id_].node.tick()

    def end_leases(self) -> None:
        for member in self.members.values():
            end_lease(member.node)

    def elect(self, id_: int) -> Member:
        self.end_leases()
        self.members[id_].node.campaign()
        self.settle()
        assert self.members[id_].raft.role is Role.LEADER
        return self.members[id_]

    def leaders(self) -> list[int]:
        return [id_ for id_, member in self.members.items() if member.raft.role is Role.LEADER]


@pytest.fixture
def make_group():
    """Return a factory that builds a Raft group from voter ids and options."""
    return Group
