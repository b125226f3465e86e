"""A rolling drain empties a node a few tasks at a time, starting each replacement first."""

import random

import pytest

from swarm import api
from tests.support.cores.placement import drain
from tests.support.sweeps import sample

CPU = 1_000_000_000
SECOND = 1_000_000_000


def running_on(cluster, service: str) -> list[str]:
    return sorted(task.node_id for task in cluster.running(service))


def moving(cluster, service: str) -> list:
    return [
        t for t in cluster.live(service) if t.replaces and t.status.state < api.TASK_STATE_RUNNING
    ]


def test_the_replacement_runs_before_the_old_one_stops(cluster) -> None:
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    drain(cluster, "a")
    (new,) = moving(cluster, "web")
    assert new.node_id in ("b", "c")
    assert running_on(cluster, "web") == ["a", "b", "c"]
    assert all(task.desired_state == api.TASK_STATE_RUNNING for task in cluster.live("web"))
    cluster.report(new, api.TASK_STATE_RUNNING)
    (old,) = [t for t in cluster.tasks("web") if t.node_id == "a"]
    assert (old.id, old.desired_state) == (new.replaces, api.TASK_STATE_SHUTDOWN)
    cluster.obey()
    assert len(running_on(cluster, "web")) == 3
    assert "a" not in running_on(cluster, "web")


def test_replacement_failing_during_stop_keeps_old_task(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    drain(cluster, old.node_id)
    (new,) = moving(cluster, "web")
    cluster.slow = True
    cluster.report(new, api.TASK_STATE_RUNNING)
    assert cluster.in_flight
    cluster.report(new, api.TASK_STATE_FAILED)
    cluster.deliver()
    assert [task.id for task in cluster.running("web")] == [old.id]


def test_replacement_that_exits_and_restarts_keeps_old_task(cluster) -> None:
    """The replacement exits before it is ever reported as running."""
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    drain(cluster, old.node_id)
    cluster.report(*moving(cluster, "web"), api.TASK_STATE_COMPLETE)
    assert [task.id for task in cluster.live("web")] == [old.id]


@pytest.mark.parametrize(("most", "at_once"), [(1, 1), (2, 2), (9, 4)])
def test_drain_limits_how_many_tasks_move_together(new_cluster, most: int, at_once: int) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec(4))
    cluster.create_service("db", cluster.spec(1))
    cluster.obey()
    cluster.add_node("b")
    drain(cluster, "a", most)
    moves = 0
    while tasks := moving(cluster, "web"):
        assert len(tasks) <= at_once
        assert len(cluster.running("web")) >= 4
        moves += 1
        cluster.report(tasks[0], api.TASK_STATE_RUNNING)
    assert moves == 4
    cluster.obey()
    assert running_on(cluster, "web") == ["b"] * 4
    assert running_on(cluster, "db") == ["b"]


def test_two_nodes_share_a_services_limit(new_cluster) -> None:
    cluster = new_cluster()
    for name in "abc":
        cluster.add_node(name)
    cluster.create_service("web", cluster.spec(6))
    cluster.obey()
    drain(cluster, "a")
    drain(cluster, "b")
    while tasks := moving(cluster, "web"):
        assert len(tasks) == 1
        cluster.report(tasks[0], api.TASK_STATE_RUNNING)
    cluster.obey()
    assert running_on(cluster, "web") == ["c"] * 6


@pytest.mark.parametrize("steps", range(12))
def test_new_leader_resumes_the_drain(new_cluster, steps: int) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec(4))
    cluster.obey()
    cluster.add_node("b")
    drain(cluster, "a", 2)
    cluster.obey(most=steps)
    cluster.fail_over()
    cluster.run()
    assert len(moving(cluster, "web")) <= 2
    while moving(cluster, "web"):
        assert len(moving(cluster, "web")) <= 2
        assert len(cluster.running("web")) >= 4
        cluster.obey(most=1)
    cluster.obey()
    assert running_on(cluster, "web") == ["b"] * 4


