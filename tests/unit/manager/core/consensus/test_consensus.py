"""Tests for cases in the Raft driver that the simulator doesn't reach."""

import gc
import random
import weakref
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from swarm import api
from swarm.manager.core.consensus.consensus import Consensus, Timing, storage_from
from swarm.manager.core.consensus.raft import MemoryStorage, Role
from swarm.manager.core.consensus.raft.errors import RaftCorrupt
from swarm.manager.core.effects import (
    CompactLog,
    Effect,
    Persist,
    SaveSnapshot,
    Send,
    SendSnapshot,
    Yield,
)
from swarm.manager.core.store import Store
from swarm.manager.core.store.objects import wrap
from tests.support.cores.managers import creation_of


def follower() -> Consensus:
    storage = MemoryStorage()
    storage.apply_snapshot(api.Snapshot(index=1, term=1, conf_state=api.ConfState(voters=[1, 2])))
    storage.set_hard_state(api.HardState(term=1, commit=1))
    return Consensus(1, storage, Store(), random.Random(1), b"nonce")


def test_node_that_lost_part_of_its_log_stops():
    heartbeat = api.Message(type=api.MSG_HEARTBEAT, from_=2, to=1, term=1, commit=9)
    with pytest.raises(RaftCorrupt, match="lost a part of its log"):
        follower().step_messages([heartbeat])


def test_late_snapshot_is_released_from_memory():
    consensus, store = follower(), Store()
    late = api.Snapshot(index=1, term=1, conf_state=api.ConfState(voters=[1, 2]))
    consensus.step_snapshot(
        api.Message(type=api.MSG_SNAP, from_=2, to=1, term=1, snapshot=late), store
    )
    seen = weakref.ref(store)
    del store
    gc.collect()
    assert seen() is None


def test_invalid_peer_messages_are_ignored():
    consensus = follower()
    consensus.step_messages(
        [
            api.Message(type=api.MSG_UNSPECIFIED, from_=2, to=1),
            api.Message(type=api.MSG_VOTE, from_=2, to=1),
            api.Message(type=api.MSG_APP_RESP, from_=9, to=1, term=1),
        ]
    )
    assert consensus.node.status().role is Role.FOLLOWER


def asked(consensus: Consensus) -> list[bytes]:
    """Process Raft's output and return the ReadIndex requests sent to the leader."""
    out: list[Effect] = []
    consensus.process_readys(0.0, out)
    messages = [
        message for effect in out if isinstance(effect, Send) for message in effect.messages
    ]
    return [message.context for message in messages if message.type == api.MSG_READ_INDEX]


def test_queued_read_is_requested_as_soon_as_possible() -> None:
    """Otherwise the read could wait up to 100 ms for the next tick."""
    consensus = follower()
    consensus.request_read(1)
    assert not asked(consensus), "nobody leads"
    consensus.step_messages([api.Message(type=api.MSG_HEARTBEAT, from_=2, to=1, term=1, commit=1)])
    rounds = asked(consensus)
    assert len(rounds) == 1
    for token in (2, 3, 4):
        consensus.request_read(token)
        rounds += asked(consensus)
    consensus.request_read(5)
    assert not asked(consensus), "enough rounds are under way"
    answers = [
        api.Message(type=api.MSG_READ_INDEX_RESP, from_=2, to=1, term=1, index=1, context=context)
        for context in rounds
    ]
    consensus.step_messages(answers)
    assert len(asked(consensus)) == 1


EMPTY = api.LogPayload(proposed_at_ns=1).SerializeToString()


@dataclass
class Driven:
    """A Raft driver whose disk writes finish instantly and whose messages are dropped."""

    consensus: Consensus
    effects: list[Effect] = field(default_factory=list[Effect])

    def turn(self) -> None:
        """Process Raft's output until it is idle."""
        while True:
            out: list[Effect] = []
            self.consensus.process_readys(0.0, out)
            for effect in out:
                if isinstance(effect, Persist):
                    self.consensus.on_persisted(effect.number, self.effects)
                elif isinstance(effect, SaveSnapshot):
                    self.consensus.on_snapshot_saved(effect.index, self.effects)
            self.effects += out
            if not out:
                return

    def tick(self) -> None:
        self.consensus.tick(0.0, 0.1)
        self.turn()

    def propose(self, count: int) -> None:
        for _ in range(count):
            assert self.consensus.propose(EMPTY) is not None
            self.turn()

    def saved(self) -> list[int]:
        return [effect.index for effect in self.effects if isinstance(effect, SaveSnapshot)]

    def compacted(self) -> list[int]:
        return [effect.index for effect in self.effects if isinstance(effect, CompactLog)]


