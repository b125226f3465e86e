"""The list of problems, and the messages that channels get about it."""

from itertools import pairwise

import pytest

from swarm import api
from swarm.manager.core.alerts.notifications import Message, Notifications
from swarm.manager.core.planning.explanation import explain
from swarm.model.services.containers import new_container_spec
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.cores.listener import Listener
from tests.support.cores.small_cluster import SECOND, SmallCluster

DAY = 24 * 3600 * SECOND
spec = SmallCluster.spec


@pytest.fixture
def ops(cluster) -> Listener:
    return Listener(cluster)


def start_database(cluster, name: str = "db", replicas: int | None = 1) -> None:
    service = spec(replicas, placement={"constraints": ["node.hostname==a"]})
    service.annotations.labels[STACK_LABEL] = "shop"
    cluster.create_service(name, service)
    cluster.obey()


def crash(cluster) -> None:
    for task in cluster.running("web"):
        cluster.report(task, api.TASK_STATE_FAILED)


def test_dead_node_causes_one_message_and_its_return_another(cluster, ops):
    for number in range(10):
        start_database(cluster, f"db{number}")
    cluster.say_goodbye("a")
    assert not ops.listen(60)
    (message,) = ops.listen(15)
    assert message.startswith("Node a: This node went down. No other node has taken its tasks of")
    assert "db9" in message
    ops.fail_over()
    assert not ops.listen(200)
    cluster.revive("a")
    assert ops.listen(200) == ["Resolved: Node a: This node went down."]


def test_short_outage_causes_no_message(cluster, ops):
    start_database(cluster)
    cluster.say_goodbye("a")
    assert not ops.listen(50)
    cluster.revive("a")
    assert not ops.listen(150)
    assert not ops.problems()


def test_channel_of_a_stack_hears_only_of_its_services(cluster):
    shop, wiki = Listener(cluster, "shop"), Listener(cluster, "wiki")
    start_database(cluster)
    cluster.say_goodbye("a")
    (message,) = shop.listen(140)
    assert message.startswith("Service db: 1 task is without a node: no suitable node")
    assert not wiki.listen(140)


def test_question_about_data_is_reported_with_its_answer(cluster, ops):
    cluster.change_node("a", lambda node: node.description.outside_volumes.append("data"))
    service = spec(1)
    service.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    cluster.create_service("db", service)
    (message,) = ops.listen(140)
    assert "`swarmctl volume create --from a:data data`" in message


def test_condition_is_the_same_in_messages_and_explain(cluster, ops):
    full = api.NodeCondition(
        kind=api.CONDITION_KIND_DISK, effect=api.CONDITION_EFFECT_BLOCK, message="is\x1b full"
    )
    cluster.change_node("a", lambda node: node.description.conditions.append(full))
    (problem,) = explain(cluster.store, api.ExplainRequest(node="a"), cluster.now_ns).problems
    assert problem.text.startswith("This node is  full, so it gets no new tasks.")
    assert not problem.is_warning
    assert ops.listen(75) == [f"Node a: {problem.text}"]


def test_crash_loop_is_one_problem_until_the_task_stays_up(cluster, ops):
    cluster.create_service("web", spec(1))
    cluster.obey()
    crash(cluster)
    assert not ops.listen(200)
    (message,) = ops.listen(400, lambda: crash(cluster))
    assert "times in a row, last on" in message
    (message,) = ops.listen(150)
    assert message.startswith("Resolved: Service web: web.1 failed")


def test_slow_healthy_update_causes_no_message(cluster, ops):
    cluster.create_service("web", spec(30))
    cluster.obey()
    slow = spec(30, "new")
    slow.update.parallelism, slow.update.delay_ns = 1, 5 * SECOND
    cluster.update_service("web", slow)
    assert not ops.listen(200)


