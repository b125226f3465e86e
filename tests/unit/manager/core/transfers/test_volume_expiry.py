"""An anonymous volume without a service is deleted only if nothing wants it any more."""

import pytest

from swarm import api
from swarm.manager.core.transfers.expiry import discard_steps
from swarm.manager.core.volumes.records import get_record
from swarm.model.messages import copy_with
from tests.support.cores.placement import (
    ANONYMOUS,
    CHOOSE,
    choose,
    have,
    on,
    remove,
    start,
    with_volume,
)
from tests.support.cores.transfers import answer, begin, skip_hours
from tests.support.cores.volume_records import add_rows, record

WEEK_HOURS = 7 * 24


@pytest.fixture
def cluster(cluster):
    """Return a cluster in which a removed service has left a volume with files on node a."""
    cluster.unnamed_data["db"] = [ANONYMOUS]
    start(cluster, "db", cluster.spec())
    have(cluster, "a", ANONYMOUS)
    remove(cluster, "db")
    answer(cluster, "a", *list_discards(cluster), error="The volume has files.")
    return cluster


def list_discards(cluster) -> list[api.VolumeStep]:
    return list(discard_steps(cluster.store, "a"))


def test_failed_deletion_is_repeated_after_an_hour(cluster) -> None:
    cluster.fail_over()
    for hours, error in ((WEEK_HOURS, "The volume is in use."), (1, "")):
        skip_hours(cluster, hours - 1 / 3600)
        assert not list_discards(cluster)
        cluster.pass_time(1)
        answer(cluster, "a", *list_discards(cluster), error=error)
    assert get_record(cluster.store, ANONYMOUS, "a") is None


@pytest.mark.parametrize("wanted_by", ["user", "spec", "namesake", "copy"])
def test_volume_that_is_wanted_doesnt_expire(cluster, wanted_by: str) -> None:
    match wanted_by:
        case "user":
            choose(cluster, CHOOSE, "a", volume=ANONYMOUS)
        case "spec":
            cluster.create_service("stopped", with_volume(cluster, ANONYMOUS, replicas=0))
        case "namesake":
            spec = cluster.spec(0)
            spec.annotations.name = "db"
            cluster.create_service("new", spec, name="db")
            assert not get_record(cluster.store, ANONYMOUS, "a").HasField("expiry")
        case _:
            begin(cluster, "copy", ANONYMOUS, as_name="saved")
    skip_hours(cluster, WEEK_HOURS + 1)
    assert not list_discards(cluster)


def test_restored_cluster_sends_no_old_order_to_delete(cluster) -> None:
    skip_hours(cluster, WEEK_HOURS)
    assert list_discards(cluster)
    cluster.slow = True
    cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), incarnation=7)))
    assert not list_discards(cluster)


def test_volume_that_a_task_reports_doesnt_expire(cluster) -> None:
    cluster.unnamed_data["other"] = [ANONYMOUS]
    start(cluster, "other", cluster.spec(placement=on("a")))
    skip_hours(cluster, WEEK_HOURS)
    assert not list_discards(cluster)


def test_node_is_never_told_to_discard_a_wanted_volume(cluster) -> None:
    name, sent = "5e" * 32, []
    cluster.create_service("stopped", with_volume(cluster, name, replicas=0))
    cluster.followers.append(lambda _: sent.extend(list_discards(cluster)))
    add_rows(cluster, record(name, service_id="removed"))
    assert not sent


def test_volume_of_a_renamed_service_expires_too(cluster) -> None:
    cluster.create_service("renamed", cluster.spec(0))
    add_rows(cluster, record("5e" * 32, writer="former", service_id="renamed"))
    remove(cluster, "renamed")
    assert list_discards(cluster)


def test_expiry_starts_behind_many_other_records(cluster) -> None:
    others = (record(f"data-{number}") for number in range(30))
    add_rows(cluster, *others, record("5e" * 32, service_id="removed"))
    assert list_discards(cluster)
