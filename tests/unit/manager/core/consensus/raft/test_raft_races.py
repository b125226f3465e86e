"""Raft stays safe and makes progress if messages are late or repeated, or if disks are slow."""

import pytest

from swarm import api
from swarm.api import ConfState, Entry, Message, Snapshot
from swarm.manager.core.consensus.raft import Role
from swarm.manager.core.consensus.raft.errors import Compacted, ProposalDropped
from swarm.manager.core.consensus.raft.progress import ProgressState
from tests.support.cores.raft_driver import end_lease, parse_change


def receive(member, kind, from_, term, **fields) -> None:
    member.node.step(Message(type=kind, from_=from_, to=member.raft.id, term=term, **fields))


def answers(member, kind, from_, term, **fields) -> list[Message]:
    receive(member, kind, from_, term, **fields)
    return member.work()


def append(member, term, first, last, previous_term=1, commit=0) -> None:
    entries = [Entry(index=index, term=term) for index in range(first, last + 1)]
    fields = {"index": first - 1, "log_term": previous_term, "entries": entries, "commit": commit}
    receive(member, api.MSG_APP, 2, term, **fields)


def install(member, index) -> None:
    snapshot = Snapshot(index=index, term=2, conf_state=ConfState(voters=[1, 2, 4]))
    receive(member, api.MSG_SNAP, 2, 2, snapshot=snapshot)


@pytest.fixture
def group(make_group):
    """Return three nodes. Node 1 leads in term 1, and all have committed entry 2."""
    group = make_group([1, 2, 3])
    group.elect(1)
    return group


class TestElections:
    @pytest.mark.parametrize("kind", [api.MSG_VOTE, api.MSG_PRE_VOTE])
    def test_vote_is_repeated_only_for_the_same_candidate(self, make_group, kind):
        voter = make_group([1, 2, 3])[1]
        answers(voter, api.MSG_VOTE, 2, 5, index=1, log_term=1)
        assert not answers(voter, kind, 2, 5, index=1, log_term=1)[0].reject
        assert answers(voter, kind, 3, 5, index=1, log_term=1)[0].reject

    def test_pre_candidate_learns_the_term_from_a_rejection(self, group):
        group.isolate(1)
        answers(group[3], api.MSG_HEARTBEAT, 1, 7)
        end_lease(group[3].node)
        group[2].node.campaign()
        group.settle()
        assert (group[2].raft.term, group[2].raft.role) == (7, Role.FOLLOWER)

    def test_lease_lasts_exactly_one_election_timeout(self, group):
        group[2].raft.randomized_election_timeout = 19
        group.tick(2, 9)
        assert answers(group[2], api.MSG_PRE_VOTE, 3, 2, index=2, log_term=1) == []
        group.tick(2)
        assert not answers(group[2], api.MSG_PRE_VOTE, 3, 2, index=2, log_term=1)[0].reject

    def test_started_node_waits_for_a_whole_timeout(self, make_group):
        group = make_group([1, 2, 3])
        group.tick(1, 9)
        assert not group[1].node.has_ready()

    def test_leader_does_not_campaign(self, group):
        group[1].node.campaign()
        assert not group[1].node.has_ready()

    def test_late_winner_has_a_whole_timeout_to_be_heard(self, make_group):
        group = make_group([1, 2, 3])
        group[1].node.campaign()
        group.work()
        answers(group[1], api.MSG_PRE_VOTE_RESP, 2, 1)
        group.tick(1, 9)
        answers(group[1], api.MSG_VOTE_RESP, 2, 1)
        group.tick(1, 9)
        assert group.leaders() == [1]
        group.work()
        group.tick(1)
        assert (group.leaders(), group[1].work()) == ([], [])

    def test_new_term_is_saved_even_if_nothing_is_sent(self, make_group):
        member = make_group([1, 2, 3])[1]
        receive(member, api.MSG_APP_RESP, 2, 7)
        assert member.node.has_ready()
        assert member.node.ready().hard_state.term == 7

    def test_candidate_continues_after_learning_a_commit(self, group):
        group.cut = {(2, 1), (3, 1)}
        group[1].node.propose(b"x")
        group.settle()
        answers(group[3], api.MSG_HEARTBEAT, 1, 1, commit=3)
        end_lease(group[3].node)
        (rejection,) = answers(group[3], api.MSG_VOTE, 2, 1)
        group[2].node.campaign()
        group[2].node.step(rejection)
        assert (group[2].raft.log.committed, group[2].raft.role) == (3, Role.PRE_CANDIDATE)

    def test_repeated_transfer_does_not_block_writes_longer(self, group):
        group.isolate(3)
        for _ in range(10):
            group[1].node.transfer_leader(3)
            group.tick(1)
            group.settle()
        assert group[1].node.propose(b"x")

    def test_transferee_campaigns_only_with_the_whole_log(self, group):
        group[1].node.propose(b"x")
        group[1].node.propose(b"y")
        group[1].node.transfer_leader(2)
        for index in (3, 4):
            sent = answers(group[1], api.MSG_APP_RESP, 2, 1, index=index)
            assert any(message.type == api.MSG_TIMEOUT_NOW for message in sent) == (index == 4)


