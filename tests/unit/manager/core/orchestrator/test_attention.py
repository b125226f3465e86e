"""The list of problems, and the messages that channels get about it."""

from itertools import pairwise

import pytest

from swarm import api
from swarm.manager.core.attention.outbox import Outbox
from swarm.manager.core.attention.problems import DRILL
from swarm.manager.core.attention.tracker import ProblemTracker
from swarm.manager.core.planning.explanation import explain
from swarm.model.stacks import STACK_LABEL
from tests.support.small_cluster import SECOND, SmallCluster

DAY = 24 * 3600 * SECOND
spec = SmallCluster.spec


class Listener:
    """A channel whose messages are written once a second, as on a real leader."""

    def __init__(self, cluster, stack: str = "") -> None:
        self.cluster, self.channel = cluster, api.Channel(id="ops", stack=stack)
        self.error = ""
        self.fail_over()

    def fail_over(self) -> None:
        self.tracker, self.outbox = ProblemTracker(), Outbox()

    def problems(self) -> list[api.Problem]:
        list(self.tracker.refresh(self.cluster.store, self.cluster.now_ns))
        return self.tracker.list_problems()

    def listen(self, seconds: int, each_second=lambda: None) -> list[str]:
        bodies = []
        for _ in range(seconds):
            each_second()
            self.cluster.pass_time(1)
            now_ns = self.cluster.now_ns
            if message := self.outbox.write_message(self.channel, self.problems(), now_ns):
                self.channel = self.outbox.record_result(message, self.error, now_ns)
                bodies.append(message.body)
        return bodies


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
    assert ops.listen(200) == ["Resolved: Node a: This node went down"]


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
    for name in "ab":
        cluster.change_node(name, lambda node: node.description.volumes.add(name="data"))
    service = spec(1)
    service.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    cluster.create_service("db", service)
    (message,) = ops.listen(140)
    assert "`swarmctl volume choose --node NODE data`" in message


def test_condition_is_the_same_in_messages_and_explain(cluster, ops):
    full = api.NodeCondition(
        kind=api.CONDITION_KIND_DISK, effect=api.CONDITION_EFFECT_BLOCK, message="is\x1b full"
    )
    cluster.change_node("a", lambda node: node.description.conditions.append(full))
    (problem,) = explain(cluster.store, api.ExplainRequest(node="a"), cluster.now_ns).problems
    assert problem.text.startswith("This node is  full, so it gets no new tasks.")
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


def list_sending_times(problems_at) -> list[int]:
    outbox, channel, sent_at = Outbox(), api.Channel(id="ops"), []
    for second in range(3 * 3600):
        if message := outbox.write_message(channel, problems_at(second), second * SECOND):
            channel = outbox.record_result(message, "", second * SECOND)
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
    outbox, channel = Outbox(), api.Channel(id="ops")
    assert not outbox.write_message(channel, [api.Problem(id="run:job", episode=1)], 0)
    assert outbox.write_message(channel, [], 10 * SECOND).past[0].id == "run:job"


def test_finding_is_not_resolved_before_a_new_leader_drills():
    outbox = Outbox()
    channel = api.Channel(id="ops", notices=[api.Notice(problem_id=f"{DRILL}:db")])
    assert not any(outbox.write_message(channel, [], s * SECOND, [DRILL]) for s in range(30))
    assert any(outbox.write_message(channel, [], s * SECOND) for s in range(30, 60))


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
