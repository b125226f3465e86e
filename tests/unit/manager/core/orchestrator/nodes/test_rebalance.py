"""Tasks move to a node that has been ready for a while, if that spreads their service better."""

import pytest

from swarm import api
from swarm.manager.core.orchestrator.nodes import rebalance
from swarm.manager.core.planning.explanation import explain
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with

AFTER_S = 10
RUNNING = api.TASK_STATE_RUNNING


def set_after(cluster, seconds: int) -> None:
    row = copy_with(cluster.store.cluster())
    row.spec.rebalance_after_ns = seconds * 1_000_000_000
    cluster.propose(lambda draft: draft.replace(row))


@pytest.fixture
def cluster(new_cluster):
    """Return a cluster with the nodes a and b."""
    small = new_cluster()
    set_after(small, AFTER_S)
    for name in "ab":
        small.add_node(name, zone="east")
    return small


def spec_of(cluster, replicas: int, choice: str = "true", **task) -> api.ServiceSpec:
    spec = cluster.spec(replicas, **task)
    spec.annotations.labels["swarm.rebalance"] = choice
    return spec


def create(cluster, spec: api.ServiceSpec, name: str = "web", health: str = "") -> None:
    cluster.create_service(name, spec)
    for task in cluster.live(name):
        cluster.report(task, RUNNING, health=health)
    cluster.pass_time(AFTER_S)


def moves(cluster) -> list[api.Task]:
    return [task for task in cluster.store.tasks() if task.rebalances]


def begin_move(cluster) -> api.Task:
    """Add the node c, and return the first task that moves there, before it has started."""
    cluster.add_node("c")
    cluster.pass_time(AFTER_S - 0.5)
    assert not moves(cluster)
    cluster.now += 0.5
    cluster.run()
    (new,) = moves(cluster)
    return new


def reasons(cluster) -> str:
    answer = explain(cluster.store, api.ExplainRequest(service="web"), cluster.now_ns)
    return " ".join(placed.reason for placed in answer.placed)


def test_new_node_gets_its_share_with_fewest_moves(cluster) -> None:
    create(cluster, spec_of(cluster, 6, "auto"), health="healthy")
    new = begin_move(cluster)
    assert len(cluster.running("web")) == 6
    assert "It takes over from" in reasons(cluster)
    cluster.report(new, RUNNING, health="healthy")
    cluster.pass_time(3 * AFTER_S)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}
    assert len(moves(cluster)) == 2


def test_move_finds_the_new_node_with_a_tiny_sample(cluster) -> None:
    for name in "def":
        cluster.add_node(name)
    create(cluster, spec_of(cluster, 10))
    cluster.fail_over(Scale(scored_nodes=1))
    assert begin_move(cluster).node_id == "c"
    cluster.pass_time(3 * AFTER_S)
    assert len(moves(cluster)) == 1


def test_new_node_skips_a_service_until_it_is_crowded(cluster, monkeypatch) -> None:
    create(cluster, spec_of(cluster, 2))
    cluster.add_node("d")
    cluster.pass_time(AFTER_S + 1)
    with monkeypatch.context() as patch:
        patch.setattr(rebalance, "find_move", lambda *_: pytest.fail("it was examined"))
        cluster.add_node("e")
        cluster.pass_time(AFTER_S + 1)
    cluster.scale("web", 5)
    cluster.obey()
    assert begin_move(cluster).node_id == "c"


def test_one_task_moves_at_a_time_also_after_failover(cluster) -> None:
    for name in ("web", "api"):
        create(cluster, spec_of(cluster, 6), name)
    begin_move(cluster)
    cluster.fail_over()
    for _ in range(4 * AFTER_S):
        cluster.now += 0.5
        for name in "abc":
            cluster.revive(name)
    assert len(moves(cluster)) == 1
    cluster.pass_time(1)
    assert cluster.spread("web") == cluster.spread("api") == {"a": 2, "b": 2, "c": 2}