def test_failed_message_is_repeated_with_backoff(cluster, ops):
    cluster.say_goodbye("a")
    ops.error = "no answer"
    assert len(ops.listen(300)) == 4
    assert (ops.channel.error, *ops.channel.notices) == ("no answer",)
    ops.error = ""
    assert len(ops.listen(200)) == 1
    assert not ops.channel.error


def test_only_lasting_token_without_successor_expires(cluster, ops):
    row = api.User(id="u", spec=api.UserSpec(annotations=api.Annotations(name="anna")))
    for name, age, left in [("laptop", 80, 10), ("ci", 1, 1), ("home", 80, 10), ("home", 0, 90)]:
        issued, expires = cluster.now_ns - age * DAY, cluster.now_ns + left * DAY
        row.tokens.add(id=name, description=name, issued_at_ns=issued, expires_at_ns=expires)
    cluster.propose(lambda draft: draft.create(row))
    (problem,) = ops.problems()
    assert "Token laptop of user anna is valid only until" in problem.text
    assert problem.text.endswith("`swarmctl user token create --description laptop anna`.")


def test_failing_dns_provider_is_reported_immediately(cluster, ops):
    assert not ops.problems()
    labels = {"swarm.certificate": "addresses", "error": "a.org still leads to a node."}
    row = api.Config(id="c", spec={"annotations": {"name": "certificates.a", "labels": labels}})
    cluster.propose(lambda draft: draft.create(row))
    assert ops.texts() == ["Warning: a.org still leads to a node."]


def list_sending_times(problems_at) -> list[int]:
    notifications, channel, sent_at = Notifications(), api.Channel(id="ops"), []
    for second in range(3 * 3600):
        if message := notifications.write_message(channel, problems_at(second), second * SECOND):
            channel = notifications.record_result(message, "", second * SECOND)
            sent_at.append(second)
    return sent_at


@pytest.mark.parametrize(
    "problems_at",
    [
        lambda second: [api.Problem(id="run:job", episode=second + 1)],
        lambda second: [api.Problem(id=f"down:{second // 20}")],
    ],
)
def test_flood_of_problems_is_spaced_out_but_never_silenced(problems_at):
    sent_at = list_sending_times(problems_at)
    assert min(late - early for early, late in zip(sent_at, sent_at[20:], strict=False)) >= 3600
    assert max(late - early for early, late in pairwise(sent_at)) <= 720


def test_noisy_job_does_not_delay_an_outage():
    def problems_at(second: int) -> list[api.Problem]:
        outage = [api.Problem(id="down:a")] if second >= 1000 else []
        return [api.Problem(id="run:job", episode=second + 1), *outage]

    assert 1000 in list_sending_times(problems_at)


def test_outage_is_reported_after_a_channel_comes_back(cluster, ops):
    cluster.say_goodbye("a")
    ops.error = "no answer"
    ops.listen(100)
    cluster.revive("a")
    ops.error = ""
    assert ops.listen(200) == ["Over by now: Node a: This node went down."]


def test_event_that_ends_before_its_message_is_still_sent():
    notifications, channel = Notifications(), api.Channel(id="ops")
    assert not notifications.write_message(channel, [api.Problem(id="run:job", episode=1)], 0)
    assert notifications.write_message(channel, [], 10 * SECOND).past[0].id == "run:job"


def test_notice_without_an_incident_ends(cluster, ops):
    ops.channel.notices.add(problem_id="down:x", summary="Node x")
    assert (ops.listen(15), *ops.channel.notices) == (["Resolved: Node x"],)


def test_each_halt_of_an_update_is_reported_once(cluster, ops):
    def fail_updated() -> list[str]:
        cluster.obey()
        task = max(cluster.running("web"), key=lambda t: (t.by_update, -t.revision))
        cluster.report(task, api.TASK_STATE_FAILED)
        return ops.listen(15)

    old, new = spec(4), spec(4, "new")
    old.rollback.parallelism, old.rollback.delay_ns = 1, 20 * SECOND
    old.rollback.failure_action = api.UPDATE_FAILURE_ACTION_PAUSE
    new.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    cluster.create_service("web", old)
    cluster.pass_time(1)
    cluster.update_service("web", new)
    assert "update rolled back" in fail_updated()[0]
    assert "rollback paused" in fail_updated()[0]
    cluster.scale("web", 5)
    assert not ops.listen(15)


