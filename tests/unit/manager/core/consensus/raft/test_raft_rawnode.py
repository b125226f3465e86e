"""Tests for the public interface of RawNode."""

import random

import pytest

from swarm.api import (
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)
from swarm.manager.core.consensus.raft import Config, MemoryStorage, RawNode, Role
from swarm.manager.core.consensus.raft.errors import (
    ProposalDropped,
    StepInvalidMessage,
    StepPeerNotFound,
)
from tests.support.cores.raft_driver import advance, parse_change


def bootstrapped(voters, **hard_state) -> MemoryStorage:
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(index=1, term=1, conf_state=ConfState(voters=voters)))
    storage.set_hard_state(HardState(**hard_state))
    return storage


def single(**options) -> tuple[RawNode, MemoryStorage]:
    """Return the idle leader of a single-node group, and its storage."""
    storage = bootstrapped([1])
    node = RawNode(Config(id=1, storage=storage, rng=random.Random(1), **options))
    node.campaign()
    work(node, storage)
    return node, storage


def work(node: RawNode, storage: MemoryStorage) -> list[Entry]:
    applied: list[Entry] = []
    while node.has_ready():
        ready = node.ready()
        storage.append(ready.entries)
        applied += ready.committed_entries
        advance(node, ready)
    return applied


class TestConfig:
    @pytest.mark.parametrize(
        ("options", "reason"),
        [
            ({"id": 0}, "raft id 0"),
            ({"id": 2**64}, "raft id"),
            ({"heartbeat_tick": 0}, "heartbeat_tick 0 must be greater than 0"),
            ({"election_tick": 1}, "election_tick 1 must be greater than heartbeat_tick 1"),
            ({"max_inflight_msgs": 0}, "max_inflight_msgs 0 must be"),
        ],
    )
    def test_invalid_config_is_rejected(self, options, reason):
        with pytest.raises(ValueError, match=reason):
            Config(**{"id": 1, "storage": MemoryStorage(), "rng": random.Random(1), **options})

    def test_ids_are_any_uint64(self):
        big = 2**64 - 1
        storage = bootstrapped([big])
        node = RawNode(Config(id=big, storage=storage, rng=random.Random(1)))
        node.campaign()
        work(node, storage)
        assert node.status().lead == big


class TestStart:
    def test_restart_resumes_from_stored_state(self):
        storage = bootstrapped([1, 2], term=4, vote=2, commit=3)
        storage.append([Entry(term=3, index=2), Entry(term=4, index=3, data=b"x")])
        node = RawNode(Config(id=1, storage=storage, rng=random.Random(1), applied=2))
        status = node.status()
        assert (status.term, status.vote, status.commit, status.applied) == (4, 2, 3, 2)
        ready = node.ready()
        assert [entry.data for entry in ready.committed_entries] == [b"x"]
        assert ready.hard_state is None
        assert not ready.must_sync

    def test_a_commit_index_ahead_of_the_log_is_lowered(self):
        node = RawNode(
            Config(id=1, storage=bootstrapped([1, 2], term=4, commit=9), rng=random.Random(1))
        )
        assert node.status().commit == 1

    def test_commit_index_is_raised_to_the_applied_index(self):
        storage = bootstrapped([1, 2], term=4, commit=2)
        storage.append([Entry(term=4, index=2), Entry(term=4, index=3)])
        node = RawNode(Config(id=1, storage=storage, rng=random.Random(1), applied=3))
        assert (node.status().commit, node.status().applied) == (3, 3)

    def test_state_ahead_of_the_log_is_refused(self):
        with pytest.raises(ValueError, match="applied 5 is beyond the last entry 1"):
            RawNode(Config(id=1, storage=bootstrapped([1]), rng=random.Random(1), applied=5))

    def test_node_with_empty_state_waits(self):
        node = RawNode(Config(id=3, storage=MemoryStorage(), rng=random.Random(1)))
        for _ in range(50):
            node.tick()
        assert not node.has_ready()
        assert node.status().role is Role.FOLLOWER

    def test_a_learner_does_not_campaign(self, make_group):
        group = make_group([1, 2], learners=[3])
        group.tick(3, 50)
        group[3].node.campaign()
        assert group[3].raft.role is Role.FOLLOWER


