"""Tests for reconciling Raft membership with the desired node roles."""

import pytest

from swarm import api
from swarm.manager.core.cluster.roles import (
    Membership,
    ProposeConfChange,
    SetRole,
    TransferLeadership,
)
from swarm.manager.core.consensus.raft import Role, Status
from swarm.manager.core.consensus.raft.progress import Progress, ProgressState

MANAGER, WORKER = api.NODE_ROLE_MANAGER, api.NODE_ROLE_WORKER


class Group:
    """A fake Raft group as seen by its leader, member 1."""

    def __init__(self, voters: int = 3) -> None:
        self.rows: dict[str, api.Node] = {}
        self.all_members: dict[int, api.Member] = {}
        self.away: set[int] = set()
        self.match: dict[int, int] = {}
        self.now = 0.0
        self.membership = Membership()
        for number in range(1, voters + 1):
            self.node(f"m{number}", MANAGER, MANAGER)
            self.member(number, f"m{number}")

    # These methods stand in for the store.

    def node(self, name, spec=None, role=None):
        if spec is not None:
            self.rows[name] = api.Node(id=name, spec=api.NodeSpec(role=spec), role=role)
            self.membership.node_changed(name, self.rows[name])
        return self.rows.get(name)

    def current_members(self):
        return [member for member in self.all_members.values() if not member.removed]

    def member(self, raft_id, node_id, learner=False):
        self.all_members[raft_id] = api.Member(
            id=str(raft_id), raft_id=raft_id, node_id=node_id, learner=learner, address="h:2378"
        )
        self.match[raft_id] = 1_000

    def want(self, name, role):
        self.node(name, role, self.rows[name].role)

    def status(self) -> Status:
        there = self.current_members()
        voters = [m.raft_id for m in there if not m.learner]
        learners = [m.raft_id for m in there if m.learner]
        progress = {
            m.raft_id: Progress(
                match=self.match[m.raft_id],
                next=self.match[m.raft_id] + 1,
                state=ProgressState.REPLICATE,
                recent_active=m.raft_id not in self.away,
                is_learner=m.learner,
                paused=False,
            )
            for m in there
        }
        conf_state = api.ConfState(voters=voters, learners=learners)
        return Status(1, Role.LEADER, 2, 1, 1, 0, 1_000, 1_000, 1_000, conf_state, progress)

    def decide(self):
        return self.membership.decide(self, self.status(), self.now, 0)

    def step(self):
        """Make one membership decision and apply it."""
        decision = self.decide()
        for change in decision.roles:
            self.node(change.node_id, self.rows[change.node_id].spec.role, change.role)
        if isinstance(decision.raft, ProposeConfChange):
            member = api.Member()
            context = api.MemberChange.FromString(decision.raft.conf_change.context)
            member.CopyFrom(context.member)
            change = decision.raft.conf_change.single
            assert change.node_id == member.raft_id
            assert member.removed == (change.type == api.CONF_CHANGE_REMOVE_NODE)
            self.all_members[member.raft_id] = member
            self.membership.conf_change_done()
        return decision

    def rest(self):
        return [m.node_id for m in self.current_members()]


@pytest.fixture
def group():
    return Group()


def kind(decision):
    return decision.raft.conf_change.single.type


def test_nothing_to_do(group):
    decision = group.decide()
    assert (decision.roles, decision.raft, decision.again_at) == ([], None, None)


def test_promotion_sets_role_then_adds_vote_when_caught_up(group):
    group.node("w", WORKER, WORKER)
    group.want("w", MANAGER)
    assert group.step().roles == [SetRole("w", MANAGER)]
    group.member(9, "w", learner=True)
    group.match[9] = 800
    decision = group.step()
    assert decision.raft is None
    assert decision.again_at == group.now + 1, "its progress is no store change"
    group.match[9] = 900
    decision = group.step()
    assert kind(decision) == api.CONF_CHANGE_ADD_NODE
    assert not group.all_members[9].learner
    assert group.all_members[9].address == "h:2378"
    assert group.decide().raft is None


def test_demotion_removes_vote_before_role(group):
    group.want("m2", WORKER)
    decision = group.step()
    assert decision.roles == []
    assert kind(decision) == api.CONF_CHANGE_REMOVE_NODE
    assert group.step().roles == [SetRole("m2", WORKER)]
    assert group.rest() == ["m1", "m3"]


