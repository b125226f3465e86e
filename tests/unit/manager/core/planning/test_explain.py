"""Tests for how `explain` describes pending, placed and failing tasks."""

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.store import Store
from tests.support.cores.data_cluster import db

CPU = 1_000_000_000
GIB = 1 << 30
SECOND = 1_000_000_000


def test_waiting_task_names_node_of_stopping_predecessor(cluster):
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    cluster.update_service("web", cluster.spec(1, image="two"))
    cluster.prepare()
    (placed,) = ask(cluster, service="web").placed
    assert placed.reason == f"It starts when the previous task has stopped on {old.node_id}."


def ask(cluster, **reference: str):
    copy = Store.from_image(cluster.store.snapshot(0, 0, api.ConfState()))
    return explain(copy, api.ExplainRequest(**reference), cluster.now_ns)


def reserving(**amounts) -> api.ResourceRequirements:
    return api.ResourceRequirements(reservations=api.Resources(**amounts))


def fill(cluster, node: str, **amounts) -> None:
    """Start a task that reserves the given resources on a node."""
    placement = api.Placement(constraints=[f"node.hostname=={node}"])
    name = f"filler{len(list(cluster.store.services()))}"
    cluster.create_service(
        name, cluster.spec(1, resources=reserving(**amounts), placement=placement)
    )
    cluster.obey()


def publishing(cluster, replicas: int, numbers=(80,)):
    spec = cluster.spec(replicas)
    for number in numbers:
        spec.endpoint.ports.add(
            target_port=80, published_port=number, publish_mode=api.PUBLISH_MODE_HOST
        )
    return spec


def free_cpu(cluster) -> None:
    cluster.remove_service("filler0")
    cluster.obey()


def set_platform(cluster) -> None:
    cluster.change_node(
        "a",
        lambda node: node.description.platform.CopyFrom(
            api.Platform(os="linux", architecture="arm64")
        ),
    )


# Each scheduler filter has a setup, an expected message for node a, and a fix.
FILTERS = {
    "drained": (
        lambda c: c.set_availability("a", api.NODE_AVAILABILITY_DRAIN),
        lambda c: c.spec(1),
        "is drained",
        lambda c: c.set_availability("a", 0),
    ),
    "paused": (
        lambda c: c.set_availability("a", 1),
        lambda c: c.spec(1),
        "is paused",
        lambda c: c.set_availability("a", 0),
    ),
    "down": (
        lambda c: c.say_goodbye("a"),
        lambda c: c.spec(1),
        "is down",
        lambda c: c.revive("a"),
    ),
    "cpus": (
        lambda c: fill(c, "a", nano_cpus=int(3.5 * CPU)),
        lambda c: c.spec(1, resources=reserving(nano_cpus=2 * CPU)),
        "has no room for 2 CPUs (0.5 free)",
        free_cpu,
    ),
    "memory": (
        lambda c: fill(c, "a", memory_bytes=7 * GIB),
        lambda c: c.spec(1, resources=reserving(nano_cpus=5 * CPU, memory_bytes=2 * GIB)),
        "has no room for 5 CPUs (4 free) and 2GiB of memory (1GiB free)",
        None,
    ),
    "generic": (
        lambda c: None,
        lambda c: c.spec(
            1, resources=reserving(generic=[api.GenericResource(kind="gpu", count=2)])
        ),
        "has no room for 2 gpu (0 free)",
        lambda c: c.change_node(
            "a",
            lambda node: node.description.resources.generic.add(kind="gpu", count=2),
        ),
    ),
    "label": (
        lambda c: c.change_node(
            "a", lambda node: node.spec.annotations.labels.update(zone="south")
        ),
        lambda c: c.spec(1, placement=api.Placement(constraints=["node.labels.zone == north"])),
        "doesn't meet node.labels.zone==north (node.labels.zone is south)",
        lambda c: c.change_node(
            "a", lambda node: node.spec.annotations.labels.update(zone="north")
        ),
    ),
    "no label": (
        lambda c: None,
        lambda c: c.spec(1, placement=api.Placement(constraints=["engine.labels.disk==ssd"])),
        "doesn't meet engine.labels.disk==ssd (the node has no engine.labels.disk)",
        lambda c: c.change_node(
            "a", lambda node: node.description.engine.labels.update(disk="ssd")
        ),
    ),
    "platform": (
        lambda c: c.change_node(
            "a",
            lambda node: node.description.platform.CopyFrom(
                api.Platform(os="linux", architecture="x86_64")
            ),
        ),
        lambda c: c.spec(
            1, placement=api.Placement(platforms=[api.Platform(os="linux", architecture="arm64")])
        ),
        "is linux/x86_64, but the image is for linux/aarch64",
        set_platform,
    ),
    "port": (
        lambda c: c.create_service("filler0", publishing(c, 1)) or c.obey(),
        lambda c: publishing(c, 1, (79, 80)),
        "already uses port 80/tcp",
        free_cpu,
    ),
    "max replicas": (
        lambda c: None,
        lambda c: c.spec(2, placement=api.Placement(max_replicas_per_node=1)),
        "already has 1 of at most 1 tasks of the service",
        lambda c: c.add_node("b"),
    ),
}


