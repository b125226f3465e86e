"""What happens to tasks when their node goes down, is drained, relabelled or removed."""

import pytest

from swarm import api
from swarm.manager.core.leader.reconciler import ReconcilerOutput

SECOND = 1_000_000_000


def on(cluster, service, node):
    return [task for task in cluster.tasks(service) if task.node_id == node]


def test_tasks_of_a_down_node_are_replaced_immediately(cluster):
    cluster.create_service("web", cluster.spec(replicas=6))
    cluster.obey()
    cluster.silent.add("a")
    cluster.pass_time(7)
    assert cluster.store.node("a").status.state == api.NODE_STATE_DOWN
    assert cluster.spread("web") == {"b": 3, "c": 3}
    assert len(cluster.running("web")) == 6
    assert {t.desired_state for t in on(cluster, "web", "a")} == {api.TASK_STATE_SHUTDOWN}


def test_returning_node_stops_its_replaced_tasks(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.obey()
    cluster.revive("a")
    cluster.obey()
    assert {t.status.state for t in on(cluster, "web", "a")} == {api.TASK_STATE_SHUTDOWN}
    assert cluster.spread("web") in ({"b": 2, "c": 1}, {"b": 1, "c": 2})
    assert cluster.run() == 0


def test_lost_task_is_replaced_despite_restart_policy(cluster):
    """The restart policy doesn't apply, because the node failed rather than the task."""
    cluster.create_service("web", cluster.spec(replicas=3, restart=api.RestartPolicy(condition=2)))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.obey()
    assert len(cluster.running("web")) == 3


def test_drain_evicts_and_waits_for_the_old_task_to_stop(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    (old,) = on(cluster, "web", "a")
    new = next(t for t in cluster.live("web") if t.slot == old.slot)
    assert old.desired_state == api.TASK_STATE_SHUTDOWN
    assert (new.desired_state, new.start_after_ns) == (api.TASK_STATE_READY, 0)
    cluster.obey()
    assert len(cluster.running("web")) == 3
    assert "a" not in cluster.spread("web")


def keep_busy(cluster, *busy):
    """Make the simulated workers stop reporting on the given tasks."""
    ids = {task.id for task in busy}
    obedient = cluster._next_state
    cluster._next_state = lambda task: None if task.id in ids else obedient(task)


def update(cluster, task):
    cluster.update_service("web", cluster.spec(replicas=1, image="two"))


def force(cluster, task):
    spec = cluster.spec(replicas=1)
    spec.task.force_update = 1
    cluster.update_service("web", spec)


def drain(cluster, task):
    cluster.set_availability(task.node_id, api.NODE_AVAILABILITY_DRAIN)


def relabel(cluster, task):
    cluster.change_node(task.node_id, lambda node: node.spec.annotations.labels.update(old="1"))


@pytest.mark.parametrize("replace", [update, force, drain, relabel])
def test_replacement_waits_until_the_old_task_has_stopped(cluster, replace):
    placement = api.Placement(constraints=["node.labels.old!=1"])
    cluster.create_service("web", cluster.spec(replicas=1, placement=placement))
    cluster.obey()
    (old,) = cluster.running("web")
    keep_busy(cluster, old)
    replace(cluster, old)
    cluster.pass_time(600)
    assert cluster.running("web") == []
    assert [task.desired_state for task in cluster.live("web")] == [api.TASK_STATE_READY]
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_replacement_starts_once_the_old_tasks_node_is_down(cluster):
    cluster.create_service("web", cluster.spec(replicas=1))
    cluster.obey()
    (old,) = cluster.running("web")
    keep_busy(cluster, old)
    drain(cluster, old)
    cluster.pass_time(100)
    assert cluster.running("web") == []
    cluster.say_goodbye(old.node_id)
    cluster.obey()
    assert len(cluster.running("web")) == 1


def test_unstarted_task_is_awaited_a_minute_plus_grace(cluster):
    spec = cluster.spec(replicas=1)
    spec.task.container.stop_grace_period_ns = 100 * SECOND
    cluster.create_service("web", spec)
    (old,) = cluster.live("web")
    keep_busy(cluster, old)
    drain(cluster, old)
    cluster.pass_time(158)
    assert cluster.running("web") == []
    cluster.pass_time(4)
    assert len(cluster.running("web")) == 1


def test_new_leader_with_a_fast_clock_waits_for_old_task(cluster):
    cluster.create_service("web", cluster.spec(replicas=1))
    (old,) = cluster.live("web")
    keep_busy(cluster, old)
    drain(cluster, old)
    cluster.clock_set_s = 3_600
    cluster.fail_over()
    cluster.pass_time(50)
    assert cluster.running("web") == []
    cluster.clock_set_s = 7_200
    cluster.pass_time(5)
    assert cluster.running("web") == []
    cluster.pass_time(20)
    assert len(cluster.running("web")) == 1


def test_paused_node_keeps_tasks_but_gets_no_new_ones(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    cluster.scale("web", 9)
    assert cluster.spread("web") == {"a": 1, "b": 4, "c": 4}


def test_changed_label_evicts_immediately(cluster):
    cluster.change_node("a", lambda node: node.spec.annotations.labels.update(disk="ssd"))
    cluster.change_node("b", lambda node: node.spec.annotations.labels.update(disk="ssd"))
    placement = api.Placement(constraints=["node.labels.disk==ssd"])
    cluster.create_service("db", cluster.spec(replicas=2, placement=placement))
    cluster.obey()
    assert cluster.spread("db") == {"a": 1, "b": 1}
    cluster.change_node("a", lambda node: node.spec.annotations.labels.clear())
    cluster.obey()
    assert cluster.spread("db") == {"b": 2}
    (gone,) = [task for task in cluster.tasks("db") if task.node_id == "a"]
    assert gone.evicted == "assigned node no longer meets constraints"


def test_new_leader_performs_a_missed_eviction(cluster):
    placement = api.Placement(constraints=["node.labels.out!=yes"])
    cluster.create_service("web", cluster.spec(replicas=3, placement=placement))
    cluster.obey()
    cluster.reconciler.handle = lambda *_: ReconcilerOutput()
    cluster.change_node("a", lambda n: n.spec.annotations.labels.update(out="yes"))
    cluster.change_node("b", lambda n: setattr(n.spec, "availability", api.NODE_AVAILABILITY_DRAIN))
    cluster.fail_over()
    cluster.obey()
    assert cluster.spread("web") == {"c": 3}


def test_a_removed_nodes_tasks_are_orphaned_and_replaced(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.obey()
    cluster.remove_node("a")
    (old,) = on(cluster, "web", "a")
    assert (old.status.state, old.desired_state) == (
        api.TASK_STATE_ORPHANED,
        api.TASK_STATE_SHUTDOWN,
    )
    assert len(cluster.running("web")) == 3


def test_tasks_awaiting_removal_are_deleted_with_node(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.remove_service("web")
    cluster.obey()
    assert {task.node_id for task in cluster.tasks("web")} == {"a"}
    cluster.remove_node("a")
    assert cluster.tasks("web") == []


def test_after_a_day_the_tasks_of_a_lost_node_are_orphaned(cluster):
    cluster.create_service("web", cluster.spec(replicas=3))
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.now += 24 * 3600 - 60
    for name in "bc":
        cluster.revive(name)
    assert {t.status.state for t in on(cluster, "web", "a")} == {api.TASK_STATE_RUNNING}
    cluster.fail_over()
    cluster.pass_time(61)
    assert {t.status.state for t in on(cluster, "web", "a")} == {api.TASK_STATE_ORPHANED}
    assert cluster.run() == 0


def test_brief_silence_of_most_nodes_moves_no_task(cluster):
    cluster.create_service("web", cluster.spec(replicas=6))
    cluster.obey()
    cluster.silent |= {"a", "b", "c"}
    cluster.pass_time(6)
    cluster.silent.clear()
    cluster.pass_time(3)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}
    assert len(cluster.tasks("web")) == 6
    assert any("stopped answering at the same time" in notice for notice in cluster.notices)


def test_a_node_that_becomes_active_again_takes_new_tasks_only(cluster):
    cluster.create_service("web", cluster.spec(replicas=4))
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert "a" not in cluster.spread("web"), "Swarm does not move running tasks back"
    cluster.scale("web", 6)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}


def test_node_is_removed_while_placement_is_in_flight(cluster):
    for name in "abc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    cluster.create_service("web", cluster.spec(1))
    assert cluster.spread("web") == {"": 1}
    cluster.slow = True
    cluster.set_availability("a", api.NODE_AVAILABILITY_ACTIVE)
    cluster.remove_node("a")
    cluster.deliver()
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()
    assert [task.node_id for task in cluster.running("web")] == ["b"]