class TestStep:
    @pytest.mark.parametrize("name", ["APP", "HEARTBEAT", "SNAP", "VOTE", "PRE_VOTE"])
    @pytest.mark.parametrize("sender", [{"from_": 1, "term": 9}, {"from_": 2}, {"term": 9}])
    def test_requests_need_a_sender_and_a_term(self, name, sender):
        node = RawNode(Config(id=1, storage=MemoryStorage(), rng=random.Random(1)))
        with pytest.raises(StepInvalidMessage, match="must come from a peer in a term"):
            node.step(Message(type=MessageType.Value("MSG_" + name), to=1, **sender))
        assert not node.has_ready()

    def test_responses_from_unknown_nodes_are_rejected(self):
        node, _ = single()
        with pytest.raises(StepPeerNotFound, match="77 is not in the configuration"):
            node.step(Message(type=MessageType.MSG_APP_RESP, from_=77, to=1, term=1))

    def test_an_unknown_kind_of_message_is_ignored(self):
        node, _ = single()
        message = Message(from_=2, to=1, term=1)
        message.type = 99
        node.step(message)
        assert not node.has_ready()


class TestProposals:
    def test_proposals_are_dropped_without_a_leader(self, make_group):
        group = make_group([1, 2, 3])
        with pytest.raises(ProposalDropped, match="does not lead"):
            group[1].node.propose(b"x")
        group[1].node.campaign()
        with pytest.raises(ProposalDropped, match="does not lead"):
            group[1].node.propose(b"x")

    def test_leader_returns_the_index_of_a_proposal(self):
        node, storage = single()
        assert [node.propose(b"a"), node.propose(b"b")] == [3, 4]
        assert [(e.index, e.data) for e in work(node, storage)] == [(3, b"a"), (4, b"b")]

    def test_follower_drops_proposals(self, make_group):
        group = make_group([1, 2, 3])
        group.elect(1)
        with pytest.raises(ProposalDropped, match="does not lead"):
            group[2].node.propose(b"x")

    def test_forwarded_messages_do_not_loop(self, make_group):
        """Two nodes may each believe that the other is the leader."""
        group = make_group([1, 2, 3])
        group[1].raft.become_follower(1, 2)
        group[2].raft.become_follower(1, 1)
        group[1].node.read_index(b"r")
        for _ in range(10):
            group.work()
            group.deliver()
        group.work()
        assert group.messages == []

    def test_proposals_above_uncommitted_limit_are_dropped(self, make_group):
        group = make_group([1, 2, 3], max_uncommitted_size=100)
        leader = group.elect(1).node
        group.isolate(1)
        leader.propose(b"x" * 60)
        with pytest.raises(ProposalDropped, match="more than 100 bytes"):
            leader.propose(b"x" * 60)
        leader.propose(b"")
        group.heal()
        group.tick(1)
        group.settle()
        assert leader.propose(b"x" * 200)
        group.settle()
        assert [len(data) for data in group[3].data()] == [60, 200]

    def test_inherited_entries_do_not_raise_uncommitted_limit(self, make_group):
        group = make_group([1, 2, 3], max_uncommitted_size=100)
        group.elect(1).node.propose(b"x" * 60)
        group.work(1)
        group.deliver()
        group.work(2, 3)
        group.messages.clear()
        leader = group.elect(2).node
        assert [len(data) for data in group[2].data()] == [60]
        group.isolate(2)
        leader.propose(b"y" * 90)
        with pytest.raises(ProposalDropped):
            leader.propose(b"y" * 60)

    def test_uncommitted_size_resets_on_reelection(self, make_group):
        group = make_group([1, 2, 3], max_uncommitted_size=100)
        leader = group.elect(1).node
        group.isolate(1)
        leader.propose(b"x" * 60)
        group.work()
        group.elect(2)
        group.heal()
        group.tick(2)
        group.settle()
        group.elect(1)
        assert leader.propose(b"y" * 60)
        group.settle()
        assert group[3].data() == [b"y" * 60]

    def test_a_dropped_change_leaves_no_change_pending(self, make_group):
        group = make_group([1, 2, 3], max_uncommitted_size=20)
        leader = group.elect(1).node
        leader.propose(b"x" * 10)
        large = parse_change("v4")
        large.context = b"y" * 30
        with pytest.raises(ProposalDropped, match="more than 20 bytes"):
            leader.propose_conf_change(large)
        assert leader.propose_conf_change(parse_change("v4"))


