"""Tests for detecting failed nodes from missed heartbeats."""

import pytest

from swarm import api
from swarm.manager.core.dispatcher.liveness import (
    DEREGISTERED,
    NOT_RESTARTED,
    RESTARTING,
    SILENT,
    Liveness,
)
from swarm.manager.core.store import Draft, Store
from swarm.model.cluster.scale import Scale
from swarm.model.limits import RESTARTS_PER_NODE

NAMES = "abcde"


class Leader:
    """A store with nodes and a failure detector that monitors them."""

    def __init__(self, state=api.NODE_STATE_READY, names=NAMES, **scale):
        self.store = Store(check_mutation=True)
        self.liveness = Liveness(scale=Scale(**scale))
        self.index = 0
        self.write(lambda d: d.create(api.Cluster(id="c", spec=api.ClusterSpec())), 0.0)
        for name in names:
            node = api.Node(id=name, status=api.NodeStatus(state=state))
            self.write(lambda d, node=node: d.create(node), 0.0)
        self.liveness.start(self.store, 100.0)

    def write(self, change, now):
        draft = Draft(self.store)
        change(draft)
        self.index += 1
        payload = api.LogPayload(transactions=draft.transactions())
        applied = self.store.apply(self.index, 1, payload)
        self.liveness.apply_changes(applied.changes, self.store, now)

    def set_state(self, name, state, now):
        node = api.Node()
        node.CopyFrom(self.store.node(name))
        node.status.state = state
        self.write(lambda d: d.replace(node), now)

    def due(self, now):
        report = self.liveness.due_transitions(now)
        return {t.node_id: (t.state, t.message) for t in report.transitions}

    def hear(self, names, at):
        for name in names:
            self.liveness.record_heartbeat(name, at)


@pytest.fixture
def leader():
    return Leader()


def test_node_is_down_exactly_at_heartbeat_timeout(leader):
    leader.hear(NAMES, 101.0)
    leader.hear("abcd", 105.0)
    assert leader.due(105.4) == {}
    assert leader.due(105.5) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_new_leader_gives_every_node_a_full_timeout(leader):
    leader.hear("abc", 104.0)
    assert leader.due(104.4) == {}
    assert sorted(leader.due(104.5)) == ["d", "e"]


def test_down_transition_repeats_until_stored(leader):
    leader.hear("abcd", 104.0)
    assert "e" in leader.due(105.0)
    assert "e" in leader.due(105.1)
    leader.set_state("e", api.NODE_STATE_DOWN, 105.2)
    assert leader.due(105.2) == {}


def test_down_node_is_ready_after_a_heartbeat(leader):
    leader.hear("abcd", 104.0)
    leader.due(105.0)
    leader.set_state("e", api.NODE_STATE_DOWN, 105.1)
    leader.hear("e", 107.0)
    assert leader.due(107.0) == {"e": (api.NODE_STATE_READY, "")}
    leader.set_state("e", api.NODE_STATE_READY, 107.1)
    leader.hear("abcd", 111.0)
    assert leader.due(111.4) == {}
    assert leader.due(111.5) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_heartbeat_cancels_a_pending_down_transition(leader):
    leader.hear("abcd", 104.0)
    assert "e" in leader.due(105.0)
    leader.hear("e", 105.1)
    assert leader.due(105.2) == {}


def test_new_node_is_ready_after_its_first_heartbeat():
    leader = Leader(state=api.NODE_STATE_UNKNOWN)
    assert leader.due(100.1) == {}
    leader.hear("a", 100.2)
    assert leader.due(100.2) == {"a": (api.NODE_STATE_READY, "")}
    leader.write(lambda d: d.create(api.Node(id="new")), 101.0)
    leader.hear(["new"], 101.5)
    assert "new" in leader.due(101.5)


def test_deregistered_node_is_down_despite_old_heartbeat(leader):
    leader.hear("a", 101.0)
    leader.liveness.deregister_node("a", 102.0)
    assert leader.due(102.0) == {"a": (api.NODE_STATE_DOWN, DEREGISTERED)}
    leader.hear("a", 101.5)
    assert leader.due(102.1) == {"a": (api.NODE_STATE_DOWN, DEREGISTERED)}
    leader.hear("a", 103.0)
    assert leader.due(103.0) == {}


def test_stale_deregistration_is_ignored(leader):
    leader.hear("a", 103.0)
    leader.liveness.deregister_node("a", 102.0)
    assert leader.due(103.0) == {}


