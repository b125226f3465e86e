"""Tests for creating, spreading, scaling and removing replicated services."""

from swarm import api
from swarm.manager.core.orchestrator import context, replicated
from swarm.manager.core.orchestrator.work_queue import WorkQueue


def test_tasks_are_created_and_placed_in_one_proposal(cluster):
    cluster.create_service("web", cluster.spec(replicas=6))
    tasks = cluster.tasks("web")
    assert [task.slot for task in tasks] == [1, 2, 3, 4, 5, 6]
    assert {task.status.state for task in tasks} == {api.TASK_STATE_ASSIGNED}
    assert {task.desired_state for task in tasks} == {api.TASK_STATE_RUNNING}
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}
    assert len({task.meta.updated_at_ns for task in tasks}) == 1


def test_converged_service_causes_no_proposals(cluster):
    cluster.create_service("web", cluster.spec(replicas=6))
    cluster.obey()
    assert len(cluster.running("web")) == 6
    assert cluster.run() == 0


def test_scaling_up_takes_the_free_numbers(cluster):
    cluster.create_service("web", cluster.spec(replicas=2))
    cluster.obey()
    before = {task.id for task in cluster.tasks("web")}
    cluster.scale("web", 5)
    assert sorted(task.slot for task in cluster.live("web")) == [1, 2, 3, 4, 5]
    assert before <= {task.id for task in cluster.live("web")}


def test_scaling_down_takes_from_the_nodes_with_most_copies(cluster):
    for name in "bc":
        cluster.set_availability(name, 1)
    cluster.create_service("web", cluster.spec(replicas=4))
    for name in "bc":
        cluster.set_availability(name, 0)
    cluster.scale("web", 6)
    cluster.obey()
    assert cluster.spread("web") == {"a": 4, "b": 1, "c": 1}
    cluster.scale("web", 3)
    assert cluster.spread("web") == {"a": 1, "b": 1, "c": 1}


def test_scaling_down_prefers_tasks_that_do_not_run(cluster):
    cluster.create_service("web", cluster.spec(replicas=6))
    for task in cluster.tasks("web"):
        if task.slot > 3:
            cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.scale("web", 3)
    assert {task.slot for task in cluster.live("web")} == {4, 5, 6}


def test_removed_tasks_are_deleted_once_agent_confirms(cluster):
    cluster.create_service("web", cluster.spec(replicas=2))
    for task in cluster.tasks("web"):
        cluster.report(task, api.TASK_STATE_RUNNING)
    cluster.remove_service("web")
    assert {task.desired_state for task in cluster.tasks("web")} == {api.TASK_STATE_REMOVE}
    first, second = cluster.tasks("web")
    cluster.report(first, api.TASK_STATE_SHUTDOWN)
    assert [task.id for task in cluster.tasks("web")] == [second.id]
    assert cluster.store.revision_row("web", 1) is not None
    cluster.report(second, api.TASK_STATE_SHUTDOWN)
    assert cluster.tasks("web") == []
    assert cluster.store.revision_row("web", 1) is None, "nothing names it any more"


def test_tasks_no_agent_had_are_removed_immediately(cluster):
    needs = api.ResourceRequirements(reservations=api.Resources(nano_cpus=99_000_000_000))
    cluster.create_service("big", cluster.spec(replicas=3, resources=needs))
    assert len(cluster.tasks("big")) == 3
    cluster.scale("big", 1)
    assert len(cluster.tasks("big")) == 1
    cluster.remove_service("big")
    assert cluster.tasks("big") == []


def test_a_large_service_is_made_in_slices(new_cluster):
    cluster = new_cluster(changes=20)
    for number in range(10):
        cluster.add_node(f"n{number}")
    cluster.create_service("web", cluster.spec(replicas=200))
    assert sorted(task.slot for task in cluster.live("web")) == list(range(1, 201))
    assert set(cluster.spread("web").values()) == {20}
    assert cluster.largest_proposal <= 25


def test_a_large_service_is_compared_with_its_spec_in_slices(cluster, monkeypatch):
    looked_at = []
    monkeypatch.setattr(context, "SLICE", 10)
    monkeypatch.setattr(replicated, "SLICE", 10)
    monkeypatch.setattr(WorkQueue, "step_plan", go_on_counted(looked_at))
    cluster.create_service("web", cluster.spec(replicas=30))
    assert sum(looked_at) == 30
    cluster.scale("web", 12)
    assert sum(looked_at) == 30 + 30 + 18
    assert max(looked_at) == 10
    assert len(cluster.live("web")) == 12
    assert cluster.spread("web") == {"a": 4, "b": 4, "c": 4}


def go_on_counted(looked_at):
    go_on = WorkQueue.step_plan

    def counted(work_queue, at):
        count = go_on(work_queue, at)
        looked_at.append(count or 0)
        return count

    return counted


def test_concurrent_update_drops_stale_slot_changes(cluster):
    """The service is scaled to 2 replicas while a proposal for 5 is in flight."""
    cluster.slow = True
    cluster.create_service("web", cluster.spec(replicas=5))
    cluster.scale("web", 2)
    assert cluster.tasks("web") == []
    cluster.deliver()
    assert len(cluster.live("web")) == 2
    assert cluster.run() == 0


def test_a_dropped_proposal_is_made_again(cluster):
    cluster.slow = True
    cluster.create_service("web", cluster.spec(replicas=5))
    assert cluster.tasks("web") == []
    cluster.drop()
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 1}


def test_service_scaled_to_zero_stays_empty_after_failover(cluster):
    """The service's only task had already exited permanently before the scale-down."""
    never = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
    cluster.create_service("web", cluster.spec(replicas=1, restart=never))
    (task,) = cluster.tasks("web")
    cluster.report(task, api.TASK_STATE_FAILED)
    cluster.slow = True
    cluster.update_service("web", cluster.spec(replicas=0, image="nginx:2", restart=never))
    cluster.fail_over()
    cluster.run()
    cluster.set_availability(task.node_id, api.NODE_AVAILABILITY_PAUSE)
    cluster.obey()
    assert cluster.tasks("web") == []


def test_scaling_down_first_removes_tasks_without_a_node(cluster):
    cluster.create_service("web", cluster.spec(7, placement={"max_replicas_per_node": 2}))
    cluster.obey()
    before = cluster.running("web")
    cluster.scale("web", 6)
    assert cluster.tasks("web") == before


def test_replicas_with_an_ingress_port_share_nodes(cluster):
    spec = cluster.spec(6)
    spec.endpoint.ports.add(target_port=80, published_port=80)
    spec.endpoint.ports.add(target_port=81, publish_mode=api.PUBLISH_MODE_HOST)
    cluster.create_service("web", spec)
    assert cluster.spread("web") == {"a": 2, "b": 2, "c": 2}