class TestReady:
    def test_ready_numbers_increase_and_idle_ready_is_empty(self):
        node, _ = single()
        first = node.ready()
        advance(node, first)
        second = node.ready()
        assert second.number == first.number + 1
        assert [second.entries, second.messages, second.committed_entries] == [[], [], []]
        assert second.hard_state is None
        assert second.soft_state is None

    def test_commit_index_change_needs_no_sync(self):
        node, storage = single()
        node.propose(b"x")
        ready = node.ready()
        assert ready.must_sync
        storage.append(ready.entries)
        advance(node, ready)
        ready = node.ready()
        assert ready.hard_state == HardState(term=1, vote=1, commit=3)
        assert not ready.must_sync

    def test_entries_to_apply_are_limited(self):
        node, storage = single(max_committed_size_per_ready=250)
        for _ in range(5):
            node.propose(b"x" * 100)
        sizes: list[int] = []
        while node.has_ready():
            ready = node.ready()
            storage.append(ready.entries)
            sizes.append(len(ready.committed_entries))
            advance(node, ready)
        assert [size for size in sizes if size] == [2, 2, 1]

    def test_single_entry_above_the_limit_is_delivered(self):
        node, storage = single(max_committed_size_per_ready=10)
        node.propose(b"x" * 100)
        assert [len(e.data) for e in work(node, storage)] == [100]

    def test_several_readys_share_one_sync(self):
        node, storage = single()
        readys = []
        for data in (b"a", b"b", b"c"):
            node.propose(data)
            readys.append(node.ready())
        assert node.raft.log.committed == 2
        for ready in readys:
            storage.append(ready.entries)
        node.persisted(readys[-1])
        assert node.raft.log.committed == 5
        node.persisted(readys[0])
        assert [e.data for e in node.ready().committed_entries] == [b"a", b"b", b"c"]

    def test_slow_apply_does_not_block_writes(self):
        node, storage = single()
        given: list[int] = []
        for data in (b"a", b"b", b"c"):
            node.propose(data)
            while node.has_ready():
                ready = node.ready()
                storage.append(ready.entries)
                given += [entry.index for entry in ready.committed_entries]
                node.persisted(ready)
        assert given == [3, 4, 5]
        assert node.status().applied == 2
        node.applied(4)
        node.applied(5)
        assert node.status().applied == 5

    def test_older_applied_index_is_ignored(self):
        node, _ = single()
        node.applied(1)
        assert node.status().applied == 2


class TestMembership:
    def test_an_invalid_change_raises_everywhere_and_changes_nothing(self):
        node, _ = single()
        before = node.status().conf_state
        with pytest.raises(ValueError, match="removed all voters"):
            node.apply_conf_change(parse_change("r1"))
        assert node.status().conf_state == before

    def test_demoted_leader_steps_down(self, make_group):
        group = make_group([1, 2, 3])
        leader = group.elect(1).node
        leader.propose_conf_change(parse_change("l1"))
        group.settle()
        assert list(leader.status().conf_state.learners) == [1]
        assert group.leaders() == []

    def test_rejected_change_has_a_reason_and_is_not_logged(self, make_group):
        group = make_group([1])
        with pytest.raises(ProposalDropped, match="this node does not lead"):
            group[1].node.propose_conf_change(parse_change("v2"))
        leader = group.elect(1).node
        with pytest.raises(ProposalDropped, match="removed all voters"):
            leader.propose_conf_change(parse_change("r1"))
        assert leader.propose_conf_change(parse_change("v2")) == 3

    def test_conf_change_waits_for_inherited_entries(self, make_group):
        """The inherited log may hold a config change, and a second could split the majority."""
        group = make_group([1, 2, 3])
        group.elect(1)
        group[1].node.propose_conf_change(parse_change("v4"))
        inherited = group[1].raft.log.last_index()
        group.work(1)
        group.deliver()
        group.work(2, 3)
        group.isolate(1)
        group.deliver()
        leader = group[2]
        group.end_leases()
        leader.node.campaign()
        while leader.raft.role is not Role.LEADER:
            group.work(2, 3)
            group.deliver()
        with pytest.raises(ProposalDropped, match=f"may wait at index {inherited}"):
            leader.node.propose_conf_change(parse_change("v5"))
        group.settle()
        assert list(leader.conf_state.voters) == [1, 2, 3, 4]
        assert leader.node.propose_conf_change(parse_change("v5"))

    def test_caught_up_new_leader_changes_config_immediately(self, make_group):
        group = make_group([1, 2, 3])
        leader = group[1]
        leader.node.campaign()
        while leader.raft.role is not Role.LEADER:
            group.work()
            group.deliver()
        assert leader.raft.log.applied == 1
        leader.node.propose_conf_change(parse_change("v4"))
        group.settle()
        assert list(leader.conf_state.voters) == [1, 2, 3, 4]

    def test_a_group_grows_from_one_to_five_and_shrinks_to_one(self, make_group):
        group = make_group([1])
        group.elect(1)
        for id_ in (2, 3, 4, 5):
            group.add(id_)
            group[1].node.propose_conf_change(parse_change(f"v{id_}"))
            group.settle()
        assert list(group[5].conf_state.voters) == [1, 2, 3, 4, 5]
        for id_ in (4, 3, 2, 1):
            group[1].node.propose_conf_change(parse_change(f"r{id_}"))
            group.settle()
        assert group.leaders() == []
        for _ in range(20):
            group.tick(5)
            group.settle()
        assert group.leaders() == [5]
        group[5].node.propose(b"alone")
        group.settle()
        assert group[5].data()[-1] == b"alone"
        assert list(group[5].node.status().conf_state.voters) == [5]

    def test_a_removed_transferee_ends_the_transfer(self, make_group):
        group = make_group([1, 2, 3])
        leader = group.elect(1).node
        group.isolate(3)
        leader.propose_conf_change(parse_change("r3"))
        leader.transfer_leader(3)
        group.settle()
        assert leader.status().lead_transferee == 0
        assert leader.propose(b"again")


