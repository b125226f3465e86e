"""A drain's plan and its status say what stays on the node, and why."""

import pytest

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import Store
from swarm.model.cluster.problems import drop_effects
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_desired_running
from tests.support.cores.data_cluster import as_job, cluster_with_rows, shop
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.standby_cluster import with_standby

DRAIN, PAUSE = api.NODE_AVAILABILITY_DRAIN, api.NODE_AVAILABILITY_PAUSE


def plan_change(cluster: SmallCluster, change: api.PlannedChange) -> str:
    copy = Store.from_image(cluster.store.snapshot(0, 0, api.ConfState()))
    answer = plan(copy, [change], cluster.ids, cluster.now_ns)
    return "\n".join([*answer.notes, *answer.warnings])


def plan_drain(cluster: SmallCluster, name: str, availability=DRAIN, **options) -> str:
    spec = copy_with(cluster.store.node(name).spec, availability=availability)
    if availability == DRAIN:
        spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, **options))
    request = api.UpdateNodeRequest(node_id=name, spec=spec)
    return plan_change(cluster, api.PlannedChange(update_node=request))


def drain(cluster: SmallCluster, name: str = "a", **options) -> api.DrainStatus:
    def change(row: api.Node) -> None:
        row.spec.availability = DRAIN
        row.spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, **options))

    cluster.change_node(name, change)
    cluster.pass_time(12)
    return explain(cluster.store, api.ExplainRequest(node=name), cluster.now_ns).node.drain


@pytest.mark.parametrize("move_volumes", [False, True])
@pytest.mark.parametrize("has_standby", [False, True])
def test_data_of_a_dead_node_waits(has_standby, move_volumes):
    cluster = with_standby() if has_standby else shop()
    if has_standby:
        cluster.set_default("manual")
    cluster.lose("a")
    said = plan_drain(cluster, "a", move_volumes=move_volumes)
    assert said.startswith("Node a is down, so the drain can't move the data of stack g")
    assert "The data waits" in said
    assert not any(words in said for words in ("are copied", "keeps running", "--move-volumes"))
    status = drain(cluster, move_volumes=move_volumes)
    assert (status.is_stuck, list(status.obstacles)) == (True, [said])


def test_drained_dead_node_is_down_and_its_data_is_told_once():
    cluster, tracker = with_standby(), ProblemTracker()
    cluster.set_default("manual")
    cluster.lose("a")
    drain(cluster, stop_stateful=True)
    pending = cluster.store.service_by_name("g_db").pending
    assert "is on a, which is down and drained." in pending.message
    list(tracker.refresh(cluster.store, cluster.now_ns))
    texts = [problem.text for problem in drop_effects(tracker.list_problems())]
    assert sum("waits for a, and loses nothing" in text for text in texts) == 1, texts


@pytest.mark.parametrize("availability", [DRAIN, PAUSE])
def test_plan_says_that_it_ends_a_failover(availability):
    cluster = with_standby()
    cluster.held.add("take_over")
    cluster.lose("a")
    assert not plan_drain(cluster, "b", api.NODE_AVAILABILITY_ACTIVE)
    said = plan_drain(cluster, "b", availability)
    cluster.set_availability("b", availability)
    (failover,) = cluster.list_transfers()
    assert failover.error
    assert said == f"The failover of stack g is under way, and this makes it fail. {failover.error}"


def test_plan_of_the_standbys_removal_names_the_failover():
    cluster = with_standby()
    cluster.held.add("take_over")
    cluster.lose("a")
    removal = api.PlannedChange(remove_node=api.RemoveNodeRequest(reference="b", force=True))
    assert "The failover of stack g is under way" in plan_change(cluster, removal)


def test_plan_says_that_waiting_data_loses_its_standby():
    cluster = with_standby()
    cluster.set_default("manual")
    assert "fail over" not in plan_drain(cluster, "b")
    cluster.lose("a")
    assert "can't fail over to its standby. b is drained." in plan_drain(cluster, "b")


def test_tasks_with_data_stay_and_have_choices():
    cluster = shop()
    status = drain(cluster)
    assert status.obstacles == ["These tasks stay, because their data is on a: g_db.1, g_web.1."]
    assert (status.is_stuck, status.can_move_volumes, status.can_stop_tasks) == (True,) * 3
    assert all(one in status.advice for one in ("--move-volumes a", "--stop-stateful a", "active"))
    assert drain(cluster, move_volumes=True) == api.DrainStatus()


def test_folder_is_not_offered_a_move():
    status = drain(cluster_with_rows("/srv:/d"))
    assert (status.is_stuck, status.can_move_volumes) == (True, False)
    assert "--move-volumes" not in status.advice


def test_data_without_a_destination_is_named():
    cluster = shop()
    cluster.set_availability("b", PAUSE)
    said = plan_drain(cluster, "a", move_volumes=True)
    assert said.startswith("The data of stack g can't move, so the drain can't finish. No other")
    (obstacle,) = drain(cluster, move_volumes=True).obstacles
    assert "will be tried again. No other node can take the data." in obstacle


def test_job_and_task_without_another_node_are_named():
    cluster = shop()
    cluster.down()
    cluster.set_availability("b", PAUSE)
    web, job = SmallCluster.spec(), as_job(SmallCluster.spec())
    cluster.create_service("web", web)
    cluster.create_service("report", job)
    cluster.pass_time(2)
    status = drain(cluster)
    of_job, of_web = sorted(status.obstacles)
    assert of_job == "The job report stays until it has completed."
    assert of_web.startswith("The tasks of web stay until another node can run them: no suitable")
    assert (status.is_stuck, "To stop the tasks anyway" in status.advice) == (False, True)


def test_dead_node_without_data_says_why_its_tasks_wait():
    cluster = SmallCluster()
    cluster.add_node("a")
    cluster.create_service("web", cluster.spec())
    cluster.pass_time(2)
    cluster.say_goodbye("a")
    assert plan_drain(cluster, "a").startswith("Node a is down. If its containers still run")
    status = drain(cluster)
    is_waiting = any(map(is_desired_running, cluster.store.tasks_of_node("a")))
    assert (bool(status.obstacles), status.is_stuck) == (is_waiting, False)
