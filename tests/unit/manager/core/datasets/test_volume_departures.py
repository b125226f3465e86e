"""A failed update isn't rolled back once a replica has written to its new volume."""

import pytest

from swarm import api
from swarm.manager.core.datasets.departures import find_switched_path
from swarm.manager.core.errors import InvalidRequest
from swarm.model.services.settings import CANARY
from tests.support.cores.data_cluster import DataCluster, db


@pytest.fixture
def cluster() -> DataCluster:
    return DataCluster()


def run(cluster: DataCluster, first: api.ServiceSpec, *updates: api.ServiceSpec) -> None:
    cluster.create_service(first.annotations.name, first)
    cluster.obey()
    for spec in updates:
        cluster.update_service(first.annotations.name, spec)
        cluster.obey()


def find_path(cluster: DataCluster, older: api.ServiceSpec) -> str:
    """Return the path that forbids a rollback to the older spec."""
    return find_switched_path(cluster.store, cluster.store.service(older.annotations.name), older)


@pytest.mark.parametrize("state", [api.TASK_STATE_STARTING, api.TASK_STATE_RUNNING])
def test_update_is_rolled_back_unless_its_task_has_run(cluster: DataCluster, state: int) -> None:
    run(cluster, db("old:/d"))
    spec = db("new:/d")
    spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    cluster.update_service("g_db", spec)
    cluster.prepare()
    old, new = cluster.tasks("g_db")
    cluster.report(old, api.TASK_STATE_SHUTDOWN)
    cluster.report(new, state)
    cluster.report(new, api.TASK_STATE_FAILED)
    (mount,) = cluster.store.current_spec("g_db").task.container.mounts
    assert mount.source == ("new" if state == api.TASK_STATE_RUNNING else "old")


def test_earlier_switch_doesnt_forbid_a_later_rollback(cluster: DataCluster) -> None:
    run(cluster, db("old:/d"), db("/d"))
    assert [find_path(cluster, older) for older in (db("old:/d"), db())] == ["/d", ""]


def test_mount_that_was_only_dropped_can_come_back(cluster: DataCluster) -> None:
    run(cluster, db("data:/d", "logs:/logs"), db("data:/d"))
    assert not find_path(cluster, db("data:/d", "logs:/logs"))


def test_each_service_leaves_a_shared_volume_by_itself(cluster: DataCluster) -> None:
    run(cluster, db("old:/d", name="g_web"), db("new:/d", name="g_web", replicas=0))
    run(cluster, db("old:/d"), db("new:/d"))
    assert [find_path(cluster, db("old:/d", name=name)) for name in ("g_db", "g_web")] == ["/d", ""]


def test_global_task_leaves_only_the_volume_on_its_node(cluster: DataCluster) -> None:
    run(cluster, db("old:/d", replicas=None))
    cluster.say_goodbye("b")
    cluster.update_service("g_db", db("new:/d", replicas=None))
    cluster.obey()
    found = ((row.node_id, one) for row in cluster.store.rows(api.Dataset) for one in row.volumes)
    assert [(node, one.name) for node, one in found if one.users[0].has_left] == [("a", "old")]


def test_replica_isnt_added_while_a_new_mount_waits(cluster: DataCluster) -> None:
    def shards(source: str, replicas: int) -> api.ServiceSpec:
        spec = db(f"{source}{{{{.Task.Slot}}}}:/d", replicas=replicas)
        spec.annotations.labels[CANARY.label] = "1"
        return spec

    cluster.deploy(shards("old", 2))
    cluster.allow_leaving("old1", "old2")
    cluster.deploy(shards("new", 2))
    with pytest.raises(InvalidRequest, match="would start with the old mount at /d"):
        cluster.deploy(shards("new", 3))
    cluster.deploy(shards("new", 1))


def test_consent_to_leave_a_volume_outlasts_a_restart(cluster: DataCluster) -> None:
    cluster.deploy(db("old:/d"))
    cluster.allow_leaving("old")
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.pass_time(6)
    cluster.deploy(db("new:/d"))
    assert cluster.task().status.data == ["new"]


def test_outgoing_task_doesnt_leave_its_successors_volume(cluster: DataCluster) -> None:
    run(cluster, db("old:/d"))
    old = cluster.task()
    cluster.update_service("g_db", db("new:/d"))
    assert cluster.store.task(old.id).outgoing
    cluster.report(old, api.TASK_STATE_RUNNING, health="healthy")
    assert not find_path(cluster, db("old:/d"))


def test_start_first_doesnt_leave_the_new_volume(cluster: DataCluster) -> None:
    run(cluster, db("old:/d"))
    old, spec = cluster.task(), db("new:/d")
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    cluster.update_service("g_db", spec)
    cluster.report(old, api.TASK_STATE_RUNNING, health="healthy")
    assert not find_path(cluster, db("old:/d"))
    cluster.obey()
    assert find_path(cluster, db("old:/d")) == "/d"
