"""Users and agents get the right answers while managers fail, lag, join and leave."""

import random

import pytest

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.cluster.quorum import count_voters
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import RandomIds
from swarm.manager.core.store.objects import deletion_of, replacement_of
from swarm.model.messages import copy_with
from tests.support.cores.managers import Managers, creation_of, manager_node, new_core

MANAGER, WORKER = api.NODE_ROLE_MANAGER, api.NODE_ROLE_WORKER
NOT_LEADER = "this manager is not the leader"


@pytest.fixture
def managers() -> Managers:
    return Managers(api.Node(id="w"))


def write(managers: Managers, *tokens: int, via: int = 1) -> None:
    for token in tokens:
        managers.handle(via, ev.Propose(token, creation_of(api.Node(id=f"n{token}"))))


def join(managers: Managers, node_id: str, raft_id: int = 9, via: int = 1) -> list[fx.JoinAnswer]:
    managers.handle(via, ev.JoinRaft(raft_id, node_id, "h:1", "h:2", raft_id))
    return managers.pop_effects(via, fx.JoinAnswer)


def say(managers: Managers, via: int, session_id: str = "s", **fields) -> None:
    managers.handle(via, ev.SessionMessage(session_id, api.AgentMessage(**fields)))


def connect(managers: Managers, via: int, session_id: str = "s", **hello) -> None:
    managers.handle(via, ev.SessionOpened(session_id, "w"))
    say(managers, via, session_id, hello=hello)


def create_service(managers: Managers) -> None:
    spec = api.ServiceSpec(annotations={"name": "web"}, replicated={"replicas": 1})
    spec.task.container.image = "nginx"
    ids = RandomIds(random.Random(0).getrandbits)
    managers.handle(1, ev.Propose(99, service.create(managers[1].store, spec, ids, "")))


def assign_task(managers: Managers, via: int) -> api.TaskStatusUpdate:
    """Give the worker a task, and return the report that it runs."""
    connect(managers, via)
    create_service(managers)
    managers.run(0.3)
    (task,) = managers[1].store.tasks_of_node("w")
    return api.TaskStatusUpdate(task_id=task.id, status={"state": api.TASK_STATE_RUNNING})


def acknowledged(managers: Managers, via: int) -> list[api.TaskStatusUpdate]:
    sent = managers.pop_effects(via, fx.SessionSend)
    return [update for one in sent for update in one.message.acknowledged.updates]


