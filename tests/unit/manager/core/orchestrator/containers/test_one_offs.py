"""A container without `--restart` runs at most once for each start."""

import pytest

from swarm import api
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import Store
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_stopped, new_container_spec
from swarm.model.services.updates import in_progress
from tests.support.cores.placement import drain


def run(cluster, *, is_reported: bool = True) -> api.Task:
    cluster.create_service("c", new_container_spec())
    if is_reported:
        cluster.obey()
    (task,) = cluster.tasks("c")
    return task


def state_of(cluster) -> tuple[list[str], bool]:
    """Return the ids of the tasks, and whether the container is stopped."""
    cluster.pass_time(60)
    return [task.id for task in cluster.tasks("c")], is_stopped(cluster.store.current_spec("c"))


@pytest.mark.parametrize("is_reported", [True, False])
def test_container_waits_for_its_node_and_keeps_running(cluster, is_reported):
    task = run(cluster, is_reported=is_reported)
    cluster.say_goodbye(task.node_id)
    cluster.fail_over()
    assert state_of(cluster) == ([task.id], False)
    cluster.revive(task.node_id)
    cluster.obey()
    assert [one.id for one in cluster.running("c")] == [task.id]


@pytest.mark.parametrize("is_down", [True, False])
def test_drain_stops_the_container(cluster, is_down):
    task = run(cluster)
    if is_down:
        cluster.say_goodbye(task.node_id)
    cluster.set_availability(task.node_id, api.NODE_AVAILABILITY_DRAIN)
    assert state_of(cluster) == ([task.id], True)


def test_rolling_drain_stops_the_container_without_a_second_task(cluster):
    task = run(cluster)
    drain(cluster, task.node_id)
    assert cluster.tasks("c") == [cluster.store.task(task.id)]
    assert state_of(cluster) == ([task.id], True)


def test_removal_of_the_node_stops_the_container(cluster):
    task = run(cluster)
    cluster.say_goodbye(task.node_id)
    cluster.remove_node(task.node_id)
    assert state_of(cluster) == ([task.id], True)


def test_container_is_given_up_after_a_day(cluster):
    task = run(cluster)
    cluster.say_goodbye(task.node_id)
    cluster.clock_set_s += 24 * 3600
    cluster.run()
    assert state_of(cluster) == ([task.id], True)


@pytest.mark.parametrize("has_started", [True, False])
def test_evicted_container_moves_only_if_it_never_started(cluster, has_started):
    task = run(cluster, is_reported=False)
    cluster.set_availability(task.node_id, api.NODE_AVAILABILITY_DRAIN)
    if has_started:
        cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.obey()
    assert len(cluster.running("c")) == (not has_started)


def test_container_that_has_ended_is_left_alone(cluster):
    task = run(cluster)
    cluster.report(task, api.TASK_STATE_COMPLETE)
    cluster.say_goodbye(task.node_id)
    assert state_of(cluster) == ([task.id], False)


def test_drill_accepts_that_the_container_stays_down(cluster):
    request = api.DrillRequest(lose=[run(cluster).node_id])
    copy = Store.from_image(cluster.store.snapshot(0, 0, api.ConfState()))
    (loss,) = Drill(copy, request, cluster.ids, cluster.now_ns).try_all()
    (finding,) = (one for one in loss.findings if one.service_name == "c")
    assert (finding.result, finding.accepted) == (api.DRILL_RESULT_STAYS_DOWN, True)


def constrain(cluster, constraint: str) -> None:
    spec = copy_with(cluster.store.current_spec("c"))
    spec.task.placement.constraints.append(constraint)
    cluster.update_service("c", spec)


@pytest.mark.parametrize("state", ["running", "down", "ended"])
@pytest.mark.parametrize("operator", ["==", "!="])
def test_new_placement_starts_no_second_run(cluster, state, operator):
    task = run(cluster)
    if state == "down":
        cluster.say_goodbye(task.node_id)
    elif state == "ended":
        cluster.report(task, api.TASK_STATE_COMPLETE)
    constrain(cluster, f"node.id{operator}{task.node_id}")
    assert state_of(cluster)[0] == [task.id]
    cluster.revive(task.node_id)
    assert state_of(cluster)[0] == [task.id]
    assert len(cluster.running("c")) == (operator == "==" and state != "ended")
    assert not in_progress(cluster.store.service("c"))