def test_old_task_keeps_running_if_no_node_has_room(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    cluster.add_node("b", cpus=1)
    reserved = api.ResourceRequirements(reservations=api.Resources(nano_cpus=2 * CPU))
    cluster.create_service("web", cluster.spec(2, resources=reserved))
    cluster.obey()
    drain(cluster, "a")
    cluster.obey()
    assert running_on(cluster, "web") == ["a", "a"]
    assert "insufficient resources on 1 node" in cluster.pending("web")
    cluster.add_node("c")
    cluster.obey()
    assert running_on(cluster, "web") == ["c", "c"]


def test_failed_replacement_is_retried_after_delay(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    policy = api.RestartPolicy(delay_ns=7 * SECOND)
    cluster.create_service("web", cluster.spec(1, restart=policy))
    cluster.obey()
    cluster.add_node("b")
    drain(cluster, "a")
    (new,) = moving(cluster, "web")
    cluster.report(new, api.TASK_STATE_FAILED)
    assert running_on(cluster, "web") == ["a"]
    assert not moving(cluster, "web")
    cluster.pass_time(6)
    assert running_on(cluster, "web") == ["a"]
    cluster.pass_time(2)
    assert running_on(cluster, "web") == ["b"]


def test_replacement_is_recreated_if_its_node_goes_down(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    drain(cluster, old.node_id)
    (new,) = moving(cluster, "web")
    cluster.say_goodbye(new.node_id)
    assert running_on(cluster, "web") == [old.node_id]
    (other,) = moving(cluster, "web")
    assert other.node_id not in (new.node_id, old.node_id)
    cluster.say_goodbye(old.node_id)
    cluster.obey()
    assert cluster.running("web")[-1].node_id == other.node_id


def test_immediate_drain_or_activation_ends_rolling_drain(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    cluster.obey()
    (old,) = cluster.running("web")
    drain(cluster, old.node_id)
    assert moving(cluster, "web")
    cluster.change_node(old.node_id, lambda node: node.spec.ClearField("drain"))
    assert cluster.store.task(old.id).desired_state == api.TASK_STATE_SHUTDOWN
    cluster.obey()
    (now,) = cluster.running("web")
    cluster.create_service("late", cluster.spec(1))
    cluster.obey()
    drain(cluster, now.node_id)
    cluster.set_availability(now.node_id, 0)
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_task_that_is_not_running_moves_immediately(cluster) -> None:
    cluster.create_service("web", cluster.spec(3))
    drain(cluster, "a")
    assert "a" not in [task.node_id for task in cluster.live("web")]


def test_global_task_stops_and_job_task_finishes(cluster) -> None:
    cluster.create_service("agent", cluster.spec(None))
    spec = cluster.spec()
    spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=3, total_completions=3))
    cluster.create_service("job", spec)
    cluster.obey()
    drain(cluster, "a")
    cluster.obey()
    assert running_on(cluster, "agent") == ["b", "c"]
    assert running_on(cluster, "job") == ["a", "b", "c"]
    (own,) = [task for task in cluster.running("job") if task.node_id == "a"]
    cluster.report(own, 576)
    assert running_on(cluster, "job") == ["b", "c"]


def test_paused_update_does_not_block_a_drain(cluster) -> None:
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    spec = cluster.spec(3, image="nginx:2")
    cluster.slow = True
    cluster.update_service("web", spec)
    cluster.drop()

    def pause(draft) -> None:
        service = api.Service()
        service.CopyFrom(cluster.store.service("web"))
        service.update.state = api.UPDATE_STATE_PAUSED
        draft.replace(service)

    cluster.propose(pause)
    drain(cluster, "a")
    cluster.pass_time(5)
    assert "a" not in running_on(cluster, "web")
    assert len(running_on(cluster, "web")) == 3


def test_removed_label_moves_task_during_a_drain(cluster) -> None:
    cluster.change_node("a", lambda node: node.spec.annotations.labels.update(zone="x"))
    cluster.change_node("b", lambda node: node.spec.annotations.labels.update(zone="x"))
    placement = api.Placement(constraints=["node.labels.zone==x"])
    cluster.create_service("web", cluster.spec(2, placement=placement))
    cluster.obey()
    drain(cluster, "a")
    cluster.change_node("a", lambda node: node.spec.annotations.labels.clear())
    cluster.obey()
    assert running_on(cluster, "web") == ["b", "b"]


@pytest.mark.parametrize("seed", sample(range(40)))
def test_drain_invariants_hold_under_random_events(new_cluster, seed: int) -> None:
    """Drains finish without losing replicas despite random updates and leader changes."""
    chance = random.Random(seed)
    cluster = new_cluster(seed, changes=chance.choice([3, 10, 200]))
    for name in "abcd":
        cluster.add_node(name)
    for name in ("web", "db"):
        cluster.create_service(name, cluster.spec(chance.randint(1, 6)))
    cluster.obey()
    most = chance.randint(1, 3)
    drained = chance.sample("abcd", chance.randint(1, 3))
    for name in drained:
        drain(cluster, name, most)
    for _ in range(200):
        for service in ("web", "db"):
            wanted = cluster.store.spec(service, 1).replicated.replicas
            assert len(moving(cluster, service)) <= most
            assert len(cluster.running(service)) >= wanted
        match chance.randrange(8):
            case 0:
                cluster.fail_over()
                cluster.run()
            case 1:
                tasks = [t for s in ("web", "db") for t in moving(cluster, s) if t.node_id]
                if tasks:
                    cluster.report(chance.choice(tasks), api.TASK_STATE_FAILED)
            case _:
                cluster.obey(most=1)
        if chance.random() < 0.2:
            cluster.now += 3
            for name in "abcd":
                cluster.reconciler.record_heartbeat(api.NodeHeartbeat(node_id=name), cluster.now)
    cluster.pass_time(60)
    for name in drained:
        assert not [t for t in cluster.store.tasks_of_node(name) if t.status.state <= 512]


def test_service_change_does_not_stop_a_drain(new_cluster) -> None:
    """Tasks that were queued to move still move after the service's spec changes."""
    cluster = new_cluster(changes=2)
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec(6))
    cluster.obey()
    cluster.add_node("b")
    cluster.slow = True
    drain(cluster, "a", 6)
    assert cluster.in_flight, "two are on their way, and four are to follow"
    cluster.scale("web", 7)
    cluster.deliver()
    cluster.obey()
    assert running_on(cluster, "web") == ["b"] * 7


def test_drain_moves_old_tasks_of_a_paused_update(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    cluster.add_node("b")
    spec = cluster.spec(
        3, image="nginx:broken", restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
    )
    spec.update.parallelism = 1
    cluster.update_service("web", spec)
    drain(cluster, "a")
    (new,) = [task for task in cluster.live("web") if task.revision == 2]
    cluster.report(new, api.TASK_STATE_FAILED)
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_PAUSED
    cluster.obey()
    assert running_on(cluster, "web") == ["b", "b", "b"]
    assert {task.revision for task in cluster.running("web")} == {1}


def test_drain_continues_after_update_is_rolled_back(cluster):
    cluster.create_service("web", cluster.spec(3))
    cluster.obey()
    cluster.update_service("web", cluster.spec(3, "nginx:2"))
    waiting = next(task for task in cluster.live("web") if task.revision == 1)
    drain(cluster, waiting.node_id)
    assert cluster.live("web").count(waiting), "the update is to replace it"
    cluster.update_service("web", cluster.spec(3))
    cluster.obey()
    assert waiting.node_id not in cluster.spread("web")


def test_replacement_that_loses_its_room_stops_nothing(new_cluster) -> None:
    """The new node reports fewer resources just as the replacement starts running."""
    cluster = new_cluster()
    cluster.add_node("a")
    reserved = api.ResourceRequirements(reservations=api.Resources(nano_cpus=2 * CPU))
    cluster.create_service("web", cluster.spec(1, resources=reserved))
    cluster.obey()
    cluster.add_node("b")
    cluster.slow = True
    drain(cluster, "a")
    cluster.deliver()
    (new,) = moving(cluster, "web")
    cluster.slow = True
    cluster.create_service("late", cluster.spec(0))
    cluster.create_service("later", cluster.spec(1))
    assert cluster.in_flight
    cluster.report(new, api.TASK_STATE_RUNNING)
    cluster.change_node("b", lambda node: setattr(node.description.resources, "nano_cpus", CPU))
    cluster.deliver()
    assert running_on(cluster, "web") == ["a"]


def test_failed_replacement_is_remembered_without_history(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    policy = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE, delay_ns=7 * SECOND)
    cluster.create_service("web", cluster.spec(1, restart=policy))
    cluster.obey()
    cluster.add_node("b")
    cluster.keep_tasks(0)
    drain(cluster, "a")
    (new,) = moving(cluster, "web")
    cluster.report(new, api.TASK_STATE_FAILED)
    assert not moving(cluster, "web")
    cluster.pass_time(6)
    assert not moving(cluster, "web")
    cluster.pass_time(2)
    assert running_on(cluster, "web") == ["b"]


def test_pending_replacement_is_cancelled_with_the_drain(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    reserved = api.ResourceRequirements(reservations=api.Resources(nano_cpus=3 * CPU))
    cluster.create_service("web", cluster.spec(1, resources=reserved))
    cluster.obey()
    (old,) = cluster.running("web")
    drain(cluster, "a")
    assert moving(cluster, "web")
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    assert [task.id for task in cluster.live("web")] == [old.id]
    assert not cluster.pending("web")


def test_update_during_a_cancelled_drain_finishes(new_cluster) -> None:
    cluster = new_cluster()
    cluster.add_node("a")
    spec = cluster.spec(1)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    cluster.create_service("web", spec)
    cluster.obey()
    drain(cluster, "a")
    spec.task.container.image = "newer"
    cluster.update_service("web", spec)
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert [task.revision for task in cluster.running("web")] == [2]


@pytest.mark.parametrize("begun", [False, True])
def test_one_shot_task_ending_during_drain_is_not_rerun(cluster, begun: bool) -> None:
    policy = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
    cluster.create_service("web", cluster.spec(1, restart=policy))
    cluster.obey()
    (old,) = cluster.running("web")
    if not begun:
        for name in "abc":
            cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    drain(cluster, old.node_id)
    if begun:
        cluster.report(*moving(cluster, "web"), api.TASK_STATE_PREPARING)
    cluster.report(old, api.TASK_STATE_COMPLETE)
    cluster.fail_over()
    for name in "abc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_ACTIVE)
    cluster.pass_time(10)
    assert [task.id for task in cluster.tasks("web")] == [old.id]