class TestReads:
    def test_smaller_quorum_releases_pending_reads(self, make_group):
        group = make_group([1, 2], index=2)
        leader = group.elect(1)
        leader.node.propose_conf_change(parse_change("r2"))
        group.work(1)
        group.deliver()
        group.work(2)
        leader.node.read_index(b"r")
        group.cut = {(2, 1)}  # drop all further replies from the follower
        group.messages, acknowledged = [], group.messages
        for message in acknowledged:
            leader.node.step(message)
        group.settle()
        assert leader.node.status().conf_state.voters == [1]
        assert [read.request_ctx for read in leader.read_states] == [b"r"]

    def test_heartbeat_reply_does_not_confirm_later_reads(self, make_group):
        """A heartbeat reply must not confirm future reads, even with an inflated number."""
        group = make_group([1, 2, 3])
        leader = group.elect(1)
        leader.node.read_index(b"first")
        leader.node.step(
            Message(
                type=MessageType.MSG_HEARTBEAT_RESP, from_=2, to=1, term=1,
                context=(100).to_bytes(8, "big"),
            )
        )  # fmt: skip
        group.isolate(1)
        leader.node.read_index(b"second")
        group.settle()
        assert [read.request_ctx for read in leader.read_states] == [b"first"]

    def test_a_read_is_not_answered_by_learners(self, make_group):
        group = make_group([1, 2, 3], learners=[4, 5])
        leader = group.elect(1)
        group.isolate(2, 3)
        leader.node.read_index(b"r")
        group.settle()
        assert leader.read_states == []

    def test_read_sees_earlier_acknowledged_writes(self, make_group):
        group = make_group([1, 2, 3])
        leader = group.elect(1)
        index = leader.node.propose(b"x")
        group.settle()
        group[3].node.read_index(b"r")
        group.settle()
        assert group[3].read_states[0].index >= index

    def test_next_heartbeat_recovers_a_lost_read_round(self, make_group):
        group = make_group([1, 2, 3])
        leader = group.elect(1)
        group.isolate(1)
        leader.node.read_index(b"r")
        group.settle()
        group.heal()
        assert leader.read_states == []
        group.tick(1)
        group.settle()
        assert [read.request_ctx for read in leader.read_states] == [b"r"]

    def test_reelected_leader_drops_reads_of_earlier_term(self, make_group):
        """Another leader may have committed more entries before the read was requested."""
        group = make_group([1, 2, 3])
        old = group.elect(1)
        group.isolate(1)
        old.node.read_index(b"asked of the old leader")
        group.work(1)
        group.elect(2).node.propose(b"new")
        group.settle()
        group.heal()
        group.tick(2)
        group.settle()
        group.elect(1)
        group.tick(1)
        old.node.read_index(b"asked of the new one")
        group.settle()
        assert [read.request_ctx for read in old.read_states] == [b"asked of the new one"]

    def test_read_is_not_answered_without_a_leader(self, make_group):
        group = make_group([1, 2, 3])
        group[1].node.read_index(b"r")
        assert not group[1].node.has_ready()

    def test_a_single_voter_waits_for_its_own_commit_too(self):
        """After a restart, the stored commit index may be behind acknowledged writes."""
        storage = bootstrapped([1], term=1, commit=1)
        storage.append([Entry(term=1, index=2, data=b"acknowledged")])
        node = RawNode(Config(id=1, storage=storage, rng=random.Random(1)))
        node.campaign()
        for _ in ("pre-vote", "vote"):
            advance(node, node.ready())
        assert node.status().role is Role.LEADER
        node.read_index(b"r")
        states = []
        while node.has_ready():
            ready = node.ready()
            storage.append(ready.entries)
            states += ready.read_states
            advance(node, ready)
        assert [state.index for state in states] == [3]


