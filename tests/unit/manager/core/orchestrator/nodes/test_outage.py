"""Tests for the tasks of a node that goes down or restarts, and then returns."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.dispatcher.liveness import RESTART_GRACE_S
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.scheduler.explain import why_no_node
from swarm.model.messages import copy_with
from swarm.model.services.containers import new_container_spec
from swarm.model.services.tasks import is_desired_running
from tests.support.cores.small_cluster import SmallCluster


def pinned(image: str = "one", replicas: int = 1) -> api.ServiceSpec:
    placement = api.Placement(constraints=["node.hostname==a"])
    return SmallCluster.spec(replicas, image, placement=placement)


def strand(cluster, spec: api.ServiceSpec | None = None) -> api.Task:
    """Start the service db on node a, let the node go down, and return the task."""
    cluster.create_service("db", spec or pinned())
    cluster.obey()
    (task,) = cluster.running("db")
    cluster.say_goodbye("a")
    return task


def desired(cluster) -> list[str]:
    return [task.id for task in cluster.tasks("db") if is_desired_running(task)]


def come_back(cluster) -> None:
    cluster.revive("a")
    cluster.pass_time(10)


def announce_restart(cluster, name: str) -> None:
    cluster.silent.add(name)
    heartbeat = api.NodeHeartbeat(node_id=name, restarting=True)
    cluster.reconciler.record_heartbeat(heartbeat, cluster.now)
    cluster.run()


def explained(cluster, **reference: str) -> api.ExplainResponse:
    return explain(cluster.store, api.ExplainRequest(**reference), cluster.now_ns)


@pytest.mark.parametrize("new_leader", ["never", "during the outage", "after the return"])
def test_returning_node_keeps_task_that_could_not_move(cluster, new_leader):
    old = strand(cluster)
    if new_leader == "during the outage":
        cluster.fail_over()
    cluster.pass_time(60)
    assert cluster.store.task_count("db").running == 0
    cluster.revive("a")
    assert cluster.store.task_count("db").running == 1
    assert not explained(cluster, service="db").waiting
    if new_leader == "after the return":
        cluster.fail_over()
    cluster.pass_time(10)
    assert cluster.tasks("db") == [old]
    assert cluster.pending("db") == ""


def test_all_tasks_are_kept_if_a_pass_checks_only_one(new_cluster):
    cluster = new_cluster(slots=1, changes=1)
    cluster.add_node("a")
    cluster.create_service("db", pinned(replicas=5))
    cluster.obey()
    before = cluster.tasks("db")
    cluster.say_goodbye("a")
    come_back(cluster)
    assert cluster.tasks("db") == before


@pytest.mark.parametrize("flaps", [False, True])
def test_task_is_stopped_once_its_replacement_has_a_node(cluster, flaps):
    for name in "bc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    old = strand(cluster, cluster.spec())
    if flaps:
        cluster.revive("a")
        cluster.say_goodbye("a")
    assert old.id in desired(cluster)
    cluster.set_availability("b", api.NODE_AVAILABILITY_ACTIVE)
    assert old.id not in desired(cluster)
    cluster.obey()
    assert [task.node_id for task in cluster.running("db")] == ["b"]


def test_task_ended_by_reboot_is_replaced_despite_policy(cluster):
    spec = pinned()
    spec.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
    old = strand(cluster, spec)
    cluster.revive("a")
    cluster.pass_time(1)
    cluster.report(old, api.TASK_STATE_COMPLETE)
    cluster.obey()
    (new,) = cluster.running("db")
    assert desired(cluster) == [new.id]


@pytest.mark.parametrize("order", [api.UPDATE_ORDER_STOP_FIRST, api.UPDATE_ORDER_START_FIRST])
def test_update_during_outage_reaches_the_returning_node(cluster, order):
    strand(cluster)
    spec = pinned("two")
    spec.update.order = order
    cluster.update_service("db", spec)
    cluster.pass_time(10)
    come_back(cluster)
    assert [task.revision for task in cluster.running("db")] == [2]
    assert len(desired(cluster)) == 1
    assert cluster.store.service("db").update.state == api.UPDATE_STATE_COMPLETED


def test_update_rolled_back_during_outage_restarts_nothing(cluster):
    old = strand(cluster)
    cluster.update_service("db", pinned("two"))
    cluster.pass_time(10)
    cluster.roll_back("db")
    cluster.pass_time(10)
    come_back(cluster)
    assert desired(cluster) == [old.id]


def test_outage_during_a_blocked_update_keeps_the_old_task(cluster):
    cluster.create_service("db", pinned())
    cluster.obey()
    (old,) = cluster.running("db")
    too_large = pinned("two")
    too_large.task.resources.reservations.memory_bytes = 1 << 50
    cluster.update_service("db", too_large)
    cluster.say_goodbye("a")
    come_back(cluster)
    assert [task.id for task in cluster.running("db")] == [old.id]


def test_outage_during_a_blocked_drain_keeps_the_old_task(cluster):
    def drain(row: api.Node) -> None:
        row.spec.availability = api.NODE_AVAILABILITY_DRAIN
        row.spec.drain.max_unavailable = 1

    cluster.create_service("db", pinned())
    cluster.obey()
    before = cluster.running("db")
    cluster.change_node("a", drain)
    cluster.say_goodbye("a")
    come_back(cluster)
    assert cluster.running("db") == before


@pytest.mark.parametrize(
    "end",
    [
        lambda cluster: cluster.scale("db", 0),
        lambda cluster: cluster.remove_service("db"),
        lambda cluster: cluster.remove_node("a"),
        lambda cluster: cluster.set_availability("a", api.NODE_AVAILABILITY_DRAIN),
    ],
    ids=["scale", "service rm", "node rm", "drain"],
)
def test_user_can_end_a_stranded_task(cluster, end):
    old = strand(cluster)
    end(cluster)
    assert old.id not in desired(cluster)


def test_job_that_completed_during_outage_is_not_repeated(cluster):
    spec = pinned()
    spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    old = strand(cluster, spec)
    come_back(cluster)
    assert desired(cluster) == [old.id]
    cluster.say_goodbye("a")
    cluster.revive("a")
    cluster.report(old, api.TASK_STATE_COMPLETE)
    cluster.pass_time(10)
    assert [task.id for task in cluster.tasks("db")] == [old.id]


def test_explain_says_that_a_stranded_task_is_kept(cluster):
    strand(cluster)
    answer = explained(cluster, service="db")
    assert (answer.running, answer.wanted, answer.waiting[0].tasks) == (0, 1, 1)
    assert answer.placed[0].node_down
    assert "kept when the node returns" in answer.placed[0].reason


def test_explain_says_while_a_replica_may_run_twice(cluster):
    strand(cluster, cluster.spec())
    cluster.obey()
    assert "may run twice, because a is down" in explained(cluster, service="db").placed[0].reason
    assert "runs twice" in explained(cluster, node="a").note
    come_back(cluster)
    assert "twice" not in explained(cluster, service="db").placed[0].reason


def test_restarting_node_keeps_its_tasks_and_gets_no_others(cluster):
    cluster.create_service("db", cluster.spec(3))
    cluster.obey()
    before = cluster.tasks("db")
    announce_restart(cluster, "a")
    cluster.fail_over()
    cluster.create_service("web", cluster.spec(6))
    cluster.pass_time(RESTART_GRACE_S - 1)
    assert (cluster.tasks("db"), cluster.store.task_count("db").running) == (before, 3)
    assert cluster.spread("web") == {"b": 3, "c": 3}
    assert explained(cluster, node="a").node.refusal == "is restarting"
    with pytest.raises(InvalidRequest, match="is not down"):
        node.remove(cluster.store, "a", force=False, who="user")
    cluster.pass_time(2)
    assert "a" not in cluster.spread("db")


def test_commands_wait_for_a_restarting_node(cluster):
    announce_restart(cluster, "a")
    assert why_no_node(list(cluster.store.nodes()), demand_of(pinned())) == ""


def test_longer_heartbeat_gives_a_restart_more_time(cluster):
    def slow_down(draft) -> None:
        row = copy_with(draft.cluster())
        row.spec.heartbeat_period_ns = 3 * 10**9
        draft.replace(row)

    cluster.propose(slow_down)
    announce_restart(cluster, "a")
    cluster.pass_time(85)
    assert "back within 90 s" in explained(cluster, node="a").note


def test_other_nodes_take_over_from_a_shutdown(cluster):
    cluster.create_service("web", cluster.spec(3))
    cluster.create_service("agent", cluster.spec(None))
    cluster.obey()
    cluster.announce_shutdown("a")
    cluster.obey()
    assert len(cluster.running("web")) == 3
    assert "a" not in cluster.spread("web") | cluster.spread("agent")
    assert {task.evicted for task in cluster.store.tasks_of_node("a")} == {"its machine shut down"}


def test_shutdown_moves_no_container_without_restart(cluster):
    cluster.create_service("db", new_container_spec())
    cluster.obey()
    (task,) = cluster.running("db")
    cluster.announce_shutdown(task.node_id)
    assert cluster.tasks("db") == [task]


@pytest.mark.parametrize(
    "policy",
    [{"condition": api.RESTART_CONDITION_NONE}, {"max_attempts": 1, "delay_ns": 3600 * 10**9}],
)
def test_no_restart_policy_applies_to_an_interruption(cluster, policy):
    cluster.create_service("db", cluster.spec(restart=policy))
    cluster.obey()
    cluster.report(*cluster.running("db"), api.TASK_STATE_SHUTDOWN)
    cluster.pass_time(2)
    cluster.obey()
    (task,) = cluster.running("db")
    assert (task.failures, task.restarts_at_ns) == (0, [])


def test_interruption_fails_no_update(cluster):
    cluster.create_service("db", pinned())
    cluster.obey()
    spec = pinned("two")
    spec.update.monitor_ns = 5 * 10**9
    cluster.update_service("db", spec)
    cluster.obey()
    cluster.report(*cluster.running("db"), api.TASK_STATE_SHUTDOWN)
    for _ in range(2):
        cluster.pass_time(6)
        cluster.obey()
    assert cluster.store.service("db").update.state == api.UPDATE_STATE_COMPLETED


def test_late_report_repeats_no_container_without_restart(cluster):
    spec = new_container_spec()
    spec.task.placement.CopyFrom(pinned().task.placement)
    old = strand(cluster, spec)
    cluster.revive("a")
    cluster.report(old, api.TASK_STATE_FAILED)
    cluster.pass_time(10)
    assert [task.id for task in cluster.tasks("db")] == [old.id]


def test_update_reaches_a_container_that_ended_in_an_outage(cluster):
    spec = new_container_spec()
    spec.task.MergeFrom(pinned().task)
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    old = strand(cluster, spec)
    spec.task.force_update = 1
    cluster.update_service("db", spec)
    new = cluster.tasks("db")[-1]
    cluster.report(old, api.TASK_STATE_COMPLETE)
    come_back(cluster)
    assert desired(cluster) == [new.id]


def test_stranded_task_is_given_up_after_a_day(cluster):
    old = strand(cluster)
    cluster.clock_set_s += 24 * 3600
    cluster.run()
    assert cluster.store.task(old.id).status.state == api.TASK_STATE_ORPHANED