def test_manager_stall_extends_all_deadlines(leader):
    leader.hear("abcd", 104.0)
    leader.liveness.extend_deadlines(3.0)
    assert leader.due(107.4) == {}
    leader.hear("abcd", 107.4)
    assert sorted(leader.due(107.5)) == ["e"]
    leader.hear("abcd", 108.0)
    assert "a" not in leader.due(112.4), "what is heard later has no credit, and needs none"
    assert "a" in leader.due(112.5) or leader.due(114.5)


def test_silent_majority_gets_two_extra_periods(leader):
    leader.hear("ab", 104.0)
    leader.hear("cde", 100.5)
    report = leader.liveness.due_transitions(105.0)
    assert report.transitions == []
    (notice,) = report.notices
    assert notice.startswith("3 of 5 nodes stopped answering at the same time")
    leader.hear("c", 106.0)
    leader.hear("ab", 106.0)
    assert leader.due(106.9) == {}
    assert sorted(leader.due(107.0)) == ["d", "e"]


def test_notice_counts_nodes_that_are_about_to_time_out(leader):
    leader.hear("ab", 104.0)
    leader.hear("de", 100.5)
    (notice,) = leader.liveness.due_transitions(104.5).notices
    assert notice.startswith("3 of 5 nodes")


def test_new_nodes_that_start_slowly_cause_no_notice():
    leader = Leader(state=api.NODE_STATE_UNKNOWN)
    report = leader.liveness.due_transitions(400.5)
    assert (report.notices, report.transitions) == ([], [])


def test_new_node_has_five_minutes_to_start():
    leader = Leader(state=api.NODE_STATE_UNKNOWN, names="e")
    assert leader.due(399.9) == {}
    assert leader.due(400.0) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_half_of_the_nodes_is_not_a_majority():
    leader = Leader(names="abcd")
    leader.hear("ab", 104.0)
    assert sorted(leader.due(105.0)) == ["c", "d"]


def test_nodes_that_fall_silent_a_moment_apart_count_together(leader):
    leader.hear("ab", 104.0)
    for name, at in (("c", 100.1), ("d", 100.5), ("e", 101.0)):
        leader.hear(name, at)
    assert leader.due(104.6) == {}
    assert leader.due(105.0) == {}
    assert leader.due(105.5) == {}
    leader.hear("ab", 106.0)
    assert sorted(leader.due(108.0)) == ["c", "d", "e"]


def test_heartbeat_period_comes_from_the_cluster_spec(leader):
    cluster = api.Cluster()
    cluster.CopyFrom(leader.store.cluster())
    cluster.spec.heartbeat_period_ns = 200_000_000
    leader.write(lambda d: d.replace(cluster), 100.0)
    leader.hear("abcd", 100.9)
    assert leader.due(100.89) == {}
    assert leader.due(100.9) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_shorter_period_counts_from_its_change(leader):
    cluster = api.Cluster()
    cluster.CopyFrom(leader.store.cluster())
    cluster.spec.heartbeat_period_ns = 200_000_000
    leader.write(lambda d: d.replace(cluster), 101.0)
    leader.hear("abcd", 101.8)
    assert leader.due(101.8) == {}
    assert leader.due(102.0) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_a_removed_node_is_forgotten(leader):
    leader.hear("abcd", 104.0)
    assert "e" in leader.due(105.0)
    leader.write(lambda d: d.delete(2, "e"), 105.1)
    assert leader.due(105.2) == {}
    leader.hear("e", 105.3)
    assert leader.due(105.3) == {}


def test_the_next_deadline_is_never_late(leader):
    leader.hear("abcd", 103.0)
    assert leader.liveness.next_deadline() <= 104.5
    leader.due(104.5)
    assert 104.5 < leader.liveness.next_deadline() <= 107.5


def restart_e(leader, at):
    """Announce a restart of node e, and store its new state if it changes."""
    leader.liveness.record_restart("e", at)
    if (transition := leader.due(at).get("e")) is not None:
        leader.set_state("e", transition[0], at)
    return leader.store.node("e").status.state


def test_repeated_announcement_does_not_extend_the_grace():
    leader = Leader(names="e")
    for second in range(101, 131):
        assert restart_e(leader, second) == api.NODE_STATE_RESTARTING
    assert leader.due(131.0) == {"e": (api.NODE_STATE_DOWN, NOT_RESTARTED)}
    assert restart_e(leader, 132.0) == api.NODE_STATE_DOWN