class TestWritesAndReads:
    def test_write_is_answered_and_shown_to_all_watchers(self, managers):
        write(managers, 7)
        (answer,) = managers.pop_effects(1, fx.Answer)
        assert (answer.token, answer.result.code) == (7, api.RESULT_OK)
        managers.handle(1, ev.Propose(8, api.Transaction()))
        for raft_id in managers.cores:
            (changed,) = managers.pop_effects(raft_id, fx.Changed)
            assert [change.row.id for change in changed.changes] == ["n7"]

    def test_idle_managers_write_and_announce_nothing(self, managers):
        managers.run(1.0)
        for kind in (fx.Persist, fx.RoleChanged, fx.Notice, fx.Relay, fx.MeasureLoad, fx.Yield):
            assert managers.pop_effects(1, kind) == managers.pop_effects(2, kind) == []

    def test_follower_refuses_the_work_of_the_leader(self, managers):
        write(managers, 7, via=2)
        assert managers.pop_effects(2, fx.Answer) == [fx.Answer(7, None, NOT_LEADER)]
        assert join(managers, "m3", via=2) == [fx.JoinAnswer(9, 0, NOT_LEADER)]
        managers.handle(2, ev.Relayed(api.RelayBatch()), ev.LoadMeasured({}, []))
        assert not managers.pop_effects(2, fx.Notice)
        assert managers[2].reachable_members() is managers[2].reserved_resources("w") is None
        assert managers[1].reserved_resources("w") == api.Resources()

    def test_write_waits_for_the_disks_of_a_majority(self, managers):
        managers.stuck = {(2, fx.Persist), (3, fx.Persist)}
        write(managers, 7)
        (append,) = managers.pop_effects(2, fx.Persist)
        managers.run(0.3)
        managers.handle(2, ev.Persisted(append.number - 1))
        assert not managers.pop_effects(1, fx.Answer)
        managers.handle(2, ev.Persisted(append.number))
        assert managers.pop_effects(1, fx.Answer)

    def test_repeated_append_is_not_confirmed_before_its_write(self, managers):
        managers.stuck, managers.cut_off = {(2, fx.Persist)}, {3}
        write(managers, 7)
        managers.handle(1, ev.PeerUnreachable(2))
        managers.run(0.1)
        appends = [m for s in managers.pop_effects(1, fx.Send) for m in s.messages if m.entries]
        assert [message.to for message in appends] == [2, 3, 2]
        assert not managers.pop_effects(1, fx.Answer)

    def test_flood_of_writes_is_refused_beyond_10000(self, managers):
        managers.cut_off = {1}
        empty = api.Transaction()
        managers.handle(1, *(ev.Propose(token, empty) for token in range(1, 10_002)))
        (answer,) = managers.pop_effects(1, fx.Answer)
        assert answer.token == 10_001
        assert "Too many changes" in answer.refused

    def test_read_waits_until_the_follower_has_the_write(self, managers):
        managers.stuck = {(2, fx.Persist)}
        write(managers, 7)
        managers.handle(2, ev.Read(5))
        assert not managers.pop_effects(2, fx.ReadReady)
        managers.handle(2, ev.Persisted(managers.pop_effects(2, fx.Persist)[0].number))
        assert managers.pop_effects(2, fx.ReadReady) == [fx.ReadReady(5)]

    def test_lost_read_is_repeated_after_a_second(self, managers):
        managers.cut_off = {2}
        managers.handle(2, ev.Read(5))
        managers.cut_off = set()
        managers.run(1.0)
        assert not managers.pop_effects(2, fx.ReadReady)
        managers.run(0.1)
        assert managers.pop_effects(2, fx.ReadReady) == [fx.ReadReady(5)]


class TestChangeOfLeader:
    def test_cut_off_leader_answers_all_who_wait(self, managers):
        managers.cut_off = {1}
        write(managers, 7, 8)
        assert join(managers, "m3") == []
        managers.handle(1, ev.Read(5))
        managers.run(1.5)
        assert managers.pop_effects(1, fx.Answer) == [
            fx.Answer(7, None),
            fx.Answer(8, None, "leadership was lost before it was proposed"),
        ]
        assert "leader changed" in managers.pop_effects(1, fx.JoinAnswer)[0].refused
        assert managers.pop_effects(1, fx.RoleChanged) == [fx.RoleChanged(2, 0, leading=False)]
        assert not managers.pop_effects(1, fx.ReadReady)

    def test_next_leader_gets_lost_reads_and_statuses(self, managers):
        running = assign_task(managers, via=2)
        managers.cut_off = {2}
        managers.handle(2, ev.Read(5))
        say(managers, 2, statuses={"updates": [running]})
        managers.cut_off = set()
        managers.handle(1, ev.Resign())
        assert managers.pop_effects(3, fx.RoleChanged)[-2:] == [
            fx.RoleChanged(3, 0, leading=False),
            fx.RoleChanged(3, 3, leading=True),
        ]
        assert managers.pop_effects(2, fx.ReadReady) == [fx.ReadReady(5)]
        managers.run(0.2)
        assert acknowledged(managers, 2) == [running]

    def test_resigning_leader_tries_another_successor(self, managers):
        managers.cut_off = {3}
        managers.handle(1, ev.Resign())
        managers.run(0.6)
        assert managers.leaders == [1]
        managers.run(0.3)
        assert managers.leaders == [2]

    def test_learner_or_silent_voter_is_no_successor(self):
        managers = Managers(manager_node("n"))
        join(managers, "n")
        managers.cut_off = {1}
        managers.run(0.8)
        from_learner = api.Message(type=api.MSG_HEARTBEAT_RESP, from_=9, to=1, term=2)
        managers.handle(1, ev.Received([from_learner]))
        assert managers[1].reachable_members() == {1, 9}
        assert not managers[1].consensus.transfer_leadership()

    def test_new_leader_takes_no_write_before_it_is_current(self, managers):
        managers.stuck = {(3, fx.Persist)}
        managers.handle(1, ev.Resign())
        managers.handle(3, ev.Persisted(managers.pop_effects(3, fx.Persist)[0].number))
        write(managers, 7, via=3)
        assert managers[3].leading
        assert managers.pop_effects(3, fx.Answer) == [fx.Answer(7, None, NOT_LEADER)]

    def test_writes_wait_while_a_transfer_fails(self, managers):
        managers.cut_off = {3}
        managers.handle(1, ev.DiskSpace(enough=False), ev.DiskSpace(enough=True))
        (notice,) = managers.pop_effects(1, fx.Notice)
        assert "disk is too full" in notice.text
        write(managers, 7)
        connect(managers, 1)
        managers.run(0.6)
        assert not managers.pop_effects(1, fx.Answer)
        managers.run(0.2)
        assert managers.pop_effects(1, fx.Answer)[0].result.code == api.RESULT_OK
        assert managers[1].is_up("w")
        assert managers[1].reachable_members() == {1, 2}

    def test_leader_with_a_hung_disk_steps_down(self, managers):
        managers.stuck = {(1, fx.Persist)}
        write(managers, 7)
        managers.run(0.6)
        assert managers.leaders == [1]
        managers.run(0.3)
        assert managers.leaders == [3]


