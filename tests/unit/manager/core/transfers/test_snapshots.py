"""A release begins with a snapshot, and a restore or a preview clones one."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.stacks.release_result import result_of
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft
from swarm.manager.core.transfers.steps import assignments_of_node, steps_of
from swarm.model.limits import STEP_STALL_S
from swarm.model.messages import copy_with
from swarm.model.snapshots import holds_release
from tests.support.cores.data_cluster import add_target, db
from tests.support.cores.shop_releases import app, release_of, shop
from tests.support.cores.standby_cluster import StandbyCluster, labelled, with_standby

pytestmark = pytest.mark.story


def one_machine() -> StandbyCluster:
    cluster = StandbyCluster()
    cluster.set_pool("b", is_supported=False)
    cluster.set_pool("m", is_supported=False)
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    return cluster


def with_snapshots(value: str) -> api.ServiceSpec:
    spec = db("g_data:/d")
    spec.annotations.labels["swarm.snapshots"] = value
    return spec


def files_of(cluster, snapshot):
    return cluster.pools.find_files(snapshot.node_ids[0], snapshot.id)


def test_release_starts_only_after_its_snapshot():
    cluster = shop()
    cluster.pools.is_held = True
    assert cluster.deploy(db("g_data:/d"), app("v2")) == ""
    assert release_of(cluster) == {"v1"}
    assert not cluster.store.releases_of("g")[-1].HasField("result")
    cluster.pools.is_held = False
    cluster.pass_time(12)
    assert release_of(cluster) == {"v2"}
    (snapshot,) = cluster.pools.list_snapshots()
    assert (snapshot.release, snapshot.before_release, snapshot.node_ids) == (1, 2, ["a", "b"])
    assert files_of(cluster, snapshot) == {"g_data": ["row"]}
    assert cluster.store.releases_of("g")[0].snapshot_ids == {cluster.dataset().id: snapshot.id}


def test_new_leader_also_waits_for_the_snapshot():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.fail_over()
    cluster.pass_time(12)
    assert release_of(cluster) == {"v1"}
    cluster.pools.is_held = False
    cluster.pass_time(12)
    assert release_of(cluster) == {"v2"}


def test_two_quick_releases_share_the_first_snapshot():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.deploy(db("g_data:/d"), app("v3"))
    assert release_of(cluster) == {"v1"}
    cluster.pools.is_held = False
    cluster.pass_time(12)
    assert release_of(cluster) == {"v3"}
    assert [bool(one.snapshot_ids) for one in cluster.store.releases_of("g")] == [1, 0, 0]


def test_release_waits_although_the_next_one_would_fall_back_on_it():
    cluster = shop()
    cluster.pools.is_held = True
    for image in ("v2", "v3"):
        cluster.deploy(db("g_data:/d"), app(image))
    service, draft = cluster.store.service_by_name("g_app"), Draft(cluster.store)
    for stable, revision, waits in ((1, 1, False), (2, 2, True), (2, 1, True)):
        draft.replace(copy_with(service, stable_revision=stable))
        task = api.Task(service_id=service.id, revision=revision)
        assert snapshots.waits_for_snapshot(draft, task) == waits


def test_old_tasks_are_replaced_while_a_release_waits():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.pass_time(12)
    assert cluster.is_running()


def test_failed_snapshot_is_reported_and_the_release_starts():
    cluster = shop()
    cluster.pools.error = "Input/output error"
    cluster.deploy(db("g_data:/d"), app("v2"))
    assert release_of(cluster) == {"v2"}
    assert snapshots.describe_loss(cluster.store, cluster.dataset()) == (
        "Release 2 of g began without a snapshot. On a: Input/output error"
    )
    assert not snapshots.can_return_to(cluster.store, cluster.store.releases_of("g")[0])


def test_snapshot_that_comes_too_late_is_never_used():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.pass_time(STEP_STALL_S)
    assert release_of(cluster) == {"v2"}
    cluster.pools.is_held = False
    cluster.pass_time(2)
    assert not any(cluster.pools.kept.values())


@pytest.mark.parametrize(
    ("harm", "reason"),
    [
        (lambda cluster: cluster.lose("a"), "Node a, which has the data, is down."),
        (lambda c: c.pools.free_bytes_by_node.update(a=1), "The disk of a is almost full."),
    ],
)
def test_release_without_a_snapshot_says_so_first(harm, reason):
    cluster = shop()
    harm(cluster)
    cluster.pass_time(1)
    warning = cluster.deploy(db("g_data:/d"), app("v2"))
    assert "Release 2 gets no snapshot of g_data" in warning
    assert reason in warning
    assert not holds_release(cluster.dataset())


def test_label_brings_data_into_the_pool_before_the_release():
    cluster = one_machine()
    assert "snapshot" not in cluster.deploy(db("g_data:/d"), app("v1"))
    cluster.rows().append("row")
    assert 'Add `swarm.snapshots: "true"` to' in cluster.deploy(db("g_data:/d"), app("v2"))

    cluster.held.add("send")
    assert "first moves into" in cluster.deploy(with_snapshots("true"), app("v3"))
    assert release_of(cluster) == {"v2"}
    cluster.release_steps()
    cluster.pass_time(12)
    assert (release_of(cluster), cluster.rows()) == ({"v3"}, ["row"])
    assert cluster.dataset().generation.is_in_pool
    assert [files_of(cluster, one) for one in cluster.pools.list_snapshots()] == [
        {"g_data": ["row"]}
    ]


def test_release_is_in_progress_while_its_data_moves():
    cluster = one_machine()
    cluster.deploy(db("g_data:/d"), app("v1"))
    cluster.held.add("send")
    asking = app("v1")
    asking.annotations.labels["swarm.snapshots"] = "true"
    cluster.deploy(db("g_data:/d"), asking)
    ((_, step), *_) = steps_of(cluster.store, *cluster.list_transfers())
    cluster.change_node("a", lambda node: node.description.step_results.add(step_id=step.id))
    cluster.pass_time(12)
    assert "is being moved" in cluster.store.service_by_name("g_db").pending.message
    result = result_of(cluster.store, cluster.store.releases_of("g")[-1], cluster.now_ns)
    assert result.state == api.RELEASE_STATE_IN_PROGRESS
    cluster.release_steps()
    cluster.pass_time(30)
    assert cluster.store.releases_of("g")[-1].result.state == api.RELEASE_STATE_SUCCEEDED


def test_failed_move_into_the_pool_ends_the_wait():
    cluster = one_machine()
    cluster.deploy(db("g_data:/d"), app("v1"))
    cluster.result_by_action["send"] = {"error": "No space left."}
    cluster.deploy(with_snapshots("true"), app("v2"))
    assert release_of(cluster) == {"v2"}
    assert "No space left" in cluster.dataset().release_snapshot.error
    assert "No space left" in snapshots.describe_loss(cluster.store, cluster.dataset())
    assert len(cluster.list_transfers()) == 1


def test_new_data_with_the_label_begins_in_the_pool():
    cluster = one_machine()
    cluster.deploy(with_snapshots("true"))
    assert cluster.dataset().generation.is_in_pool


def test_label_switches_snapshots_off():
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))
    assert cluster.deploy(with_snapshots("false"), app("v3")) == ""
    cluster.skip_hours(2)
    assert release_of(cluster) == {"v3"}
    assert not any(cluster.pools.kept.values())


def test_time_finds_the_last_snapshot_before_it():
    cluster = with_standby()
    times_ns = []
    for row in ("noon", "", "wrong"):
        cluster.rows().extend(filter(None, [row]))
        cluster.skip_hours(1)
        times_ns.append(cluster.now_ns)
    assert len(cluster.pools.list_snapshots()) == 2
    with pytest.raises(InvalidRequest, match="are newer than that"):
        cluster.plan("restore", at_ns=1)
    assert cluster.transfer("restore", at_ns=times_ns[1]).error == ""
    assert cluster.rows() == ["row", "noon"]
    assert cluster.dataset().generation.origin.startswith("restored from snapshot")
    assert not cluster.dataset().backup.HasField("last")
    assert len(cluster.list_generations()) == 1


@pytest.mark.parametrize("how", ["move", "failover"])
def test_snapshots_survive_a_move_and_a_failover(how):
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.rows().append("later")
    if how == "failover":
        cluster.lose("a")
    cluster.transfer("move", replace_silent=True)
    assert cluster.dataset().node_id == "b"
    assert snapshots.describe_loss(cluster.store, cluster.dataset()) == ""
    assert cluster.roll_back_with_data().error == ""
    assert cluster.rows() == ["row"]


def test_snapshots_go_with_their_data():
    cluster = with_standby()
    cluster.skip_hours(1)
    cluster.down()
    assert cluster.pools.list_snapshots()
    cluster.remove_volume("g_data")
    assert not any(cluster.pools.kept.values())


def test_loss_of_the_releases_snapshot_is_reported():
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.pools.free_bytes_by_node["a"] = 0
    cluster.pass_time(1)
    assert snapshots.describe_loss(cluster.store, cluster.dataset()) == ""
    cluster.pools.free_bytes_by_node["b"] = 0
    cluster.pass_time(1)
    assert "before release 2 of g is gone" in snapshots.describe_loss(
        cluster.store, cluster.dataset()
    )
    assert not snapshots.can_return_to(cluster.store, cluster.store.releases_of("g")[0])
    with pytest.raises(InvalidRequest, match="is no longer on a"):
        cluster.roll_back_with_data()


def test_running_backup_gives_way_to_a_snapshots_restore():
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))
    add_target(cluster)
    cluster.held.add("back_up")
    backup = cluster.transfer("backup")
    assert cluster.roll_back_with_data().phase == api.TRANSFER_PHASE_DONE
    assert "given way" in cluster.row_of(backup).error


def clone(cluster, name="pr"):
    return cluster.transfer("restore", as_name=name, for_preview=True)


def test_preview_gets_the_present_data_on_the_standby():
    cluster = with_standby()
    cluster.is_copying = False
    cluster.rows().append("a second ago")
    source = cluster.dataset()
    assert clone(cluster).error == ""
    made = cluster.dataset("pr_data")
    assert (made.node_id, made.cloned_from, made.generation.is_in_pool) == ("b", "g", True)
    assert cluster.disks["b", made.generation.id] == {"pr_data": ["row", "a second ago"]}
    assert cluster.dataset() == source
    assert cluster.plan("restore", as_name="pr", for_preview=True) == []


def test_preview_uses_the_node_that_is_left():
    cluster = with_standby(labelled("manual"))
    cluster.lose("b")
    assert clone(cluster).to_node_id == "a"
    cluster.bring_back("b")
    cluster.lose("a")
    assert clone(cluster, "other").to_node_id == "b"
    assert cluster.dataset("other_data").node_id == "b"


def test_preview_never_takes_another_stacks_name():
    cluster = with_standby()
    cluster.deploy(db("blog_data:/d", name="blog_db"), name="blog")
    cluster.deploy(db("wiki_data:/d", name="wiki_db"), name="wiki")
    cluster.down("wiki")
    for name in ("g", "blog", "wiki"):
        with pytest.raises(InvalidRequest, match="is no preview of g"):
            clone(cluster, name)


def test_preview_of_data_outside_the_pool_names_the_line():
    cluster = one_machine()
    cluster.deploy(db("g_data:/d"))
    with pytest.raises(InvalidRequest, match=r"swarm\.snapshots"):
        clone(cluster)


def test_node_with_old_news_takes_no_snapshot_twice():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    old_news = assignments_of_node(cluster.store, "a")
    cluster.pools.is_held = False
    cluster.pass_time(12)
    # The snapshot has given way, and the node hasn't heard that the release's tasks run.
    cluster.pools.kept["a"].clear()
    report = api.DataReport()
    cluster.pools.follow_assignments("a", old_news, report)
    assert not cluster.pools.kept["a"]
    assert [one.has_release_snapshot for one in report.snapshots] == [False]


def test_failure_of_a_shared_snapshot_is_a_problem():
    cluster = shop()
    cluster.pools.is_held = True
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.deploy(db("g_data:/d"), app("v3"))
    cluster.pools.is_held, cluster.pools.error = False, "Input/output error"
    cluster.pass_time(12)
    (problem,) = cluster.list_problems()
    assert problem.startswith("Release 3 of g began without a snapshot.")
