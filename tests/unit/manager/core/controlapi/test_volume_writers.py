"""Requests that would give a volume several writers."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import canaries
from swarm.manager.core.controlapi.service import find_warnings
from swarm.manager.core.errors import InvalidRequest
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.settings import (
    AUTOSCALE_CPU,
    AUTOSCALE_MAX,
    CANARY,
    MULTI_WRITER,
    SHARED_VOLUMES,
)
from swarm.model.stacks.stacks import RUN_LABEL
from tests.support.cores.data_cluster import DataCluster, as_job, cluster_with_rows, db
from tests.support.cores.placement import labelled


def warn(cluster, spec: api.ServiceSpec) -> str:
    return " ".join(find_warnings(cluster.store, spec))


def test_rollback_cannot_bring_back_a_second_writer() -> None:
    cluster = DataCluster()
    cluster.remove_node("b")
    cluster.deploy(db("data:/d", replicas=2))
    cluster.deploy(db("data:/d"))
    with pytest.raises(InvalidRequest, match=r"can't have 2 replicas.*Instead of a rollback"):
        cluster.roll_back(cluster.task().service_id)
    with pytest.raises(InvalidRequest, match=r"can't have 2 replicas.*Instead of a rollback"):
        cluster.roll_back_to(1)
    cluster.deploy(labelled(db("data:/d", replicas=2), MULTI_WRITER.label))
    cluster.deploy(db("data:/d"))
    cluster.roll_back(cluster.task().service_id)


def with_new_image(replicas: int) -> api.ServiceSpec:
    spec = db("data:/d", replicas=replicas)
    spec.task.container.image = "db:2"
    return spec


def image_and_replicas(cluster: DataCluster) -> tuple[str, int]:
    spec = cluster.store.current_spec(cluster.store.service_by_name("g_db").id)
    return spec.task.container.image, most_replicas(spec)


@pytest.mark.parametrize(
    ("labels", "replicas"),
    [
        ({}, 1),
        ({AUTOSCALE_CPU.label: "0.5", AUTOSCALE_MAX.label: "2"}, 1),
        ({MULTI_WRITER.label: "true"}, 2),
    ],
)
def test_automatic_rollback_keeps_a_single_writer(labels, replicas) -> None:
    cluster, old, new = DataCluster(), db("data:/d", replicas=2), with_new_image(1)
    old.annotations.labels.update(labels)
    new.update.failure_action, new.update.monitor_ns = api.UPDATE_FAILURE_ACTION_ROLLBACK, 10**11
    cluster.deploy(old)
    cluster.deploy(new)
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    assert image_and_replicas(cluster) == ("db", replicas)
    update = cluster.store.service_by_name("g_db").update
    for text in (update.message, update.reason):
        assert ("keeps one replica" in text) == (replicas == 1)


@pytest.mark.parametrize("target", [{"service": "g_db"}, {"stack": "g"}])
def test_aborted_canary_keeps_a_single_writer(target) -> None:
    cluster = cluster_with_rows("data:/d", replicas=2)
    for replicas in (2, 1):
        cluster.deploy(labelled(with_new_image(replicas), CANARY.label, "1"))
    request = api.EndCanariesRequest(**target)
    cluster.submit(canaries.end(cluster.store, request, cluster.ids, cluster.now_ns, "ann")[0])
    assert image_and_replicas(cluster) == ("db", 1)


def test_service_that_starts_with_several_writers_scales() -> None:
    cluster = DataCluster()
    for replicas in (0, 2, 3, 0, 2):
        cluster.deploy(db("data:/d", replicas=replicas))
    assert cluster.spread(cluster.task().service_id) == {"a": 1, "b": 1}


def on_own_nodes(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.placement.max_replicas_per_node = 1
    return spec


@pytest.mark.parametrize(
    "spec",
    [
        on_own_nodes(db("data:/d", replicas=2)),
        db("data:/d", replicas=None),
        db("data-{{.Task.Slot}}:/d", replicas=2),
    ],
)
def test_replicas_with_their_own_volumes_get_no_warning(spec) -> None:
    cluster = DataCluster()
    assert "volume" not in warn(cluster, spec)
    cluster.deploy(spec)
    assert "volume" not in warn(cluster, spec)


def test_one_writer_scales_once_it_has_a_node_to_itself() -> None:
    cluster, spec = cluster_with_rows("data:/d"), on_own_nodes(db("data:/d", replicas=5))
    with pytest.raises(InvalidRequest, match="in an earlier update"):
        cluster.deploy(spec)
    cluster.deploy(on_own_nodes(db("data:/d")))
    assert "isn't copied" in warn(cluster, spec)
    cluster.deploy(spec)
    assert cluster.spread(cluster.task().service_id) == {"a": 1, "b": 1, "": 3}


def test_limit_of_an_unfinished_update_allows_no_scaling() -> None:
    cluster, spec = cluster_with_rows("data:/d"), on_own_nodes(with_new_image(1))
    spec.update.monitor_ns = 10**11
    cluster.deploy(spec)
    spec.replicated.replicas = 5
    with pytest.raises(InvalidRequest, match="can't have 5 replicas"):
        cluster.deploy(spec)


def test_lifted_limit_cannot_add_a_second_writer() -> None:
    cluster = DataCluster()
    cluster.remove_node("b")
    cluster.deploy(on_own_nodes(db("data:/d", replicas=2)))
    with pytest.raises(InvalidRequest, match="--replicas-max-per-node 1"):
        cluster.deploy(db("data:/d", replicas=2))


def test_folder_on_shared_storage_may_get_more_writers() -> None:
    cluster_with_rows("/srv:/d").deploy(
        labelled(db("/srv:/d", replicas=2), SHARED_VOLUMES.label, "/srv")
    )


def test_parallel_job_is_warned_of_its_writers() -> None:
    assert "2 replicas write" in warn(DataCluster(), as_job(db("data:/d"), 2))


@pytest.mark.parametrize(("before", "is_warned"), [("/d", True), ("former:/d", False)])
def test_start_first_is_warned_of_an_anonymous_volume(before, is_warned) -> None:
    spec = db()
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    assert ("start-first" in warn(cluster_with_rows(before), spec)) == is_warned


def test_twin_is_named_only_if_both_write_the_same_files() -> None:
    mounts = "data:/d:one", "log:/x"
    cluster = cluster_with_rows(*mounts)
    for mount in ("data:/d", "data:/d:one/part"):
        assert "same program on volume data" in warn(cluster, db(mount, name="twin"))
    twin = db("data:/r:one", "data:/d:two", "log:/x", name="twin")
    twin.task.container.mounts[0].read_only = True
    assert "volume log" in warn(cluster, twin)
    assert "volume data" not in warn(cluster, twin)
    cluster.deploy(db(*mounts, replicas=0))
    assert "same program" not in warn(cluster, twin)


@pytest.mark.parametrize(
    "spec",
    [
        as_job(db("data:/d", name="g_new")),
        labelled(db("data:/d", name="g_new"), RUN_LABEL),
        db("data:/d", name="g_new", replicas=0),
        db("/etc/db.conf:/c", name="g_new"),
        db("{{.Service.Name}}:/x", name="g_new"),
    ],
)
def test_only_a_second_server_on_the_data_needs_prune(spec) -> None:
    cluster_with_rows("data:/d", "/etc/db.conf:/c", "{{.Service.Name}}:/x").deploy(spec)


def test_service_that_never_ran_is_renamed_without_prune() -> None:
    cluster, waiting = DataCluster(), db("data:/d")
    waiting.task.placement.constraints.append("node.hostname==z")
    cluster.deploy(waiting)
    cluster.deploy(db("data:/d", name="g_pg"))


def test_built_service_is_a_rename_only_on_the_same_volume() -> None:
    def built(name: str, *mounts: str) -> api.ServiceSpec:
        spec = db(*mounts, name=f"g_{name}")
        spec.task.container.image = f"g-{name}"
        return spec

    cluster = DataCluster()
    cluster.deploy(built("db", "data:/x"))
    with pytest.raises(InvalidRequest, match="beside g_db"):
        cluster.deploy(built("pg", "data:/x"))
    cluster.deploy(built("web"))


@pytest.mark.parametrize("old", [as_job(db(name="g_init")), labelled(db(name="g_run"), RUN_LABEL)])
def test_server_is_no_renamed_job_or_container(old) -> None:
    cluster = DataCluster()
    cluster.deploy(old)
    cluster.deploy(db(), prune=True)