def test_leader_transfers_leadership_before_removal(group):
    group.want("m1", WORKER)
    group.match[2] = 990
    decision = group.decide()
    assert decision.raft == TransferLeadership(3, "its node was demoted")
    # A leadership transfer can fail silently, so it must be retried.
    group.now = decision.again_at = group.now + 2.0
    assert isinstance(group.decide().raft, TransferLeadership)


def test_demotions_run_one_by_one_with_the_leader_last():
    group = Group(voters=5)
    for name in ("m1", "m4", "m5"):
        group.want(name, WORKER)
    assert kind(group.step()) == api.CONF_CHANGE_REMOVE_NODE
    assert group.rest() == ["m1", "m2", "m3", "m5"]
    group.step()
    assert group.rest() == ["m1", "m2", "m3"]
    assert isinstance(group.decide().raft, TransferLeadership)


def test_removal_without_quorum_waits_and_is_logged_once(group):
    group.away = {3}
    group.want("m2", WORKER)
    assert group.decide().raft is None
    group.now = 6.0
    (notice,) = group.decide().notices
    assert "Manager m2 can't be removed yet" in notice
    assert "only 1 of the other 2 managers can be reached" in notice
    group.now = 20.0
    assert group.decide().notices == []
    group.away = set()
    assert kind(group.decide()) == api.CONF_CHANGE_REMOVE_NODE


def test_a_dead_manager_can_be_demoted(group):
    group.away = {3}
    group.want("m3", WORKER)
    group.step()
    assert group.rest() == ["m1", "m2"]


def test_the_last_manager_stays():
    group = Group(voters=1)
    group.want("m1", WORKER)
    assert group.decide().raft is None
    assert group.decide().roles == []


def test_a_removed_nodes_member_is_removed(group):
    del group.rows["m3"]
    group.membership.node_changed("m3", None)
    decision = group.step()
    assert "its node was removed" in decision.raft.reason
    assert group.rest() == ["m1", "m2"]


def test_rejoined_node_loses_its_old_raft_id_first(group):
    group.away = {3}
    group.member(8, "m3", learner=True)
    decision = group.step()
    assert kind(decision) == api.CONF_CHANGE_REMOVE_NODE
    assert group.all_members[3].removed
    assert kind(group.step()) == api.CONF_CHANGE_ADD_NODE
    assert not group.all_members[8].learner


def test_a_silent_learner_is_removed_after_a_minute(group):
    group.node("w", MANAGER, MANAGER)
    group.member(9, "w", learner=True)
    group.away = {9}
    for group.now in (1.0, 30.0, 60.9):
        assert group.decide().raft is None
    group.away = set()
    group.match[9] = 1
    assert group.decide().raft is None
    group.away = {9}
    group.now = 119.0
    assert group.decide().raft is None, "it was active in between"
    group.now = 121.0
    assert "didn't answer for 60 s" in group.decide().raft.reason


def test_no_voter_is_added_that_would_cost_the_quorum(group):
    group.node("w", MANAGER, MANAGER)
    group.member(9, "w", learner=True)
    group.away = {2, 3}
    assert group.decide().raft is None


def test_pending_change_blocks_others_until_its_timeout(group):
    group.want("m2", WORKER)
    assert group.decide().raft is not None
    group.now = 9.0
    decision = group.decide()
    assert (decision.raft, decision.again_at) == (None, 10.0)
    group.now = 10.0
    assert group.decide().raft is not None


def test_postponed_removal_of_a_removed_node_is_retried(group):
    """Raft marks all peers as inactive for a moment after each election timeout."""
    del group.rows["m3"]
    group.away = {2, 3}
    decision = group.decide()
    assert (decision.raft, decision.again_at) == (None, 1.0)
    group.away = {3}
    group.step()
    assert group.rest() == ["m1", "m2"]
    assert group.decide().again_at is None


def test_leadership_goes_to_a_manager_that_answers():
    group = Group(voters=5)
    group.away = {2}
    group.want("m1", WORKER)
    assert group.decide().raft.to == 3


def test_demoted_learner_is_removed_and_never_votes(group):
    group.node("w", WORKER, MANAGER)
    group.member(9, "w", learner=True)
    assert kind(group.decide()) == api.CONF_CHANGE_REMOVE_NODE


@pytest.mark.parametrize("is_deleted", [False, True])
def test_postponed_removal_does_not_block_that_of_a_dead_one(group, is_deleted):
    group.away = {3}
    for name in ("m2", "m3"):
        group.want(name, WORKER)
        if is_deleted:
            del group.rows[name]
    group.step()
    assert group.rest() == ["m1", "m2"]
