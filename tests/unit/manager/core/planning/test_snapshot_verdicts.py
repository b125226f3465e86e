"""What the verdict, the problems and the history say about snapshots."""

import pytest

from swarm import api
from swarm.manager.core.alerts.problems import problems_of_data
from swarm.manager.core.controlapi.stacks import releases
from tests.support.cores.data_cluster import db
from tests.support.cores.shop_releases import app, migration, shop
from tests.support.cores.standby_cluster import StandbyCluster, with_standby
from tests.support.cores.verdicts import Shop, check_stack

pytestmark = pytest.mark.story

WITH_DATA = "`swarmctl stack rollback --with-data g`"
HAS_SNAPSHOTS = "every hour, and before each release."


def read_verdict(cluster) -> dict[str, api.VerdictLine]:
    return {line.topic: line for line in check_stack(cluster, "g").verdict}


def list_problems(cluster) -> list[api.Problem]:
    return problems_of_data(cluster.store, "g", cluster.now_ns)


def labelled_db(value: str) -> api.ServiceSpec:
    spec = db("g_data:/d")
    spec.annotations.labels["swarm.snapshots"] = value
    return spec


def one_machine() -> StandbyCluster:
    cluster = StandbyCluster()
    for node in list(cluster.store.nodes()):
        if node.id != "a":
            cluster.remove_node(node.id)
    cluster.set_managers("a")
    cluster.deploy(db("g_data:/d"))
    return cluster


@pytest.mark.parametrize(
    ("image", "is_offered"), [("crashes", True), ("answers-500", True), ("mistyped", False)]
)
def test_failed_release_offers_the_data_if_it_has_run(image, is_offered):
    (cluster := Shop()).release(image)
    assert (WITH_DATA in cluster.verdict()[0]) == is_offered
    assert cluster.store.releases_of("g")[-1].number == 2


def test_release_that_never_ran_inherits_the_offer():
    (cluster := Shop()).release("answers-500")
    cluster.release("mistyped")
    assert WITH_DATA in cluster.verdict()[0]


def test_failed_migration_offers_the_data_while_the_old_code_runs():
    cluster = with_standby(db("g_data:/d"), migration("m1"), app("v1", migrates=True))
    cluster.report(cluster.task("g_migrate"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(12)
    (failing := migration("m2")).task.restart.condition = api.RESTART_CONDITION_NONE
    cluster.deploy(db("g_data:/d"), failing, app("v2", migrates=True))
    cluster.report(cluster.task("g_migrate"), api.TASK_STATE_FAILED)
    cluster.pass_time(12)
    text = read_verdict(cluster)["g"].text
    assert text.startswith("release 1 still runs. Release 2 has failed")
    assert (WITH_DATA in text, "To go back" in text) == (True, False)


def test_release_without_a_snapshot_offers_only_the_code():
    (cluster := Shop()).pools.error = "Input/output error"
    cluster.release("answers-500")
    first = cluster.verdict()[0]
    assert ("To go back" in first, WITH_DATA in first) == (True, False)


def test_snapshot_is_no_backup():
    lines = read_verdict(shop())
    assert (lines["Snapshots"].text, lines["Last backup"].text) == (HAS_SNAPSHOTS, "never.")


def test_stack_without_data_has_no_line():
    (cluster := StandbyCluster()).deploy(migration("m1"))
    assert "Snapshots" not in read_verdict(cluster)


def test_one_machine_is_told_the_label_which_adds_no_problem():
    cluster = one_machine()
    before = read_verdict(cluster)
    assert before["Snapshots"].level == api.VERDICT_LEVEL_WEAK
    assert '`swarm.snapshots: "true"` to the deploy.labels' in before["Snapshots"].text
    cluster.deploy(labelled_db("true"))
    cluster.pass_time(300)
    after = read_verdict(cluster)
    assert (cluster.dataset().generation.is_in_pool, list_problems(cluster)) == (True, [])
    assert (after["Snapshots"].text, list(after)) == (HAS_SNAPSHOTS, list(before))
    assert after["Survives a dead machine"] == before["Survives a dead machine"]


def test_label_that_switches_them_off_is_accepted():
    (cluster := shop()).deploy(labelled_db("false"), app("v1"))
    line = read_verdict(cluster)["Snapshots"]
    assert line.text == "none. The label swarm.snapshots switches them off."
    assert line.level == api.VERDICT_LEVEL_GOOD


@pytest.mark.parametrize("cause", ["error", "full disks"])
def test_lost_snapshot_is_one_warning_until_the_next_release(cause):
    cluster = shop()
    cluster.pools.error = "Input/output error" if cause == "error" else ""
    cluster.deploy(db("g_data:/d"), app("v2"))
    if cause == "full disks":
        cluster.pools.free_bytes_by_node = dict.fromkeys(cluster.pair(), 0)
    cluster.pass_time(120)
    (problem,) = list_problems(cluster)
    assert (problem.is_warning, problem.stack, "elease 2 of g" in problem.text) == (True, "g", True)
    lines = read_verdict(cluster)
    assert lines["Snapshots"].text.rstrip(".") == problem.text.rstrip(".")
    assert not any("problem" in topic for topic in lines)
    history = releases.history(cluster.store, "g", cluster.now_ns)
    assert [view.has_snapshot for view in history] == [False, False]

    cluster.pools.error, cluster.pools.free_bytes_by_node = "", {}
    cluster.pass_time(120)
    cluster.deploy(db("g_data:/d"), app("v3"))
    assert list_problems(cluster) == []