@pytest.mark.parametrize(
    ("replicas", "choice", "mount", "reason"),
    [
        (6, "auto", None, "neither a health check"),
        (6, "false", None, "swarm.rebalance is false"),
        (6, "true", api.Mount(source="/srv", target="/srv"), "a writable bind mount"),
        (1, "auto", None, "a single replica"),
    ],
)
def test_pinned_tasks_stay_and_explain_says_why(cluster, replicas, choice, mount, reason) -> None:
    create(cluster, spec_of(cluster, 4, "false"), "other")
    spec = spec_of(cluster, replicas, choice)
    spec.task.container.mounts.extend([mount] if mount else [])
    create(cluster, spec)
    cluster.add_node("c")
    cluster.pass_time(2 * AFTER_S)
    assert not moves(cluster)
    assert reason in reasons(cluster)


def test_volume_of_the_image_keeps_tasks_in_place(cluster) -> None:
    cluster.unnamed_data["web"] = ["/var/lib/data"]
    create(cluster, spec_of(cluster, 6))
    cluster.add_node("c")
    cluster.pass_time(2 * AFTER_S)
    assert not moves(cluster)


def test_changed_label_and_setting_take_effect(cluster) -> None:
    create(cluster, spec_of(cluster, 6, "false"))
    cluster.add_node("c")
    cluster.pass_time(2 * AFTER_S)
    set_after(cluster, 0)
    cluster.update_service("web", spec_of(cluster, 6))
    cluster.pass_time(2 * AFTER_S)
    assert "rebalancing is off" in reasons(cluster)
    set_after(cluster, AFTER_S)
    cluster.obey()
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}


def test_single_replicas_even_out_the_totals(cluster) -> None:
    for number in range(4):
        create(cluster, spec_of(cluster, 1), f"one{number}")
    cluster.add_node("c")
    cluster.pass_time(2 * AFTER_S)
    assert [task.node_id for task in moves(cluster)] == ["c"]


def test_zones_are_compared_before_nodes(cluster) -> None:
    spread = api.PlacementPreference(spread_descriptor="node.labels.zone")
    create(cluster, spec_of(cluster, 8, placement=api.Placement(preferences=[spread])))
    cluster.add_node("c", zone="west")
    cluster.pass_time(2 * AFTER_S)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 4}
    cluster.add_node("d", zone="west")
    cluster.pass_time(2 * AFTER_S)
    assert cluster.spread("web") == dict.fromkeys("abcd", 2)


