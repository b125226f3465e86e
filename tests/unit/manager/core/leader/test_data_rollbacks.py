"""`stack rollback --with-data` returns the code and the data together, or neither."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.data import renewals
from swarm.manager.core.controlapi.stacks import data_rollbacks, stack_rollback
from swarm.manager.core.errors import InvalidRequest
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_terminal
from tests.support.cores.data_cluster import db
from tests.support.cores.shop_releases import app, migration, release_of, shop
from tests.support.cores.standby_cluster import with_standby

pytestmark = pytest.mark.story


def after_bad_release():
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.rows()[:] = ["migrated"]
    return cluster


def state_of(cluster):
    return release_of(cluster), cluster.rows(), cluster.store.releases_of("g")[-1].number


def list_tasks(cluster, name):
    return list(cluster.store.tasks_of_service(cluster.store.service_by_name(name).id))


def complete_migration(cluster):
    cluster.report(cluster.task("g_migrate"), api.TASK_STATE_COMPLETE)
    cluster.pass_time(12)


def test_rollback_returns_both_and_can_be_undone():
    cluster = after_bad_release()
    assert cluster.roll_back_with_data().error == ""
    assert state_of(cluster) == ({"v1"}, ["row"], 3)
    newest = cluster.store.releases_of("g")[-1]
    assert (newest.with_data, newest.rollback_to, newest.who) == (True, 1, "ann")
    assert newest.result.state == api.RELEASE_STATE_SUCCEEDED
    task = cluster.task()
    assert cluster.dataset().generation.proved_revision_ids == [
        f"{task.service_id}.{task.revision}"
    ]
    (older,) = cluster.list_generations()
    assert cluster.disks["a", older.id] == {"g_data": ["migrated"]}

    cluster.rows().append("after the rollback")
    assert cluster.roll_back_with_data(to=2).error == ""
    assert state_of(cluster) == ({"v2"}, ["migrated"], 4)
    cluster.roll_back_with_data(to=3)
    assert state_of(cluster) == ({"v1"}, ["row", "after the rollback"], 5)


def test_second_rollback_is_done_unless_it_names_the_release():
    cluster = after_bad_release()
    request = api.RollbackStackRequest(name="g", with_data=True)
    assert not data_rollbacks.is_done(cluster.store, request)
    cluster.roll_back_with_data()
    assert data_rollbacks.is_done(cluster.store, request)
    request.to = 1
    assert not data_rollbacks.is_done(cluster.store, request)


def test_data_can_follow_a_rollback_of_the_code():
    cluster = after_bad_release()
    request = api.RollbackStackRequest(name="g")
    _, answer = stack_rollback.rollback(cluster.store, request, cluster.ids, cluster.now_ns, "")
    assert "`swarmctl stack rollback --with-data --to 1 g`" in answer.notes[-1]
    cluster.roll_back_to(1)
    assert state_of(cluster) == ({"v1"}, ["migrated"], 3)
    assert cluster.dataset().release_snapshot.needed_id == cluster.pools.list_snapshots()[0].id
    cluster.roll_back_with_data()
    assert state_of(cluster) == ({"v1"}, ["row"], 4)


def test_no_task_of_the_bad_release_meets_the_returned_data():
    cluster = after_bad_release()
    cluster.held.add("clone")
    transfer, generation = cluster.roll_back_with_data(), cluster.dataset().generation
    assert state_of(cluster) == ({"v2"}, ["migrated"], 2)
    slow = cluster.task("g_app")
    cluster.stubborn.add(slow.id)
    cluster.release_steps()
    assert not cluster.is_running()
    assert cluster.dataset().generation == generation
    before = {task.id for task in list_tasks(cluster, "g_app")}
    assert [t.id for t in list_tasks(cluster, "g_app") if t.node_id and not is_terminal(t)] == [
        slow.id
    ]
    cluster.stubborn.clear()
    cluster.report(slow, api.TASK_STATE_SHUTDOWN)
    cluster.pass_time(12)
    assert cluster.row_of(transfer).error == ""
    started = [t for t in list_tasks(cluster, "g_app") if t.id not in before]
    assert [task.revision for task in started] == [1, 1]
    assert min(task.running_at_ns for task in started) >= cluster.task().running_at_ns


def test_hanging_migration_is_stopped_and_no_old_one_runs():
    cluster = with_standby(db("g_data:/d"), migration("m1"), app("v1", migrates=True))
    complete_migration(cluster)
    cluster.deploy(db("g_data:/d"), migration("m2"), app("v2", migrates=True))
    cluster.rows().append("half of a migration")
    assert release_of(cluster, "g_migrate") == {"m2"}
    assert cluster.roll_back_with_data().error == ""
    assert state_of(cluster) == ({"v1"}, ["row"], 3)
    assert all(map(is_terminal, list_tasks(cluster, "g_migrate")))


def test_completed_migration_stays_completed():
    cluster = with_standby(db("g_data:/d"), migration("m1"), app("v1", migrates=True))
    complete_migration(cluster)
    cluster.deploy(db("g_data:/d"), migration("m1"), app("v2", migrates=True))
    ran = list_tasks(cluster, "g_migrate")
    cluster.roll_back_with_data()
    assert release_of(cluster) == {"v1"}
    assert [task.id for task in list_tasks(cluster, "g_migrate")] == [task.id for task in ran]


@pytest.mark.parametrize("fault", ["clone", "cancel", "node", "deployment"])
def test_failure_changes_neither_code_nor_data(fault):
    cluster = after_bad_release()
    slow = cluster.task("g_app")
    cluster.stubborn.add(slow.id)
    if fault == "clone":
        cluster.result_by_action["clone"] = {"error": "Input/output error"}
    transfer = cluster.roll_back_with_data()
    if fault == "cancel":
        cluster.cancel(transfer)
    elif fault == "node":
        cluster.lose("a")
        cluster.bring_back("a")
    elif fault == "deployment":
        cluster.deploy(db("g_data:/d"), app("v3"))
    cluster.stubborn.clear()
    cluster.pass_time(30)
    assert cluster.row_of(transfer).error
    version, number = ("v3", 3) if fault == "deployment" else ("v2", 2)
    assert state_of(cluster) == ({version}, ["migrated"], number)


def test_new_leader_finishes_the_rollback():
    cluster = after_bad_release()
    slow = cluster.task("g_app")
    cluster.stubborn.add(slow.id)
    cluster.roll_back_with_data()
    cluster.fail_over()
    cluster.stubborn.clear()
    cluster.report(slow, api.TASK_STATE_SHUTDOWN)
    cluster.pass_time(30)
    assert state_of(cluster) == ({"v1"}, ["row"], 3)


def test_volume_of_the_bad_release_keeps_its_data():
    cluster = shop()
    cluster.deploy(db("g_data:/d", "g_new:/e"), app("v2"))
    cluster.disks["a", cluster.dataset().generation.id]["g_new"].append("new")
    cluster.allow_leaving("g_new")
    transfer = cluster.roll_back_with_data()
    assert (transfer.error, transfer.warning) == (
        "",
        "These volumes keep their present data: g_new.",
    )
    files = cluster.disks["a", cluster.dataset().generation.id]
    assert files == {"g_data": ["row"], "g_new": ["new"]}


def test_rollback_is_refused_while_the_datas_node_is_down():
    cluster = after_bad_release()
    cluster.lose("a")
    with pytest.raises(InvalidRequest, match="swarmctl volume move g"):
        cluster.roll_back_with_data()


def test_release_without_a_snapshot_is_refused():
    cluster = shop()
    cluster.pools.error = "Input/output error"
    cluster.deploy(db("g_data:/d"), app("v2"))
    with pytest.raises(InvalidRequest, match="Release 1 has no snapshot"):
        cluster.roll_back_with_data()
    with pytest.raises(InvalidRequest, match="Release 2 is the newest"):
        cluster.roll_back_with_data(to=2)


@pytest.mark.parametrize("first_has_data", [False, True])
def test_rollback_right_after_another_can_be_undone(first_has_data):
    cluster = after_bad_release()
    cluster.pools.is_held = True
    if first_has_data:
        cluster.roll_back_with_data()
    else:
        cluster.roll_back_to(1)
    cluster.rows().append("of release 3")
    left = [*cluster.rows()]
    cluster.roll_back_with_data(to=1)
    assert cluster.is_running()
    cluster.pools.is_held = False
    cluster.pass_time(30)
    assert state_of(cluster) == ({"v1"}, ["row"], 4)
    cluster.roll_back_with_data(to=3)
    assert state_of(cluster) == ({"v1"}, left, 5)
    cluster.roll_back_with_data(to=2)
    assert state_of(cluster)[0] == {"v2"}
    assert cluster.rows()[0] == "migrated"


def test_service_in_quarantine_leaves_no_stack_stopped():
    cluster = after_bad_release()
    cluster.stubborn.add(cluster.task("g_app").id)
    transfer = cluster.roll_back_with_data()
    row = copy_with(cluster.store.service_by_name("g_app"))
    row.quarantine.reason = "in quarantine"
    cluster.propose(lambda draft: draft.replace(row))
    cluster.pass_time(12)
    assert "Service g_app is in quarantine" in cluster.row_of(transfer).error
    assert cluster.is_running()
    assert cluster.rows() == ["migrated"]


@pytest.mark.parametrize("mode", ["global_service", "global_job"])
def test_global_service_waits_without_new_tasks(mode):
    agent = app("v1")
    agent.annotations.name = "g_agent"
    getattr(agent, mode).SetInParent()
    cluster = with_standby(db("g_data:/d"), app("v1"), agent)
    cluster.deploy(db("g_data:/d"), app("v2"), agent)
    cluster.stubborn.add(cluster.task("g_app").id)
    transfer = cluster.roll_back_with_data(to=1)
    version = cluster.store.store_version
    cluster.pass_time(5)
    assert (cluster.is_running("g_agent"), cluster.store.store_version) == (False, version)
    cluster.stubborn.clear()
    cluster.pass_time(30)
    assert (cluster.row_of(transfer).error, release_of(cluster)) == ("", {"v1"})
    assert len(cluster.running(cluster.store.service_by_name("g_agent").id)) == 2


def test_snapshot_that_only_the_standby_has_needs_a_move_first():
    cluster = after_bad_release()
    cluster.pools.kept["a"].clear()
    with pytest.raises(InvalidRequest, match="`swarmctl volume move --to b g`"):
        cluster.roll_back_with_data()
    cluster.transfer("move")
    cluster.roll_back_with_data()
    assert state_of(cluster) == ({"v1"}, ["row"], 3)
    cluster.roll_back_with_data(to=2)
    assert state_of(cluster) == ({"v2"}, ["migrated"], 4)


def test_undo_without_a_snapshot_names_the_kept_generation():
    cluster = after_bad_release()
    cluster.pools.error = "No space left on device"
    cluster.roll_back_with_data()
    with pytest.raises(InvalidRequest, match="`swarmctl volume generation ls g`"):
        cluster.roll_back_with_data(to=2)


def test_copy_that_another_stack_uses_keeps_its_data():
    cluster = shop()
    cluster.transfer("import", name="g_data", as_name="copy")
    cluster.deploy(db("copy:/d", name="h_db"), name="h")
    assert cluster.dataset("copy") == cluster.dataset("g_data")
    cluster.deploy(db("g_data:/d"), app("v1"))
    cluster.deploy(db("g_data:/d"), app("v2"))
    cluster.rows("h_db").append("order")
    transfer = cluster.roll_back_with_data()
    assert cluster.rows("h_db") == ["row", "order"]
    assert transfer.warning == "These volumes keep their present data: copy."


def test_run_of_the_bad_release_ends_with_the_rollback():
    def hourly(version):
        spec = migration(version)
        spec.annotations.labels["swarm.schedule"] = "@hourly"
        return spec

    cluster = with_standby(db("g_data:/d"), app("v1"), hourly("j1"))
    cluster.deploy(db("g_data:/d"), app("v2"), hourly("j2"))
    cluster.skip_hours(1)
    assert release_of(cluster, "g_migrate") == {"j2"}
    assert cluster.roll_back_with_data().error == ""
    assert all(map(is_terminal, list_tasks(cluster, "g_migrate")))
    cluster.skip_hours(1)
    assert release_of(cluster, "g_migrate") == {"j1"}


def test_unchanged_service_starts_after_its_database(monkeypatch):
    cluster = shop()
    changed = db("g_data:/d")
    changed.task.container.env.append("VERSION=2")
    cluster.deploy(changed, app("v1"))
    cluster.pass_time(12)
    next_state = cluster._next_state

    def start_no_database(task):
        state = next_state(task)
        return None if (task.service_name, state) == ("g_db", api.TASK_STATE_RUNNING) else state

    with monkeypatch.context() as patched:
        patched.setattr(cluster, "_next_state", start_no_database)
        assert cluster.roll_back_with_data().error == ""
        cluster.pass_time(12)
        assert release_of(cluster) == set()
    cluster.pass_time(12)
    assert state_of(cluster) == ({"v1"}, ["row"], 3)


@pytest.mark.parametrize("is_pruned", [False, True])
def test_rollback_returns_the_data_of_a_renewed_volume(is_pruned):
    cluster = with_standby(db("g_data:/data"), app("v1"))
    cluster.set_default("manual")
    cluster.change_node(
        "a", lambda row: setattr(row.description.engine, "feature_level", FEATURE_LEVEL)
    )

    def read_files():
        dataset = cluster.dataset()
        return cluster.disks[dataset.node_id, dataset.generation.id]

    read_files()["g_db.d"] = ["old"]
    cluster.remove_service(cluster.store.service_by_name("g_db").id)
    cluster.obey()
    rename = renewals.plan_renewal(cluster.store, api.VolumePlace(name="g_db.d"))
    read_files()[rename.new_name] = read_files().pop("g_db.d")
    cluster.submit(renewals.record_renewal(cluster.store, rename, "me"))
    cluster.deploy(db("g_data:/data"), app("v2"))
    read_files()["g_db.d"].append("new")
    if is_pruned:
        found = cluster.pools.list_snapshots("g")
        for snapshot in (one for one in found if rename.new_name in one.volumes):
            snapshot.volumes.remove(rename.new_name)
        request = api.RollbackStackRequest(name="g", to=1, with_data=True)
        with pytest.raises(InvalidRequest, match="lacks the old data of g_db"):
            data_rollbacks.plan_restores(cluster.store, request, found, cluster.ids)
    else:
        assert cluster.roll_back_with_data(to=1).error == ""
        assert read_files()["g_db.d"] == ["old"]


def test_cut_off_task_stops_and_costs_no_later_write():
    cluster = after_bad_release()
    (cut_off,) = (
        task
        for task in list_tasks(cluster, "g_app")
        if task.node_id == "b" and not is_terminal(task)
    )
    cluster.lose("b")
    assert cluster.roll_back_with_data().error == ""
    cluster.rows().append("new")
    cluster.bring_back("b")
    assert cluster.store.task(cut_off.id).status.state == api.TASK_STATE_SHUTDOWN
    assert state_of(cluster) == ({"v1"}, ["row", "new"], 3)