class TestMembers:
    @pytest.mark.parametrize(
        ("node", "reason"),
        [
            (manager_node("other"), "not in the cluster"),
            (api.Node(id="n", role=WORKER, spec={"role": WORKER}), "not a manager"),
            (api.Node(id="n", role=WORKER, spec={"role": MANAGER}), "not a manager"),
            (api.Node(id="n", role=MANAGER, spec={"role": WORKER}), "not a manager"),
        ],
    )
    def test_only_a_manager_node_may_join(self, managers, node, reason):
        # The reconciler must not see the node, or it would change the role first.
        managers[1].store.load_row(api.TABLE_NODE, node)
        (answer,) = join(managers, "n")
        assert reason in answer.refused
        assert managers[1].store.member(9) is None

    def test_managers_join_one_at_a_time(self):
        managers = Managers(manager_node("a"), manager_node("b"))
        managers.cut_off = {1}
        assert join(managers, "a", 8) == []
        assert "configuration change" in join(managers, "b")[0].refused
        managers.cut_off = set()
        managers.run(0.1)
        assert managers.pop_effects(1, fx.JoinAnswer) == [fx.JoinAnswer(8, 8)]
        (peers,) = managers.pop_effects(2, fx.MembersChanged)
        (changed,) = managers.pop_effects(2, fx.Changed)
        assert peers.members[-1] == changed.changes[0].new == managers[1].store.member(8)
        assert join(managers, "b") == [fx.JoinAnswer(9, 9)]

    def test_demoted_leader_and_follower_stop(self, managers):
        nodes = [copy_with(managers[1].store.node(key)) for key in ("m1", "m2")]
        for node in nodes:
            node.spec.role = WORKER
        managers.handle(1, ev.Propose(7, api.Transaction(changes=map(replacement_of, nodes))))
        assert managers.leaders == [3]
        assert [len(managers.pop_effects(i, fx.Stop)) for i in (1, 2, 3)] == [1, 1, 0]
        assert [node.id for node in managers[3].store.nodes() if node.role == MANAGER] == ["m3"]
        assert "m2: its node was demoted" in managers.pop_effects(1, fx.Notice)[0].text
        assert not managers.pop_effects(1, fx.JoinAnswer)

    def test_dead_managers_are_removed_without_a_pause(self):
        managers = Managers(manager_node("a"), manager_node("b"))
        join(managers, "a", 8)
        join(managers, "b", 9)
        removals = [deletion_of(api.TABLE_NODE, node_id, 0) for node_id in "ab"]
        assert count_voters(managers[1].store, ["m3"]) == (2, 3)
        managers.handle(1, ev.Propose(7, api.Transaction(changes=removals)))
        assert [member.raft_id for member in managers[1].store.current_members()] == [1, 2, 3]

    def test_demotion_that_would_cost_the_quorum_is_logged(self, managers):
        managers.cut_off = {3}
        managers.run(0.8)
        node = copy_with(managers[1].store.node("m2"))
        node.spec.role = WORKER
        managers.handle(1, ev.Propose(7, api.Transaction(changes=[replacement_of(node)])))
        managers.run(6.0)
        assert "m2 can't be removed yet" in managers.pop_effects(1, fx.Notice)[0].text

    def test_messages_for_an_earlier_raft_id_are_dropped(self, managers):
        heartbeat = api.Message(type=api.MSG_HEARTBEAT, from_=3, to=8, term=9, commit=99)
        managers.handle(2, ev.Received([heartbeat]))
        assert managers[2].leader == 1