def driven(
    voters: Sequence[int] = (1,),
    *,
    timing: Timing | None = None,
    store: Store | None = None,
    entries: Sequence[api.Entry] = (),
    committed: int = 1,
) -> Driven:
    snapshot = api.Snapshot(index=1, term=1, conf_state=api.ConfState(voters=voters))
    storage = storage_from(snapshot, api.HardState(term=1, commit=committed), entries)
    consensus = Consensus(
        1, storage, store or Store(), random.Random(1), b"nonce123", timing or Timing()
    )
    return Driven(consensus)


def test_only_voter_leads_immediately() -> None:
    alone = driven()
    alone.tick()
    assert alone.consensus.is_leader_ready


@pytest.mark.parametrize("voters", [(1, 2), (2,), (1, 2, 3)])
def test_multiple_voters_wait_for_an_election(voters: Sequence[int]) -> None:
    one_of = driven(voters)
    one_of.tick()
    assert one_of.consensus.term == 1
    assert not one_of.consensus.leading


def test_voter_added_in_the_log_prevents_instant_election() -> None:
    """The snapshot lists a single voter, but a later log entry adds a second one."""
    change = api.ConfChange(single=api.ConfChangeSingle(node_id=2))
    entry = api.Entry(index=2, term=1, type=api.ENTRY_CONF_CHANGE, data=change.SerializeToString())
    not_alone = driven(entries=[entry], committed=2)
    not_alone.consensus.tick(0.0, 0.1)
    not_alone.turn()
    not_alone.tick()
    assert list(not_alone.consensus.conf_state.voters) == [1, 2]
    assert not not_alone.consensus.leading


def with_snapshots_every(entries: int) -> Store:
    store = Store()
    cluster = api.Cluster(id="c")
    cluster.spec.snapshot_interval = entries
    transaction = api.Transaction(changes=[api.Change(create=wrap(cluster))])
    store.apply(1, 1, api.LogPayload(proposed_at_ns=1, transactions=[transaction]))
    return store


def test_log_below_a_snapshot_is_compacted() -> None:
    alone = driven(store=with_snapshots_every(20), timing=Timing(kept_entries=5))
    alone.tick()
    alone.propose(50)
    assert alone.saved() == [21, 41]
    assert alone.compacted() == [16, 36]
    assert alone.consensus.storage.first_index() == 37


def test_log_after_snapshot_in_flight_is_kept_two_intervals() -> None:
    alone = driven(store=with_snapshots_every(20), timing=Timing(kept_entries=5))
    alone.tick()
    alone.propose(25)
    with_learner(alone)
    (sent,) = [effect for effect in alone.effects if isinstance(effect, SendSnapshot)]
    assert sent.message.snapshot.index == 21
    alone.propose(40)
    assert alone.saved() == [21, 41, 61]
    assert alone.consensus.storage.first_index() == 22
    alone.propose(20)
    assert alone.saved()[-1] == 81
    assert alone.consensus.storage.first_index() == 81 - 2 * 20 + 1
    # The follower needs a new snapshot anyway, so it no longer delays compaction.
    alone.propose(20)
    assert alone.saved()[-1] == 101
    assert alone.consensus.storage.first_index() == 101 - 5 + 1


def with_learner(alone: Driven) -> None:
    """Add a learner with an empty log."""
    member = api.Member(id="2", raft_id=2, node_id="n", learner=True)
    change = api.ConfChange(
        single=api.ConfChangeSingle(type=api.CONF_CHANGE_ADD_LEARNER_NODE, node_id=2),
        context=api.MemberChange(member=member, proposed_at_ns=1).SerializeToString(),
    )
    assert alone.consensus.propose_conf_change(change) is None
    alone.turn()
    term, probed = alone.consensus.term, alone.consensus.node.status().progress[2].next - 1
    nothing = api.Message(
        type=api.MSG_APP_RESP, from_=2, to=1, term=term, reject=True, index=probed
    )
    alone.consensus.step_messages([nothing])
    alone.turn()


@pytest.mark.parametrize(("changes", "applied"), [(0, 4), (200, 2), (201, 1)])
def test_long_backlog_is_applied_in_turns(changes: int, applied: int) -> None:
    entries: list[api.Entry] = []
    for index in range(2, 8):
        transaction = creation_of(*(api.Task(id=f"{index}.{n}") for n in range(changes)))
        transaction.who = "x" * 40_000  # Raft hands out only one such entry at a time.
        data = api.LogPayload(transactions=[transaction]).SerializeToString()
        entries.append(api.Entry(index=index, term=1, data=data))
    out: list[Effect] = []
    restarted = driven((1, 2), entries=entries, committed=7).consensus
    assert (len(restarted.process_readys(0.0, out)), out[-1]) == (applied, Yield())