def test_usual_timeout_applies_again_after_a_restart():
    leader = Leader(names="e")
    restart_e(leader, 101.0)
    assert leader.due(106.0) == {}
    leader.hear("e", 107.0)
    leader.set_state("e", api.NODE_STATE_READY, 107.0)
    assert leader.due(111.5) == {"e": (api.NODE_STATE_DOWN, SILENT)}


def test_late_heartbeat_does_not_cancel_the_grace():
    leader = Leader(names="e")
    restart_e(leader, 101.0)
    leader.hear("e", 100.9)
    assert leader.due(120.0) == {}


def test_node_that_restarts_too_often_gets_no_grace():
    leader = Leader(names="e")
    for second in range(101, 101 + int(RESTARTS_PER_NODE.burst)):
        assert restart_e(leader, second) == api.NODE_STATE_RESTARTING
        leader.hear("e", second + 0.5)
    assert restart_e(leader, 108.0) == api.NODE_STATE_READY
    assert leader.due(112.5) == {"e": (api.NODE_STATE_DOWN, SILENT)}


@pytest.fixture
def large():
    """Return a leader whose five nodes have stretched the heartbeat period to five seconds."""
    leader = Leader(nodes_per_heartbeat_s=1)
    leader.liveness.record_heartbeat("e", 101.0, "old")
    leader.hear("abcd", 120.0)
    return leader


def test_hanging_agent_of_large_cluster_gets_longer_timeout(large):
    assert large.due(123.4) == {}
    assert list(large.due(123.5)) == ["e"]


def test_node_is_down_soon_after_its_last_session_ends(large):
    large.liveness.record_session_end("e", 110.0, "old")
    large.liveness.extend_deadlines(2.0)
    assert large.due(116.4) == {}
    assert list(large.due(116.5)) == ["e"]


@pytest.mark.parametrize("order", [1, -1])
def test_end_of_an_old_session_leaves_the_node_ready(large, order):
    reports = [(large.liveness.record_heartbeat, "new"), (large.liveness.record_session_end, "old")]
    for record, session_id in reports[::order]:
        record("e", 110.0, session_id)
    large.liveness.record_session_end("e", 112.0, "unknown to this leader")
    assert large.due(130.0) == {}


def test_abandoned_attempt_to_connect_leaves_the_node_ready(large):
    large.liveness.record_session_end("e", 110.0, "old")
    large.liveness.record_heartbeat("e", 111.0, "abandoned")
    large.liveness.record_session_end("e", 111.1, "abandoned")
    assert large.due(130.0) == {}


def test_restarting_node_keeps_its_grace_without_a_session(large):
    large.liveness.record_restart("e", 102.0, "old")
    large.liveness.record_session_end("e", 103.0, "old")
    assert large.due(131.0) == {"e": (api.NODE_STATE_RESTARTING, RESTARTING)}


@pytest.mark.parametrize(("ends_at", "down"), [(123.4, []), (123.5, ["e"])])
def test_session_on_another_manager_counts_until_it_is_silent(large, ends_at, down):
    for at in (110.0, 123.0):
        large.liveness.record_heartbeat("e", at, "new")
    large.liveness.record_session_end("e", ends_at, "new")
    assert list(large.due(128.0)) == down


def test_reports_about_a_removed_node_are_ignored(leader):
    leader.liveness.deregister_node("e", 101.0)
    leader.write(lambda draft: draft.delete(api.TABLE_NODE, "e"), 101.0)
    leader.liveness.record_restart("e", 102.0)
    leader.liveness.record_session_end("e", 102.0, "s")
    leader.liveness.deregister_node("e", 102.0)
    assert not leader.liveness.has_news


def test_nodes_that_logged_off_are_no_silent_majority(leader):
    for name in "abc":
        leader.liveness.deregister_node(name, 101.0)
    leader.hear("d", 104.0)
    messages = {name: message for name, (_, message) in leader.due(104.5).items()}
    assert messages == dict.fromkeys("abc", DEREGISTERED) | {"e": SILENT}


def test_late_heartbeat_does_not_undo_an_extension():
    leader = Leader(names="e")
    leader.hear("e", 101.0)
    leader.liveness.extend_deadlines(10.0)
    leader.hear("e", 100.5)
    assert leader.due(115.4) == {}