class TestSnapshots:
    def test_inactive_follower_is_sent_no_snapshot(self, make_group):
        group = make_group([1, 2, 3], election_tick=4)
        leader = group.elect(1)
        group.isolate(3)
        leader.node.propose(b"x")
        for _ in range(10):
            group.tick(1)
            group.settle()
        leader.storage.compact(3)
        leader.node.report_unreachable(3)
        leader.node.propose(b"y")
        group.settle()
        assert not any(m.type == MessageType.MSG_SNAP for m in group.lost)

    def test_old_snapshot_is_answered_with_the_commit_index(self, make_group):
        group = make_group([1, 2])
        group.elect(1)
        old = Snapshot(index=1, term=1, conf_state=ConfState(voters=[1, 2]))
        group[2].node.step(Message(type=MessageType.MSG_SNAP, from_=1, to=2, term=1, snapshot=old))
        (answer,) = group[2].work()
        assert (answer.type, answer.index) == (MessageType.MSG_APP_RESP, 2)

    def test_old_snapshot_acknowledges_only_committed_entries(self):
        storage = bootstrapped([1, 2], term=2)
        storage.append([Entry(term=2, index=2), Entry(term=2, index=3)])
        node = RawNode(Config(id=2, storage=storage, rng=random.Random(1)))
        old = Snapshot(index=1, term=1, conf_state=ConfState(voters=[1, 2]))
        node.step(Message(type=MessageType.MSG_SNAP, from_=1, to=2, term=2, snapshot=old))
        assert [m.index for m in node.ready().messages_after_append] == [1]

    def test_append_below_snapshot_returns_commit_index(self):
        storage = MemoryStorage()
        state = ConfState(voters=[1, 2])
        storage.apply_snapshot(Snapshot(index=5, term=2, conf_state=state))
        storage.set_hard_state(HardState(term=2, commit=5))
        node = RawNode(Config(id=2, storage=storage, rng=random.Random(1)))
        node.step(
            Message(type=MessageType.MSG_APP, from_=1, to=2, term=2, index=3, log_term=1, commit=4)
        )
        (answer,) = node.ready().messages_after_append
        assert (answer.index, answer.reject) == (5, False)

    def test_snapshot_matching_the_log_only_advances_commit(self, make_group):
        group = make_group([1, 2, 3])
        group.elect(1)
        group[1].node.propose(b"x")
        group.work(1)
        group.deliver()
        group.work(2)
        assert group[2].raft.log.committed == 2
        group[2].node.step(
            Message(
                type=MessageType.MSG_SNAP, from_=1, to=2, term=1,
                snapshot=Snapshot(index=3, term=1, conf_state=ConfState(voters=[1, 2, 3])),
            )
        )  # fmt: skip
        ready = group[2].node.ready()
        assert ready.snapshot is None
        assert [entry.data for entry in ready.committed_entries] == [b"x"]

    def test_new_node_accepts_snapshot_from_before_it_joined(self, make_group):
        group = make_group([1], index=2)
        leader = group.elect(1)
        before = leader.storage.newest
        leader.node.propose_conf_change(parse_change("v2"))
        leader.node.propose(b"x")
        group.settle()
        leader.storage.newest = before
        leader.storage.compact(3)
        group.add(2)
        leader.node.report_snapshot(2, ok=False)
        group.tick(1)
        group.settle()
        assert list(group[2].conf_state.voters) == [1, 2]
        assert group[2].data()[-1] == b"x"

    def test_snapshot_discards_a_conflicting_tail(self):
        """The log has a conflicting entry at the snapshot's index (hashicorp/raft#704)."""
        storage = bootstrapped([1, 2], term=2)
        storage.append([Entry(term=1, index=index) for index in range(2, 8)])
        node = RawNode(Config(id=2, storage=storage, rng=random.Random(1)))
        snapshot = Snapshot(index=5, term=2, conf_state=ConfState(voters=[1, 2]))
        node.step(Message(type=MessageType.MSG_SNAP, from_=1, to=2, term=2, snapshot=snapshot))
        ready = node.ready()
        assert ready.snapshot == snapshot
        storage.apply_snapshot(snapshot)
        advance(node, ready)
        assert (storage.last_index(), node.status().applied) == (5, 5)
        assert [m.index for m in ready.messages_after_append] == [5]

    @pytest.mark.parametrize("written_first", [True, False])
    def test_no_campaign_while_snapshot_is_written_or_applied(self, written_first):
        storage = bootstrapped([1, 2])
        node = RawNode(Config(id=2, storage=storage, rng=random.Random(1)))
        snapshot = Snapshot(index=5, term=2, conf_state=ConfState(voters=[1, 2]))
        node.step(Message(type=MessageType.MSG_SNAP, from_=1, to=2, term=2, snapshot=snapshot))
        ready = node.ready()
        node.campaign()
        assert node.status().role is Role.FOLLOWER
        storage.apply_snapshot(snapshot)
        done = [lambda: node.persisted(ready), lambda: node.applied(5)]
        first, second = done if written_first else reversed(done)
        first()
        node.campaign()
        assert node.status().role is Role.FOLLOWER
        second()
        node.campaign()
        assert node.status().role is Role.PRE_CANDIDATE

    def test_snapshot_and_later_entries_can_share_a_ready(self):
        storage = bootstrapped([1, 2])
        node = RawNode(Config(id=2, storage=storage, rng=random.Random(1)))
        snapshot = Snapshot(index=5, term=2, conf_state=ConfState(voters=[1, 2]))
        node.step(Message(type=MessageType.MSG_SNAP, from_=1, to=2, term=2, snapshot=snapshot))
        node.step(
            Message(
                type=MessageType.MSG_APP, from_=1, to=2, term=2, index=5, log_term=2, commit=6,
                entries=[Entry(term=2, index=6)],
            )
        )  # fmt: skip
        ready = node.ready()
        assert (ready.snapshot, [e.index for e in ready.entries]) == (snapshot, [6])
        assert ready.committed_entries == []
        storage.apply_snapshot(snapshot)
        storage.append(ready.entries)
        advance(node, ready)
        assert [e.index for e in node.ready().committed_entries] == [6]

    def test_report_on_follower_or_unknown_peer_is_ignored(self):
        node, _ = single()
        node.report_snapshot(9, ok=True)
        node.report_unreachable(9)
        follower = RawNode(Config(id=2, storage=bootstrapped([1, 2]), rng=random.Random(1)))
        follower.report_snapshot(1, ok=False)
        follower.report_unreachable(1)
        assert not follower.has_ready()


