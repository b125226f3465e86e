"""`volume ls` joins what the nodes report with what the managers know."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.data import volumes
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import ANONYMOUS_LABEL, SERVICE_LABEL
from tests.support.cores.data_cluster import DataCluster, cluster_with_rows, db, shop


def listing(cluster: DataCluster, *reported: api.Volume) -> dict[str, api.Volume]:
    listed = list(
        volumes.with_datasets(
            cluster.store, {"a": api.NodeVolumesResponse(volumes=reported)}, cluster.now_ns
        )
    )
    assert len(listed) == len({one.name for one in listed})
    return {one.name: one for one in listed}


def test_folder_of_a_node_isnt_listed_as_a_volume() -> None:
    assert [*listing(cluster_with_rows("data:/d", "/srv:/s"))] == ["data"]


def test_volume_is_listed_once_with_what_its_node_says() -> None:
    cluster, spec = DataCluster(), db("data:/d", "disk:/x")
    spec.task.container.mounts[0].volume_labels["team"] = "web"
    spec.task.container.mounts[1].volume_options.update(type="none", o="bind", device="/disk")
    cluster.deploy(spec)
    dataset = cluster.dataset("data")
    data, disk = listing(
        cluster,
        api.Volume(name="data", node_id="a", generation_id=dataset.generation.id, created_at_ns=5),
        api.Volume(name="old", node_id="a", generation_id="older"),
        api.Volume(name="disk", node_id="a", size_bytes=7),
    ).values()
    assert (data.created_at_ns, data.labels["team"]) == (5, "web")
    assert not data.HasField("size_bytes")
    assert (disk.created_at_ns, disk.size_bytes) == (dataset.meta.created_at_ns, 7)
    assert (data.service_name, data.node_removed) == ("", False)
    assert [one.status for one in listing(cluster).values()] == ["missing", ""]


def test_volume_that_no_task_has_created_isnt_missing() -> None:
    cluster = DataCluster()
    cluster.silent.add("a")
    cluster.create_service("db", db("data:/d", name="db"))
    assert listing(cluster)["data"].status == ""


def test_abandoned_volume_isnt_listed() -> None:
    cluster = cluster_with_rows()
    cluster.down()
    cluster.transfer("reset", volumes=["g_db.d"])
    assert listing(cluster) == {}


@pytest.mark.parametrize("is_removed", [False, True])
def test_unnamed_volume_names_its_service(is_removed: bool) -> None:
    cluster = cluster_with_rows()
    service_id = cluster.task().service_id
    if is_removed:
        cluster.down()
    (volume,) = listing(cluster).values()
    assert (volume.service_name, volume.labels[ANONYMOUS_LABEL]) == ("g_db", "")
    assert volume.labels[SERVICE_LABEL] == ("" if is_removed else service_id)


def test_status_names_the_node_before_the_transfer() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.lose("a")
    cluster.held.add("download")
    cluster.transfer("restore", replace_silent=True)
    (first, _) = volumes.with_datasets(cluster.store, {}, cluster.now_ns)
    assert (first.status, first.is_lost) == ("node is down, restore in progress", True)


@pytest.mark.parametrize("is_forked", [False, True])
def test_status_shows_a_doubt_about_the_generation(is_forked: bool) -> None:
    cluster = shop()
    dataset = copy_with(cluster.dataset())
    dataset.generation.is_retired = True
    dataset.forks.extend([api.GenerationPlace(id="x", node_id="b")] * is_forked)
    cluster.propose(lambda draft: draft.replace(dataset))
    assert listing(cluster)["g_data"].status == ("has forked" if is_forked else "may be outdated")
