"""A container can be created without being started, and keeps its last task when it is stopped."""

import pytest

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.containers import new_container_spec


def container(restart=api.RESTART_CONDITION_NONE, **fields) -> api.ServiceSpec:
    spec = copy_with(new_container_spec(), **fields)
    spec.task.container.image = "nginx"
    spec.task.restart.condition = restart
    return spec


def test_unstarted_task_is_placed_and_waits_for_its_start(cluster):
    cluster.create_service("c", container(unstarted=True))
    cluster.obey()
    cluster.fail_over()
    cluster.pass_time(60)
    cluster.obey()
    [task] = cluster.tasks("c")
    assert (bool(task.node_id), task.desired_state) == (True, api.TASK_STATE_READY)
    cluster.update_service("c", container())
    cluster.obey()
    assert [running.id for running in cluster.running("c")] == [task.id]


def test_unstarted_task_of_a_lost_node_is_not_started(cluster):
    cluster.create_service("c", container(unstarted=True))
    [task] = cluster.tasks("c")
    cluster.remove_node(task.node_id)
    cluster.obey()
    assert [task.desired_state for task in cluster.live("c")] == [api.TASK_STATE_READY]


def test_unstarted_container_of_rm_outlives_a_rejection(cluster):
    cluster.create_service("c", container(unstarted=True, remove_after_ns=0))
    cluster.report(cluster.tasks("c")[0], api.TASK_STATE_REJECTED)
    cluster.pass_time(60)
    assert cluster.store.service("c") is not None


def test_stopped_container_keeps_its_task_and_starts_again(cluster):
    spec = container(api.RESTART_CONDITION_ANY)
    cluster.create_service("c", spec)
    cluster.obey()
    [first] = cluster.running("c")
    cluster.scale("c", 0)
    cluster.obey()
    cluster.fail_over()
    cluster.pass_time(60)
    assert [(t.id, t.status.state) for t in cluster.tasks("c")] == [
        (first.id, api.TASK_STATE_SHUTDOWN)
    ]
    assert "c" not in cluster.store.dirty_services()
    spec.task.force_update = 1
    cluster.update_service("c", spec)
    cluster.obey()
    assert (len(cluster.running("c")), len(cluster.tasks("c"))) == (1, 2)


@pytest.mark.parametrize("state", [api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED])
def test_changing_a_stopped_container_does_not_start_it(cluster, state):
    spec = container()
    cluster.create_service("c", spec)
    [task] = cluster.tasks("c")
    cluster.report(task, state)
    spec.replicated.replicas, spec.task.force_update = 0, 1
    cluster.update_service("c", spec)
    cluster.pass_time(60)
    assert [kept.id for kept in cluster.tasks("c")] == [task.id]
    cluster.remove_service("c")
    assert not cluster.tasks("c")


def test_container_returns_to_its_node_while_it_can(cluster):
    cluster.create_service("c", container(api.RESTART_CONDITION_ANY))
    cluster.obey()
    [first] = cluster.running("c")
    crowd = cluster.spec(5, placement=api.Placement(constraints=[f"node.id=={first.node_id}"]))
    cluster.create_service("crowd", crowd)
    cluster.report(first, api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    cluster.obey()
    assert [task.node_id for task in cluster.running("c")] == [first.node_id]
    cluster.set_availability(first.node_id, api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    [moved] = cluster.running("c")
    assert moved.node_id != first.node_id


def test_new_restart_policy_applies_without_a_restart(cluster):
    cluster.create_service("c", container())
    cluster.obey()
    [first] = cluster.running("c")
    cluster.update_service("c", container(api.RESTART_CONDITION_ANY))
    cluster.obey()
    [kept] = cluster.running("c")
    assert kept.id == first.id
    cluster.report(kept, api.TASK_STATE_FAILED)
    cluster.pass_time(60)
    cluster.obey()
    assert len(cluster.running("c")) == 1


def test_unstarted_container_stays_on_a_node_that_reboots(cluster):
    """Files may have been copied into it."""
    cluster.create_service("c", container(api.RESTART_CONDITION_ANY, unstarted=True))
    cluster.obey()
    [task] = cluster.tasks("c")
    cluster.announce_shutdown(task.node_id)
    assert cluster.tasks("c") == [task]


def test_changed_container_stops_before_the_next_is_prepared(cluster):
    spec = container()
    cluster.create_service("c", spec)
    cluster.obey()
    spec.task.force_update = 1
    cluster.update_service("c", spec)
    assert not cluster.running("c")
    assert not cluster.store.service("c").stable_revision


def test_container_keeps_its_files_while_it_waits_for_a_node(cluster):
    cluster.keep_tasks(1)
    cluster.create_service("c", container(api.RESTART_CONDITION_ANY))
    [first] = cluster.tasks("c")
    for name in "abc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    cluster.report(first, api.TASK_STATE_COMPLETE)
    assert [task.node_id for task in cluster.tasks("c")] == [first.node_id, ""]
