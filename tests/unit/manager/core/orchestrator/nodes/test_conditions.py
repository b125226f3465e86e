"""Tests of how the scheduler and the orchestrators treat nodes that are unwell."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.store import StoreChange
from swarm.model.docker.node import node_to_json

NONE, AVOID, BLOCK = api.ConditionEffect.values()
FULL = "has a full disk"
NEVER = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE, delay_ns=0)


def set_condition(cluster, name: str, effect: int | None) -> None:
    def change(node) -> None:
        del node.description.conditions[:]
        if effect is not None:
            node.description.conditions.add(effect=effect, message=FULL)

    cluster.change_node(name, change)


def fail_for_lack_of_space(cluster, task: api.Task) -> None:
    report_status(cluster, task, api.TaskStatus(state=api.TASK_STATE_FAILED, node_at_fault=True))


def report_status(cluster, task: api.Task, status: api.TaskStatus) -> None:
    change = api.TaskStatusChange(task_id=task.id, status=status)
    applied = cluster.apply([api.Transaction(changes=[api.Change(task_status=change)])])
    cluster.commit(cluster.handle(applied.changes))


def start_update(cluster, replicas: int) -> None:
    """Begin an update that is rolled back after one failure."""
    cluster.create_service("web", cluster.spec(replicas, restart=NEVER))
    cluster.obey()
    spec = cluster.spec(replicas, "new", restart=NEVER)
    spec.update.parallelism = 1
    spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    cluster.update_service("web", spec)


def starting(cluster) -> api.Task:
    (task,) = [t for t in cluster.live("web") if t.status.state < api.TASK_STATE_RUNNING]
    return task


@pytest.mark.parametrize(
    ("effect", "spread"),
    [(NONE, {"a": 2, "b": 2, "c": 2}), (AVOID, {"b": 3, "c": 3}), (BLOCK, {"b": 3, "c": 3})],
)
def test_new_tasks_go_to_healthy_nodes(cluster, effect, spread) -> None:
    set_condition(cluster, "a", effect)
    cluster.create_service("web", cluster.spec(6))
    assert cluster.spread("web") == spread


def test_only_possible_node_is_used_unless_it_is_blocked(cluster) -> None:
    set_condition(cluster, "a", BLOCK)
    placement = api.Placement(constraints=["node.hostname==a"])
    cluster.create_service("web", cluster.spec(placement=placement))
    assert f"1 node unhealthy): a {FULL}, so it gets no new tasks." in cluster.pending("web")
    set_condition(cluster, "a", AVOID)
    assert cluster.spread("web") == {"a": 1}


def test_running_task_stays_and_unstarted_task_moves(cluster) -> None:
    cluster.create_service("old", cluster.spec(3))
    cluster.obey()
    cluster.create_service("web", cluster.spec(3, restart=NEVER))
    set_condition(cluster, "a", BLOCK)
    cluster.obey()
    assert "a" in cluster.spread("old")
    assert len(cluster.running("web")) == 3
    (moved,) = [task for task in cluster.tasks("web") if task.node_id == "a"]
    assert moved.evicted == f"assigned node {FULL}"


def test_global_service_reaches_a_node_when_it_recovers(cluster) -> None:
    set_condition(cluster, "a", BLOCK)
    cluster.create_service("web", cluster.spec(None))
    assert list(cluster.spread("web")) == ["b", "c"]
    set_condition(cluster, "a", None)
    assert list(cluster.spread("web")) == ["a", "b", "c"]


@pytest.mark.parametrize("is_reported", [True, False])
def test_update_survives_a_full_node(cluster, is_reported) -> None:
    start_update(cluster, 3)
    first = starting(cluster)
    if is_reported:
        set_condition(cluster, first.node_id, BLOCK)
    else:
        fail_for_lack_of_space(cluster, first)
    second = starting(cluster)
    assert second.by_update
    assert (second.slot, second.node_id != first.node_id) == (first.slot, True)
    cluster.obey()
    cluster.pass_time(10)
    assert cluster.store.service("web").update.state == api.UPDATE_STATE_COMPLETED
    assert [task.revision for task in cluster.running("web")] == [2, 2, 2]


def test_image_that_fits_nowhere_fails_its_update(cluster) -> None:
    start_update(cluster, 1)
    for _ in range(4):
        assert cluster.store.service("web").update.state == api.UPDATE_STATE_UPDATING
        fail_for_lack_of_space(cluster, starting(cluster))
    assert "rolled back" in cluster.store.service("web").update.message


def test_explain_inspect_and_events_show_a_condition(cluster) -> None:
    cluster.create_service("web", cluster.spec(1))
    before = cluster.store.node("b")
    set_condition(cluster, "b", BLOCK)
    node = cluster.store.node("b")
    answer = explain(cluster.store, api.ExplainRequest(service="web"), cluster.now_ns)
    assert answer.note.startswith(f"Node b {FULL}, so it gets no new tasks.")
    (shown,) = node_to_json(api.NodeView(node=node))["Status"]["Conditions"]
    assert (shown["Kind"], shown["Effect"]) == ("disk", "block")
    change = StoreChange(store_version=1, table=api.TABLE_NODE, old=before, new=node, at_ns=0)
    (event,) = events_of([change], cluster.store)
    assert dict(event.attributes) == {"name": "b", "condition.new": "disk", "blocked.new": "true"}
    cluster.say_goodbye("b")
    assert "Conditions" not in node_to_json(api.NodeView(node=cluster.store.node("b")))["Status"]


def test_task_with_a_volume_moves_only_until_it_has_written(cluster) -> None:
    spec = cluster.spec(1)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
    cluster.create_service("web", spec)
    first = starting(cluster)
    set_condition(cluster, first.node_id, BLOCK)
    status = api.TaskStatus(state=api.TASK_STATE_SHUTDOWN, never_started=True)
    report_status(cluster, first, status)
    cluster.obey()
    (second,) = cluster.running("web")
    assert second.node_id != first.node_id
    set_condition(cluster, second.node_id, BLOCK)
    cluster.report(second, api.TASK_STATE_FAILED)
    assert f"{second.node_id} {FULL}" in cluster.pending("web")