class TestSnapshots:
    @pytest.fixture
    def managers(self) -> Managers:
        return Managers(api.Node(id="w"), snapshot_interval=4, slow_follower_entries=1)

    def leave_behind(self, managers: Managers) -> None:
        managers.cut_off = {2}
        write(managers, *range(1, 16))
        managers.cut_off = set()

    def test_lagging_manager_and_its_agent_catch_up(self, managers):
        running = assign_task(managers, via=2)
        managers.stuck = {(1, fx.Send)}
        say(managers, 2, statuses={"updates": [running]})
        managers.stuck, managers.cut_off = set(), {2}
        managers.run(0.1)
        self.leave_behind(managers)
        managers.pop_effects(2, fx.Relay)
        managers.run(1.2)
        write(managers, 16)
        assert list(managers[2].store.nodes()) == list(managers[1].store.nodes())
        assert fx.Changed((), replaced=True) in managers.pop_effects(2, fx.Changed)
        assert managers.pop_effects(2, fx.MembersChanged)
        assert acknowledged(managers, 2) == [running]
        assert not managers.pop_effects(2, fx.Relay)
        sent = [one for send in managers.pop_effects(1, fx.Send) for one in send.messages]
        assert api.MSG_SNAP not in {message.type for message in sent}

    def test_failed_transfer_of_a_snapshot_is_repeated(self, managers):
        self.leave_behind(managers)
        managers.stuck = {(1, fx.SendSnapshot)}
        managers.run(0.3)
        assert len(managers.pop_effects(1, fx.SendSnapshot)) == 1
        managers.stuck = set()
        managers.handle(1, ev.SnapshotSent(2, ok=False))
        managers.run(0.1)
        assert managers[2].store.node("n15")

    def test_own_snapshot_may_finish_after_a_received_one(self, managers):
        managers.stuck = {(2, fx.SaveSnapshot)}
        write(managers, 21, 22, 23)
        self.leave_behind(managers)
        managers.run(0.1)
        (slow,) = managers.pop_effects(2, fx.SaveSnapshot)
        managers.handle(2, ev.SnapshotSaved(slow.index))
        assert not managers.pop_effects(2, fx.CompactLog)

    def test_next_snapshot_starts_when_the_last_has_failed(self, managers):
        managers.stuck = {(1, fx.SaveSnapshot)}
        write(managers, *range(1, 10))
        assert len(managers.pop_effects(1, fx.SaveSnapshot)) == 1
        managers.handle(1, ev.SnapshotFailed("no space"))
        assert managers.pop_effects(1, fx.Notice) == [fx.Notice("no space")]
        assert len(managers.pop_effects(1, fx.SaveSnapshot)) == 1
        assert not managers.pop_effects(1, fx.CompactLog)

    def test_dead_follower_does_not_delay_compaction(self, managers):
        managers.cut_off = {2}
        managers.run(0.8)
        write(managers, 1, 2, 3)
        assert managers.pop_effects(1, fx.CompactLog) == [fx.CompactLog(4)]


