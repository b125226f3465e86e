"""Global services run one task on every eligible node."""

import pytest

from swarm import api


def test_existing_and_joining_nodes_each_get_a_task(cluster):
    cluster.create_service("agent", cluster.spec(None))
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1}
    assert {task.slot for task in cluster.tasks("agent")} == {0}
    cluster.add_node("d")
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1, "d": 1}
    cluster.obey()
    assert cluster.run() == 0


def test_constraints_choose_the_nodes(cluster):
    cluster.change_node("b", lambda node: node.spec.annotations.labels.update(zone="north"))
    placement = api.Placement(constraints=["node.labels.zone==north"])
    cluster.create_service("agent", cluster.spec(None, placement=placement))
    assert cluster.spread("agent") == {"b": 1}
    cluster.change_node("c", lambda node: node.spec.annotations.labels.update(zone="north"))
    cluster.change_node("b", lambda node: node.spec.annotations.labels.clear())
    assert cluster.spread("agent") == {"c": 1}


def test_drain_stops_the_task_and_activation_restarts_it(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    assert cluster.spread("agent") == {"b": 1, "c": 1}
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert len(cluster.running("agent")) == 3


def test_a_paused_node_keeps_its_task_but_starts_none(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1}
    (task,) = [t for t in cluster.live("agent") if t.node_id == "a"]
    cluster.report(task, api.TASK_STATE_FAILED)
    cluster.pass_time(6)
    assert cluster.spread("agent") == {"b": 1, "c": 1}
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert len(cluster.running("agent")) == 3


def test_a_node_that_is_down_keeps_its_task(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    before = {task.id for task in cluster.live("agent")}
    cluster.say_goodbye("a")
    cluster.obey()
    cluster.revive("a")
    cluster.obey()
    assert {task.id for task in cluster.running("agent")} == before


def test_slot_is_removed_with_its_node(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.remove_node("a")
    cluster.obey()
    assert cluster.spread("agent") == {"b": 1, "c": 1}
    assert cluster.run() == 0


def test_restarts_follow_the_policy(cluster):
    policy = api.RestartPolicy(max_attempts=1, delay_ns=0)
    cluster.create_service("agent", cluster.spec(None, restart=policy))
    cluster.obey()
    for left in (3, 2):
        (task,) = [t for t in cluster.running("agent") if t.node_id == "a"]
        cluster.report(task, api.TASK_STATE_FAILED)
        cluster.obey()
        assert len(cluster.running("agent")) == left
    assert cluster.run() == 0


def test_task_waits_for_room_on_its_own_node(cluster):
    whole = api.ResourceRequirements(reservations=api.Resources(nano_cpus=4_000_000_000))
    cluster.create_service("big", cluster.spec(1, resources=whole))
    (big,) = cluster.live("big")
    cluster.create_service("agent", cluster.spec(None, resources=whole))
    states = {t.node_id: t.status.state for t in cluster.live("agent")}
    assert states[big.node_id] < api.TASK_STATE_RUNNING
    assert cluster.pending("agent") == "no suitable node (insufficient resources on 1 node)"
    cluster.obey()
    cluster.remove_service("big")
    cluster.obey()
    assert len(cluster.running("agent")) == 3
    assert cluster.pending("agent") == ""


def test_update_skips_node_that_is_no_longer_eligible(cluster):
    def wish(image, *constraints):
        restart = api.RestartPolicy(condition=api.RESTART_CONDITION_ON_FAILURE)
        placement = api.Placement(constraints=constraints)
        return cluster.spec(None, image=image, restart=restart, placement=placement)

    cluster.create_service("web", wish("one"))
    cluster.obey()
    for task in cluster.running("web"):
        cluster.report(task, api.TASK_STATE_COMPLETE)
    cluster.update_service("web", wish("two", "node.id!=c"))
    cluster.pass_time(10)
    assert cluster.spread("web") == {"a": 1, "b": 1}
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_COMPLETED


@pytest.mark.parametrize(
    "task",
    [
        {"placement": api.Placement(platforms=[api.Platform(os="linux", architecture="arm64")])},
        {
            "resources": api.ResourceRequirements(
                reservations=api.Resources(nano_cpus=64_000_000_000)
            )
        },
    ],
    ids=["platform", "resources"],
)
def test_no_task_waits_on_a_node_that_could_never_run_it(cluster, task):
    cluster.create_service("agent", cluster.spec(None, **task))
    assert cluster.tasks("agent") == []

    def grow(node):
        node.description.platform.CopyFrom(api.Platform(os="linux", architecture="arm64"))
        node.description.resources.nano_cpus = 64_000_000_000

    cluster.change_node("a", grow)
    assert cluster.spread("agent") == {"a": 1}


def test_update_that_fits_no_node_keeps_all_tasks(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    before = {task.id for task in cluster.running("agent")}
    reserved = api.Resources(memory_bytes=1 << 50)
    too_much = cluster.spec(None, resources=api.ResourceRequirements(reservations=reserved))
    cluster.update_service("agent", too_much)
    cluster.pass_time(60)
    assert {task.id for task in cluster.running("agent")} == before


def test_pending_task_is_removed_when_its_node_is_paused(cluster):
    whole = api.ResourceRequirements(reservations=api.Resources(nano_cpus=4_000_000_000))
    cluster.create_service("big", cluster.spec(3, resources=whole))
    cluster.create_service("agent", cluster.spec(None, resources=whole))
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1}
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    assert cluster.spread("agent") == {"b": 1, "c": 1}
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    assert cluster.spread("agent") == {"a": 1, "b": 1, "c": 1}


def pause(cluster):
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)


def drain(cluster):
    cluster.set_availability("b", api.NODE_AVAILABILITY_DRAIN)


def shut_down(cluster):
    cluster.say_goodbye("b")


def remove(cluster):
    cluster.say_goodbye("b")
    cluster.remove_node("b")


@pytest.mark.parametrize("leave", [pause, drain, shut_down, remove])
@pytest.mark.parametrize("is_early", [True, False], ids=["before", "meanwhile"])
def test_update_ends_when_all_eligible_nodes_are_updated(cluster, leave, is_early):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    if is_early:
        leave(cluster)
    cluster.update_service("agent", cluster.spec(None, image="two"))
    if not is_early:
        leave(cluster)
    cluster.pass_time(60)
    service = cluster.store.service("agent")
    assert service.update.state == api.UPDATE_STATE_COMPLETED
    newest = {t.node_id for t in cluster.running("agent") if t.revision == service.task_revision}
    assert newest >= {"a", "c"}


def test_node_activated_during_update_is_updated_too(cluster):
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    pause(cluster)
    cluster.update_service("agent", cluster.spec(None, image="two"))
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.pass_time(60)
    service = cluster.store.service("agent")
    assert service.update.state == api.UPDATE_STATE_COMPLETED
    assert {t.revision for t in cluster.running("agent")} == {service.task_revision}
    assert len(cluster.running("agent")) == 3


def test_down_node_loses_waiting_tasks_and_later_all(cluster):
    for name in ("agent", "waiting"):
        cluster.create_service(
            name, cluster.spec(None, resources={"reservations": {"nano_cpus": 4_000_000_000}})
        )
    cluster.obey()
    shut_down(cluster)
    assert cluster.spread("waiting") == {"a": 1, "c": 1}
    (task,) = cluster.store.tasks_of_node("b")
    for seconds, state in ((24 * 3600 - 1, api.TASK_STATE_RUNNING), (1, api.TASK_STATE_ORPHANED)):
        cluster.clock_set_s += seconds
        cluster.run()
        assert cluster.store.task(task.id).status.state == state


def test_drain_does_not_renew_the_restart_attempts(cluster):
    spec = cluster.spec(None, restart={"max_attempts": 1, "delay_ns": 0})
    spec.task.placement.constraints.append("node.id==b")
    cluster.create_service("agent", spec)
    for _ in range(2):
        cluster.report(*cluster.live("agent"), api.TASK_STATE_FAILED)
        drain(cluster)
        cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
        cluster.obey()
    assert not cluster.live("agent")