@pytest.mark.parametrize("name", FILTERS)
def test_each_filter_explains_and_unblocks_waiting_task(new_cluster, name: str) -> None:
    arrange, make_spec, reason, appear = FILTERS[name]
    cluster = new_cluster()
    cluster.add_node("a")
    arrange(cluster)
    spec = make_spec(cluster)
    cluster.create_service("web", spec)
    cluster.obey()
    (waiting,) = ask(cluster, service="web").waiting
    assert (waiting.tasks, [(r.hostname, r.reason) for r in waiting.refusals]) == (
        1,
        [("a", reason)],
    )
    assert ask(cluster, node="a").waiting[0].refusals[0].reason == reason
    if appear is not None:
        appear(cluster)
        # The task must be scheduled in the same pass, without any time passing.
        assert not cluster.store.tasks_unassigned()
        assert not ask(cluster, service="web").waiting


def test_placed_task_explains_its_node(cluster) -> None:
    cluster.create_service("web", cluster.spec(4))
    cluster.obey()
    placed = ask(cluster, service="web").placed
    assert [(p.task.slot, p.hostname) for p in placed] == [(1, "a"), (2, "b"), (3, "c"), (4, "a")]
    assert placed[1].reason == "All 3 nodes could run it."
    assert "It would start on b today" not in placed[3].reason
    cluster.scale("web", 3)
    cluster.obey()
    cluster.add_node("d")
    placed = ask(cluster, task="web.1").placed
    assert len(placed) == 1
    fill(cluster, "a", nano_cpus=CPU)
    (moved,) = ask(cluster, task="web.1").placed
    assert moved.reason == (
        "All 4 nodes could run it. It would start on d today. "
        "It stays, because it has neither a health check nor swarm.rebalance=true."
    )
    cluster.change_node("a", lambda node: setattr(node.spec, "availability", 1))
    (paused,) = ask(cluster, task="web.1").placed
    assert paused.reason == "It would not start there today, because the node is paused."


def test_global_and_single_node_placements_are_explained(cluster) -> None:
    cluster.create_service("agent", cluster.spec(None))
    only = api.Placement(constraints=["node.hostname==b"])
    cluster.create_service("web", cluster.spec(1, placement=only))
    cluster.obey()
    assert {p.reason for p in ask(cluster, service="agent").placed} == {
        "The service runs on every node that can run it."
    }
    (placed,) = ask(cluster, task="web.1").placed
    assert placed.reason == "No other node could run it."
    assert [r.hostname for r in placed.refusals] == ["a", "c"]


def test_failing_slot_shows_its_next_attempt(cluster) -> None:
    policy = api.RestartPolicy(
        condition=api.RESTART_CONDITION_ON_FAILURE, delay_ns=7 * SECOND, max_attempts=2
    )
    cluster.create_service("web", cluster.spec(1, restart=policy))
    cluster.obey()
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    (failing,) = ask(cluster, service="web").failing
    assert (failing.slot, len(failing.attempts)) == (1, 1)
    assert failing.next_attempt_at_ns == cluster.now_ns + 7 * SECOND
    assert failing.outlook.startswith("It restarts after its restart delay")
    cluster.pass_time(8)
    (failing,) = ask(cluster, service="web").failing
    assert (failing.outlook, failing.next_attempt_at_ns) == ("It is running again.", 0)
    for _ in range(2):
        cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
        cluster.pass_time(8)
    (failing,) = ask(cluster, service="web").failing
    assert failing.outlook == "It isn't restarted again, because only 2 restarts are allowed."
    assert [attempt.status.state for attempt in failing.attempts] == [api.TASK_STATE_FAILED] * 3


def start_rolling_drain(cluster, task: api.Task) -> None:
    def drain(node: api.Node) -> None:
        node.spec.availability = api.NODE_AVAILABILITY_DRAIN
        node.spec.drain.max_unavailable = 1

    cluster.change_node(task.node_id, drain)