class TestAgents:
    @pytest.mark.parametrize("via", [1, 2])
    def test_reports_are_stored_and_then_no_longer_sent(self, managers, via):
        running = assign_task(managers, via)
        say(managers, via, statuses={"updates": [running]})
        say(managers, via, description={"root_ids": ["new"]})
        managers.run(0.2)
        assert acknowledged(managers, via) == [running]
        assert [answer.token for answer in managers.pop_effects(1, fx.Answer)] == [99]
        assert managers[3].store.task(running.task_id).status == running.status
        assert managers[3].store.node("w").description.root_ids == ["new"]
        managers.pop_effects(via, fx.Relay)
        managers.run(1.1)
        say(managers, via, heartbeat={})
        assert len(managers.pop_effects(via, fx.SessionSend)) == 1
        bare = fx.Relay(1, api.RelayBatch(nodes=[{"node_id": "w", "session_id": "s"}]))
        assert managers.pop_effects(via, fx.Relay) == [bare] * (via != 1)

    def test_follower_batches_reports_and_ends_of_sessions(self, managers):
        connect(managers, 2)
        say(managers, 2, heartbeat={})
        managers.handle(2, ev.SessionClosed("s"), ev.SessionClosed("unknown"))
        assert len(managers.pop_effects(2, fx.Relay)) == 1
        managers.pop_effects(2, fx.SessionSend)
        create_service(managers)
        managers.run(0.2)
        (relay,) = managers.pop_effects(2, fx.Relay)
        assert [end.session_id for end in relay.batch.ended_sessions] == ["s"]
        assert not managers.pop_effects(2, fx.SessionSend)

    def test_node_is_not_up_before_its_hello(self, managers):
        managers.handle(1, ev.SessionOpened("s", "w"))
        say(managers, 1, heartbeat={})
        assert not managers[1].is_up("w")
        say(managers, 1, hello={"address": "10.0.0.9"})
        assert managers[1].is_up("w")
        say(managers, 1, goodbye={}, restarting=True)
        assert managers[1].store.node("w").status.state == api.NODE_STATE_DOWN
        assert managers[1].store.node("w").status.address == "10.0.0.9"

    def test_replaced_session_is_closed_and_ignored(self, managers):
        connect(managers, 1, "old")
        connect(managers, 1, "new")
        say(managers, 1, "old", hello={})
        say(managers, 1, "old", goodbye={})
        closed = managers.pop_effects(1, fx.SessionClose)
        assert closed == [fx.SessionClose("old", "the agent has connected again")]
        assert managers[1].is_up("w")

    def test_removed_node_loses_its_session(self, managers):
        connect(managers, 2)
        removal = api.Transaction(changes=[deletion_of(api.TABLE_NODE, "w", 0)])
        managers.handle(1, ev.Propose(7, removal))
        managers.run(0.2)
        closed = managers.pop_effects(2, fx.SessionClose)
        assert closed == [fx.SessionClose("s", "the node was removed from the cluster")]
        assert not managers[2].is_up("w")
        assert not managers[2].sessions.is_open("s")

    def test_manager_without_a_leader_sends_its_agents_away(self, managers):
        connect(managers, 2)
        managers.cut_off = {2}
        while managers[2].leader:
            managers.run(0.1)
        managers.pop_effects(2, fx.Relay)
        say(managers, 2, heartbeat={})
        managers.run(1.4)
        assert managers.pop_effects(2, fx.SessionClose) == managers.pop_effects(2, fx.Relay) == []
        managers.run(0.2)
        closed = managers.pop_effects(2, fx.SessionClose)
        assert closed == [fx.SessionClose("s", "this manager can't find a leader")]

    @pytest.mark.parametrize(("tick_s", "stays_up"), [(0.19, False), (60.0, True)])
    def test_only_a_real_stall_of_the_leader_excuses_silence(self, tick_s, stays_up):
        managers = Managers(api.Node(id="w"), heartbeat_period_ns=10**9)
        managers.run(0.1)
        connect(managers, 1)
        for _ in range(25):
            managers.now += tick_s
            managers.handle(1, ev.Tick())
            managers.handle(2, ev.Tick())
        assert managers[1].is_up("w") == stays_up

    @pytest.mark.parametrize(
        "part", [{"conditions": [{}]}, {"data": {"generations": [{}]}}, {"step_results": [{}]}]
    )
    def test_urgent_part_of_a_description_is_stored_now(self, managers, part):
        connect(managers, 1)
        say(managers, 1, description=part)
        assert managers[2].store.node("w").description == api.NodeDescription(**part)

    def test_late_reports_change_nothing(self, managers):
        late = assign_task(managers, via=1)
        late.status.state = api.TASK_STATE_PENDING
        managers.pop_effects(1, fx.Persist)
        gone = api.NodeHeartbeat(node_id="gone", description={})
        batch = api.RelayBatch(nodes=[gone], statuses=[late, {"task_id": "gone"}])
        managers.handle(1, ev.Relayed(batch))
        assert managers.pop_effects(1, fx.Persist) == managers.pop_effects(1, fx.Notice) == []

    def test_many_statuses_are_stored_in_groups_of_200(self, managers):
        running = assign_task(managers, via=1)
        managers.pop_effects(1, fx.Persist)
        managers.handle(1, ev.Relayed(api.RelayBatch(statuses=[running] * 201)))
        payload = api.LogPayload.FromString(managers.pop_effects(1, fx.Persist)[0].entries[0].data)
        assert [len(transaction.changes) for transaction in payload.transactions] == [200, 1]

    def test_relayed_status_is_cut_to_the_limits(self, managers):
        running = assign_task(managers, via=2)
        running.status.message = "x" * 100_000
        managers.handle(1, ev.Relayed(api.RelayBatch(statuses=[running])))
        assert 0 < len(managers[1].store.task(running.task_id).status.message) < 10_000
        assert "Node w sends more" in managers.pop_effects(1, fx.Notice)[0].text

    def test_lagging_manager_forwards_statuses_once_it_is_current(self, managers):
        managers.cut_off = {2}
        running = assign_task(managers, via=1)
        connect(managers, 2, store_version=managers[1].store.store_version)
        say(managers, 2, statuses={"updates": [running]})
        managers.cut_off = set()
        managers.run(0.4)
        assert acknowledged(managers, 2) == [running]

    def test_crowd_of_agents_is_served_in_turns_of_200_messages(self):
        nodes = [api.Node(id=f"w{number}") for number in range(101)]
        core, hello = (
            new_core(api.Cluster(id="c"), *nodes, voters=[1, 2]),
            api.AgentMessage(hello={}),
        )
        core.handle_all([ev.SessionOpened(node.id, node.id) for node in nodes], 1.0, 1)
        first = core.handle_all([ev.SessionMessage(node.id, hello) for node in nodes], 1.0, 1)
        assert list(map(type, first)) == [fx.SessionSend] * 200 + [fx.Yield]
        assert list(map(type, core.handle(ev.Resume(), 1.0, 1))) == [fx.SessionSend] * 2