def test_flapping_node_gets_no_task(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    cluster.add_node("c")
    for _ in range(3):
        cluster.pass_time(AFTER_S - 1)
        cluster.say_goodbye("c")
        cluster.revive("c")
    assert not moves(cluster)


def test_failed_move_keeps_old_task_until_next_node(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    before = cluster.running("web")
    cluster.report(begin_move(cluster), api.TASK_STATE_FAILED)
    cluster.pass_time(3 * AFTER_S)
    assert cluster.live("web") == before
    assert "a move to c has failed" in reasons(cluster)
    cluster.add_node("d")
    cluster.pass_time(2 * AFTER_S)
    assert sorted(cluster.spread("web").values()) == [1, 1, 2, 2]


def test_move_ends_if_its_target_is_lost(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    before = cluster.running("web")
    begin_move(cluster)
    cluster.say_goodbye("c")
    assert cluster.live("web") == before


def test_move_that_hangs_is_given_up(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    before = cluster.running("web")
    begin_move(cluster)
    for _ in range(601):
        cluster.now += 1
        for name in "abc":
            cluster.revive(name)
    assert cluster.live("web") == before


def test_rejected_move_is_tried_again(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    cluster.add_node("c")
    cluster.pass_time(AFTER_S - 0.5)
    cluster.slow = True
    cluster.now += 0.5
    cluster.run()
    assert cluster.in_flight
    cluster.drop()
    cluster.obey()
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}


def test_service_with_failing_task_moves_later(cluster) -> None:
    create(cluster, spec_of(cluster, 6))
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    cluster.obey()
    cluster.add_node("c")
    cluster.pass_time(2 * AFTER_S)
    assert not moves(cluster)
    cluster.pass_time(60)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}


@pytest.mark.parametrize("condition", [api.RESTART_CONDITION_ANY, api.RESTART_CONDITION_NONE])
def test_move_of_an_ended_task_follows_the_restart_policy(cluster, condition) -> None:
    create(cluster, spec_of(cluster, 4, restart={"condition": condition}))
    new = begin_move(cluster)
    cluster.report(cluster.store.task(new.replaces), api.TASK_STATE_COMPLETE)
    left = [task for task in cluster.live("web") if task.slot == new.slot]
    assert left == ([new] if condition == api.RESTART_CONDITION_ANY else [])


def test_update_cancels_a_move(cluster) -> None:
    create(cluster, spec_of(cluster, 4))
    new = begin_move(cluster)
    cluster.update_service("web", spec_of(cluster, 4, image="two"))
    assert cluster.store.task(new.id).desired_state == api.TASK_STATE_REMOVE
    assert len(cluster.running("web")) == 4


def test_full_node_gets_no_task(cluster) -> None:
    create(cluster, spec_of(cluster, 4, resources={"reservations": {"nano_cpus": 1_000_000_000}}))
    cluster.add_node("small", cpus=0.5)
    cluster.slow = True  # The task would be evicted again, and leave no trace.
    cluster.pass_time(AFTER_S)
    assert not cluster.in_flight


def test_nothing_moves_while_a_task_is_starting(cluster) -> None:
    cluster.create_service("web", spec_of(cluster, 4))
    for task in cluster.live("web")[1:]:
        cluster.report(task, RUNNING)
    cluster.add_node("c")
    for _ in range(AFTER_S):
        cluster.now += 1
        for name in "abc":
            cluster.revive(name)
    assert not moves(cluster)


def test_moves_respect_paused_nodes_and_constraints(cluster) -> None:
    create(cluster, spec_of(cluster, 8, placement={"constraints": ["node.id!=d"]}))
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    for name in "cd":
        cluster.add_node(name)
    cluster.pass_time(AFTER_S)
    assert cluster.spread("web") == {"a": 4, "b": 2, "c": 2}


def test_new_zone_gets_a_task_although_no_node_has_two(cluster) -> None:
    zones = {"preferences": [{"spread_descriptor": "node.labels.zone"}]}
    create(cluster, spec_of(cluster, 2, placement=zones))
    assert begin_move(cluster).node_id == "c"


def test_nothing_moves_while_an_update_is_monitored(cluster) -> None:
    create(cluster, spec_of(cluster, 4))
    spec = spec_of(cluster, 4, image="two")
    spec.update.monitor_ns = 2 * AFTER_S * 1_000_000_000
    cluster.update_service("web", spec)
    cluster.obey()
    cluster.add_node("c")
    cluster.pass_time(AFTER_S)
    assert not moves(cluster)
    assert "its update isn't finished" in reasons(cluster)


@pytest.mark.parametrize(
    "fields",
    [
        {"task": {"networks": [{"network_id": "host"}]}},
        {"endpoint": {"ports": [{"target_port": 80, "publish_mode": api.PUBLISH_MODE_HOST}]}},
    ],
)
def test_task_stays_if_a_move_would_lose_requests(cluster, fields) -> None:
    spec = spec_of(cluster, 4, "auto")
    spec.MergeFrom(api.ServiceSpec(**fields))
    create(cluster, spec, health="healthy")
    cluster.add_node("c")
    cluster.pass_time(AFTER_S)
    assert not moves(cluster)


def test_moved_task_that_fails_is_restarted(cluster) -> None:
    create(cluster, spec_of(cluster, 4, restart={"delay_ns": 0}))
    new = begin_move(cluster)
    for state in (RUNNING, api.TASK_STATE_FAILED):
        cluster.report(new, state)
    cluster.obey()
    assert len(cluster.running("web")) == 4