def test_global_service_without_its_only_node_is_reported(cluster):
    shop = Listener(cluster, "shop")
    start_database(cluster, replicas=None)
    cluster.say_goodbye("a")
    assert shop.listen(140) == ["Service db: No task of this service runs without a."]


OUTAGE, WARNING = api.Problem(id="down:a"), api.Problem(id="kept:a", is_warning=True)


@pytest.mark.parametrize(
    ("begun", "ended", "past", "title", "kind"),
    [
        ([WARNING, OUTAGE], [], [], "2 new problems", "failure"),
        ([WARNING], [], [], "1 new problem", "warning"),
        ([], [api.Notice()], [OUTAGE], "1 resolved, 1 past problems", "warning"),
        ([], [api.Notice()], [], "1 resolved problem", "success"),
    ],
)
def test_title_and_kind_sum_up_a_message(begun, ended, past, title, kind):
    message = Message(api.Channel(), begun, ended, past)
    assert (message.title, message.kind) == (f"swarm: {title}", kind)


def test_message_is_cut_after_twenty_problems():
    for count, rest in ((20, []), (21, ["There are 1 more. See `swarmctl explain cluster`."])):
        assert Message(api.Channel(), [OUTAGE] * count, [], []).body.splitlines()[20:] == rest


def test_problem_that_ends_within_a_batch_is_forgotten():
    notifications, channel = Notifications(), api.Channel(id="ops")
    for second, problems in ((0, [OUTAGE]), (10, []), (20, [WARNING]), (29, [WARNING])):
        assert not notifications.write_message(channel, problems, second * SECOND)
    message = notifications.write_message(channel, [WARNING], 30 * SECOND)
    assert (message.begun, message.ended, message.past) == ([WARNING], [], [])


@pytest.mark.parametrize(
    ("problem", "sent", "due_s"),
    [(WARNING, 9, 10), (WARNING, 10, 100), (OUTAGE, 14, 10), (OUTAGE, 15, 100)],
)
def test_rate_limit_counts_the_last_hours_messages(problem, sent, due_s):
    notifications, channel = (
        Notifications(),
        api.Channel(sent_at_ns=[-3500 * SECOND] + [0] * (sent - 1)),
    )
    due = (s for s in range(101) if notifications.write_message(channel, [problem], s * SECOND))
    assert next(due) == due_s


def test_problem_that_ends_during_the_rate_limit_is_sent():
    notifications, channel = Notifications(), api.Channel(sent_at_ns=[0] * 15)
    assert not any(notifications.write_message(channel, [OUTAGE], s * SECOND) for s in (0, 10))
    assert notifications.write_message(channel, [], 720 * SECOND).past == [OUTAGE]


def test_task_of_a_dead_node_names_its_volume_first(cluster, ops):
    service = spec(1)
    service.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/d")
    cluster.create_service("db", service)
    cluster.obey()
    cluster.say_goodbye(cluster.running("db")[0].node_id)
    assert ops.texts()[-1].startswith("1 task is without a node: the volume data is on ")


def test_problems_follow_changes_without_a_delay(cluster, ops):
    start_database(cluster)
    start_database(cluster, "agent", None)
    assert not ops.problems()
    cluster.say_goodbye("a")
    node, agent, db = ops.problems()
    assert "has taken its tasks of db. " in node.text
    assert (agent.name, db.cause_id, db.is_warning) == ("agent", node.id, False)
    cluster.remove_service("db")
    assert ops.texts() == ["This node went down.", agent.text]
    cluster.remove_service("agent")
    cluster.remove_node("a")
    assert not ops.problems()