class TestBugsInTheManager:
    def test_failed_message_closes_only_its_session(self, managers, monkeypatch):
        monkeypatch.setattr(Sessions, "open_session", None)
        connect(managers, 1)
        assert "failed to handle" in managers.pop_effects(1, fx.SessionClose)[0].reason
        assert managers.pop_effects(1, fx.Notice)[0].error

    def test_failed_join_is_answered(self, managers):
        assert "internal error" in join(managers, "m3", raft_id=-1)[0].refused

    @pytest.mark.parametrize("via", [1, 2])
    def test_only_the_leader_quarantines_a_failing_node(self, managers, monkeypatch, via):
        monkeypatch.setattr("swarm.manager.core.dispatcher.sessions.assignments_of_node", None)
        connect(managers, via)
        assert managers.pop_effects(via, fx.Notice)[0].error
        assert managers[1].store.node("w").HasField("quarantine") == (via == 1)

    def test_oversized_decision_does_not_block_later_ones(self, managers, monkeypatch):
        monkeypatch.setattr("swarm.manager.core.consensus.consensus.ENTRY_BYTES_MAX", 1)
        managers.stuck = {(1, fx.Yield)}
        connect(managers, 1)
        assert "too large" in managers.pop_effects(1, fx.Notice)[0].text
        assert "too large" in join(managers, "m3")[0].refused
        managers.run(0.5)
        assert not managers.pop_effects(1, fx.Notice)
        monkeypatch.undo()
        managers.run(0.7)
        assert managers[1].is_up("w")


def test_only_the_leader_knows_which_members_answer(managers: Managers) -> None:
    managers.cut_off.add(3)
    seen: set[frozenset[int] | None] = set()
    managers.run(2)
    for _ in range(10):
        managers.run(0.1)
        seen.add(managers[1].reachable_members())
    assert seen - {frozenset({1})} == {frozenset({1, 2})}
    assert managers[2].reachable_members() is None
