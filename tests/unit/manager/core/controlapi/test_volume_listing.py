"""What `volume ls` adds from the managers' records, and what `volume rm` does to them."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import volumes
from swarm.manager.core.controlapi.copy_sources import find_source
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.volumes.records import get_record
from tests.support.cores.data_cluster import DataCluster, cluster_with_rows, db
from tests.support.cores.placement import have, lose
from tests.support.cores.transfers import add_target, begin, work
from tests.support.cores.volume_records import change_record, record, with_rows


@pytest.fixture(scope="module")
def cluster() -> DataCluster:
    """Return a cluster that tests only read."""
    cluster = DataCluster()
    cluster.add_node("down")
    lose(cluster, "down")
    have(cluster, "a", "dockers")
    add_target(cluster, "s3:host/bucket")
    return cluster


def show(view, name: str = "data", **fields) -> api.Volume:
    """Return a volume that node a has listed."""
    return next(
        volumes.with_records(view, {"a": [api.Volume(name=name, node_id="a", **fields)]}, 0)
    )


def check_free(cluster, name: str) -> None:
    volumes.check_free(cluster.store, [api.VolumePlace(name=name, node_id="a")])


@pytest.mark.parametrize(
    ("row", "shown"),
    [
        (record(), [("missing", False)]),
        (record("dockers"), [("", False)]),
        (record(node="b"), [("node doesn't answer", False)]),
        (record(node="down"), [("node is down", True)]),
        (record(node="down", slot=0), [("node is down", False)]),
        (record(node="down", abandoned=True), [("abandoned, node is down", False)]),
        (record(node="gone"), [("node was removed", True)]),
        (record(created=False), []),
        (record(writer=""), []),
        (record("/srv"), []),
    ],
)
def test_unlisted_data_is_shown_with_the_reason(cluster, row, shown) -> None:
    found = volumes.with_records(with_rows(cluster.store, row), {"a": []}, 0)
    assert [(one.status, one.is_lost) for one in found] == shown


@pytest.mark.parametrize(
    ("at_ns", "status"),
    [(0, "service was removed"), (60 * 10**9, "kept until 1970-01-01 00:01 UTC")],
)
def test_volume_without_a_service_shows_its_expiry(cluster, at_ns, status) -> None:
    assert show(with_rows(cluster.store, record(expiry={"at_ns": at_ns}))).status == status


@pytest.mark.parametrize(
    ("target", "error", "shown"),
    [("offsite", "", ("offsite", "last")), ("gone", "full", ("gone", "")), ("gone", "", ("", ""))],
)
def test_backup_is_shown_only_while_its_target_exists(cluster, target, error, shown) -> None:
    status = {"target_id": target, "target_name": target, "error": error, "last": {"id": "last"}}
    row = record(backup=status)
    backup = show(with_rows(cluster.store, row)).backup
    assert (backup.target_name, backup.last.id) == shown
    assert backup.error == error


def test_node_cannot_claim_that_a_volume_has_a_backup(cluster) -> None:
    forged = show(cluster.store, backup={"last": {"id": "x"}}, coverage={"is_recent": True})
    assert forged == api.Volume(name="data", node_id="a")


def test_volume_is_kept_until_it_has_moved_away() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.down()
    begin(cluster, "move")
    assert (show(cluster.store).status, show(cluster.store).alias) == ("move in progress", "")
    assert volumes.NeededVolumes(cluster.store).has("a", "data")
    work(cluster, until="retire")
    assert "moved away" in show(cluster.store).status
    check_free(cluster, "data")


def test_inherited_volume_is_in_use_until_it_is_replaced() -> None:
    cluster = cluster_with_rows()
    cluster.down()
    cluster.deploy(db())
    name, _ = find_source(cluster.store, "g_db:/d")
    assert (show(cluster.store, name).alias, show(cluster.store, name).status) == ("g_db:/d", "")
    with pytest.raises(InvalidRequest, match=cluster.task().id):
        check_free(cluster, name)
    cluster.choose(name, service="g_db")
    for replicas in (1, 0):
        cluster.deploy(db("data:/d", replicas=replicas))
        check_free(cluster, name)
    assert show(cluster.store, name).status == "replaced by another mount"
    change_record(cluster, name, adopted=True)
    assert show(cluster.store, name).status == ""


def test_removed_volume_keeps_its_record_for_a_new_task() -> None:
    cluster, removed = cluster_with_rows("data:/d"), [api.VolumeRemoval(name="data", node_id="a")]
    (change,) = volumes.forget(cluster.store, removed, "ann").changes
    assert change.replace.volume_record.writers
    assert not change.replace.volume_record.created
    cluster.down()
    cluster.request(volumes.forget(cluster.store, removed, "ann"))
    assert get_record(cluster.store, "data", "a") is None