REPLACEMENTS = {
    "drain": lambda c, task: c.set_availability(task.node_id, api.NODE_AVAILABILITY_DRAIN),
    "rolling drain": start_rolling_drain,
    "lost node": lambda c, task: c.say_goodbye(task.node_id),
    "update": lambda c, _: c.update_service("web", c.spec(1, image="two")),
}


@pytest.mark.parametrize("cause", REPLACEMENTS)
def test_replacement_does_not_bring_back_a_repaired_crash(cluster, cause: str) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    cluster.pass_time(8)
    (repaired,) = cluster.running("web")
    REPLACEMENTS[cause](cluster, repaired)
    assert cluster.live("web")[-1].status.state < api.TASK_STATE_RUNNING
    assert not ask(cluster, service="web").failing
    assert not ask(cluster, task=repaired.id).failing


def test_slot_name_explains_both_tasks_of_rolling_drain(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    start_rolling_drain(cluster, cluster.running("web")[0])
    old, new = cluster.live("web")
    answer = ask(cluster, task="web.1")
    assert answer.name == "web.1"
    assert {placed.task.id for placed in answer.placed} == {old.id, new.id}


def test_failed_replacement_is_not_said_to_run_again(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    start_rolling_drain(cluster, cluster.running("web")[0])
    cluster.report(cluster.live("web")[-1], api.TASK_STATE_REJECTED)
    (failing,) = ask(cluster, service="web").failing
    assert failing.outlook == "The task that it should replace is still running."


def test_node_explanation_lists_resources_and_tasks(cluster) -> None:
    fill(cluster, "a", nano_cpus=CPU, memory_bytes=2 * GIB)
    answer = ask(cluster, node="a")
    assert [(u.kind, u.total, u.reserved) for u in answer.node.resources] == [
        ("CPUs", 4 * CPU, CPU),
        ("memory", 8 * GIB, 2 * GIB),
    ]
    (placed,) = answer.placed
    assert placed.reason == "reserves 1 CPU, 2GiB of memory"
    assert not answer.node.refusal
    cluster.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
    assert ask(cluster, node="b").node.refusal == "is drained"
    with pytest.raises(InvalidRequest, match="node z not found"):
        ask(cluster, node="z")


def test_start_first_update_is_blocked_by_own_tasks(cluster):
    cluster.create_service("web", publishing(cluster, 3))
    cluster.obey()
    spec = publishing(cluster, 3)
    spec.task.force_update = 1
    spec.update.CopyFrom(api.UpdateConfig(parallelism=1, order=api.UPDATE_ORDER_START_FIRST))
    cluster.update_service("web", spec)
    cluster.obey()
    (waiting,) = ask(cluster, service="web").waiting
    assert (waiting.tasks, len(waiting.refusals)) == (1, 3)
    assert waiting.advice.endswith("Update with --update-order stop-first.")


def test_restarted_task_waits_for_a_node_and_then_starts(cluster) -> None:
    only = api.Placement(constraints=["node.hostname==a"])
    cluster.create_service("web", cluster.spec(1, placement=only))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    cluster.pass_time(6)
    answer = ask(cluster, service="web")
    assert answer.failing[0].outlook == "It restarts when a node can run it."
    assert not answer.problems, "the details replace the summary"
    assert [r.hostname for r in ask(cluster, node="b").waiting[0].refusals] == ["b"]
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    assert ask(cluster, service="web").failing[0].outlook == "It is starting again."


def test_own_reservation_does_not_count_against_a_task(cluster) -> None:
    cluster.create_service("web", cluster.spec(2, resources=reserving(nano_cpus=4 * CPU)))
    answer = ask(cluster, service="web")
    assert [p.reason for p in answer.placed] == ["2 of 3 nodes could run it."] * 2
    assert [problem.id for problem in answer.problems] == ["tasks:web"]
    assert [r.hostname for r in ask(cluster, task="web.1").placed[0].refusals] == ["b"]


def test_global_service_that_fills_its_nodes_skips_none(cluster) -> None:
    cluster.create_service("agent", cluster.spec(None, resources=reserving(nano_cpus=4 * CPU)))
    cluster.obey()
    answer = ask(cluster, service="agent")
    assert (list(answer.waiting), answer.note) == ([], "")


def test_task_stays_with_its_volume_and_counts_while_up(cluster) -> None:
    cluster.create_service("db", db("data:/d"))
    cluster.obey()
    task, node = ask(cluster, task="db.1"), ask(cluster, node="a")
    assert task.placed[0].reason == "The volume data is there."
    assert (task.running, node.running, node.note) == (1, 1, "")
    cluster.say_goodbye("a")
    task, node = ask(cluster, task="db.1"), ask(cluster, node="a")
    assert (task.running, node.running, node.note) == (0, 0, "")