def test_new_leader_knows_since_when_a_node_is_down(cluster, ops):
    start_database(cluster)
    cluster.say_goodbye("a")
    down_at_ns = cluster.now_ns
    for _ in range(2):
        cluster.clock_set_s += 30
        assert [p.since_ns - down_at_ns for p in ops.problems()] == [0, 30 * SECOND]


def test_quorum_without_a_spare_manager_is_a_warning(cluster, ops):
    def promote(number: int, name: str) -> list[str]:
        row = api.Member(id=str(number), raft_id=number, node_id=name)
        cluster.propose(lambda draft: draft.create(row))
        return ops.texts()

    assert not promote(1, "a")
    assert promote(2, "b")[0].endswith("`swarmctl node promote c`.")
    assert not promote(3, "c")
    cluster.say_goodbye("c")
    assert "`swarmctl node demote c`, `swarmctl node rm c` and " in ops.texts()[-1]


def test_tasks_that_do_not_start_are_a_warning(cluster, ops):
    cluster.create_service("web", spec(2))
    assert ops.texts() == ["Warning: 2 tasks are not running yet. web.1 is assigned on a."]
    status = api.TaskStatus(state=api.TASK_STATE_PREPARING, err="no registry")
    change = api.TaskStatusChange(task_id=cluster.tasks("web")[1].id, status=status)
    cluster.apply([api.Transaction(changes=[api.Change(task_status=change)])])
    assert ops.texts()[0].endswith("web.2 is preparing on b, and waits: no registry.")


def test_final_failure_is_a_problem_only_for_a_service(cluster, ops):
    for name, service in (("web", spec(1)), ("once", new_container_spec())):
        service.task.restart.condition = api.RESTART_CONDITION_NONE
        cluster.create_service(name, service)
        cluster.obey()
        cluster.report(cluster.running(name)[0], api.TASK_STATE_FAILED)
    (text,) = ops.texts()
    assert text.startswith("web.1 failed on a: ")
    assert text.endswith(". It isn't restarted.")


def test_unhealthy_task_that_keeps_running_is_a_problem(cluster, ops):
    service = spec(1)
    service.task.container.health_is_advisory = True
    cluster.create_service("web", service)
    cluster.report(cluster.tasks("web")[0], api.TASK_STATE_RUNNING, health="unhealthy")
    assert ops.texts() == ["web.1 fails its health check on a."]


def test_paused_update_names_the_task_that_failed(cluster, ops):
    cluster.create_service("web", spec(2))
    cluster.obey()
    new = spec(2, "new")
    new.update.failure_action = api.UPDATE_FAILURE_ACTION_PAUSE
    cluster.update_service("web", new)
    task = cluster.tasks("web")[-1]
    cluster.report(task, api.TASK_STATE_REJECTED)
    (problem,) = (one for one in ops.problems() if one.id == "update:web")
    assert (problem.task_id, problem.is_warning) == (task.id, False)


def add_transfer(cluster, key: str, **fields) -> None:
    row = api.Transfer(id=key, kind=api.TRANSFER_KIND_BACKUP, owner={"name": "v"}, **fields)
    cluster.apply([api.Transaction(changes=[api.Change(create=api.Object(transfer=row))])])


def test_transfer_is_a_warning_after_six_hours(cluster, ops):
    add_transfer(cluster, "1")
    assert not ops.texts(after_s=6 * 3600)
    assert ops.texts(after_s=5)[0].endswith("began 6 hours ago, and hasn't ended.")


def test_failed_backup_is_a_problem_until_one_succeeds(cluster, ops):
    add_transfer(cluster, "1", error="The disk is full.", phase=api.TRANSFER_PHASE_DONE)
    assert [(p.id, p.subject) for p in ops.problems()] == [("backup:data of v", "cluster")]
    add_transfer(cluster, "2", phase=api.TRANSFER_PHASE_DONE)
    assert not ops.problems()