class TestReplication:
    def test_late_reports_leave_a_healthy_follower_alone(self, group):
        assert answers(group[1], api.MSG_APP_RESP, 2, 1, index=2, reject=True) == []
        group[1].node.report_snapshot(2, ok=False)
        assert group[1].node.status().progress[2].state is ProgressState.REPLICATE

    def test_snapshot_is_sent_once_despite_late_reports(self, group):
        group.isolate(3)
        for data in (b"x", b"y", b"z"):
            group[1].node.propose(data)
        group.settle()
        group[1].storage.compact(5)
        (sent,) = answers(group[1], api.MSG_APP_RESP, 3, 1, index=5, reject=True, reject_hint=2)
        assert sent.type == api.MSG_SNAP
        group[1].node.report_unreachable(3)
        assert answers(group[1], api.MSG_APP_RESP, 3, 1, index=4) == []
        group[1].node.report_snapshot(3, ok=True)
        (sent,) = answers(group[1], api.MSG_HEARTBEAT_RESP, 3, 1)
        assert (sent.type, sent.index) == (api.MSG_APP, 5)

    def test_late_snapshot_does_not_replace_a_newer_one(self, make_group):
        member = make_group([1, 2, 3], index=9)[1]
        install(member, 5)
        ready = member.node.ready()
        assert (ready.snapshot, ready.messages_after_append[0].index) == (None, 9)

    def test_uncommitted_data_may_fill_the_limit_exactly(self, make_group):
        node = make_group([1, 2, 3], max_uncommitted_size=4).elect(1).node
        node.propose(b"12")
        node.propose(b"34")
        with pytest.raises(ProposalDropped):
            node.propose(b"5")

    def test_empty_entry_is_accepted_beyond_the_limit(self, make_group):
        node = make_group([1, 2, 3], max_uncommitted_size=4).elect(1).node
        assert [node.propose(b"12345"), node.propose(b"")] == [3, 4]

    def test_former_leader_forwards_a_read(self, group):
        (sent,) = answers(group[2], api.MSG_READ_INDEX, 3, 0, context=b"r")
        assert (sent.from_, sent.to) == (3, 1)

    def test_pending_reads_need_the_quorum_of_the_new_voters(self, group):
        leader = group[1]
        group.isolate(3)
        leader.node.read_index(b"old")
        group.settle()
        leader.node.read_index(b"a")
        leader.node.read_index(b"b")
        leader.node.apply_conf_change(parse_change("v4"))
        group.settle()
        answers(leader, api.MSG_HEARTBEAT_RESP, 4, 1, context=b"garbage")
        assert [state.request_ctx for state in leader.read_states] == [b"old"]
        group.heal()
        group.tick(1)
        group.settle()
        assert [state.request_ctx for state in leader.read_states] == [b"old", b"a", b"b"]


class TestSlowDisk:
    @pytest.fixture
    def member(self, make_group):
        """Return a follower that has the uncommitted entries 2 to 5 of term 1 on its disk."""
        member = make_group([1, 2, 3])[1]
        append(member, 1, 2, 5)
        member.work()
        return member

    def test_leader_counts_only_its_finished_writes(self, make_group):
        leader = make_group([1]).elect(1)
        writes = [(leader.node.propose(data), leader.node.ready()) for data in (b"x", b"y")]
        for index, ready in writes:
            leader.save(ready)
            leader.node.persisted(ready)
            assert leader.node.status().commit == index

    def test_unwritten_entries_are_not_applied_with_older_ones(self, member):
        append(member, 1, 6, 9, commit=4)
        assert [entry.index for entry in member.node.ready().committed_entries] == [2, 3, 4]

    def test_conflict_keeps_the_unwritten_entries_before_it(self, member):
        append(member, 1, 6, 8)
        append(member, 2, 7, 7)
        written = member.node.ready().entries
        assert [(entry.index, entry.term) for entry in written] == [(6, 1), (7, 2)]

    def test_overwritten_entries_on_the_disk_no_longer_match(self, member):
        append(member, 2, 3, 3)
        append(member, 3, 6, 6)
        assert [answer.reject for answer in member.work()] == [False, True]

    def test_unwritten_snapshot_hides_the_old_log(self, member):
        install(member, 4)
        log = member.raft.log
        assert [log.known_term(index) for index in (3, 4, 5)] == [0, 2, 0]
        with pytest.raises(Compacted):
            log.slice(4, 5)

    def test_members_change_only_when_the_snapshot_is_applied(self, member):
        append(member, 1, 6, 6, commit=5)
        member.node.ready()
        install(member, 9)
        member.node.ready()
        member.node.applied(5)
        assert member.node.status().conf_state.voters == [1, 2, 3]
        member.node.applied(9)
        assert member.node.status().conf_state.voters == [1, 2, 4]