class TestStatus:
    def test_only_leader_status_has_progress_of_all_peers(self, make_group):
        group = make_group([1, 2], learners=[3])
        group.elect(1)
        status = group[1].node.status()
        assert (status.role, status.lead, status.term, status.commit) == (Role.LEADER, 1, 1, 2)
        assert list(status.conf_state.learners) == [3]
        assert status.progress[3].is_learner
        assert status.progress[2].match == 2
        assert status.progress[2].recent_active
        assert group[2].node.status().progress == {}


class TestTransfer:
    def test_status_shows_the_transferee(self, make_group):
        group = make_group([1, 2, 3])
        leader = group.elect(1).node
        leader.transfer_leader(2)
        assert leader.status().lead_transferee == 2
        leader.transfer_leader(3)
        assert leader.status().lead_transferee == 3

    @pytest.mark.parametrize(("node", "transferee"), [(1, 1), (1, 9), (2, 3)])
    def test_impossible_transfer_is_ignored(self, make_group, node, transferee):
        group = make_group([1, 2, 3])
        group.elect(1)
        group[node].node.transfer_leader(transferee)
        assert group[node].node.status().lead_transferee == 0
        assert not group[node].node.has_ready()

    def test_leadership_is_not_transferred_to_a_learner(self, make_group):
        group = make_group([1, 2], learners=[3])
        leader = group.elect(1).node
        leader.transfer_leader(3)
        assert leader.status().lead_transferee == 0

    def test_transfer_expires_after_one_election_timeout(self, make_group):
        group = make_group([1, 2, 3], election_tick=5)
        leader = group.elect(1).node
        group.isolate(3)
        group.tick(1, 4)
        leader.transfer_leader(3)
        group.tick(1, 4)
        assert leader.status().lead_transferee == 3
        group.settle()
        group.tick(1)
        assert (leader.status().role, leader.status().lead_transferee) == (Role.LEADER, 0)
