"""`volume create --from` as the leader runs it. The tests play the agents' part."""

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.validate import transfers
from swarm.manager.core.volumes.records import get_record
from swarm.model.stacks import STACK_LABEL
from tests.support.data_cluster import DataCluster, db
from tests.unit.manager.core.orchestrator.test_data_placement import (
    ANONYMOUS,
    have,
    lose,
    node_of,
    on,
    start,
    with_volume,
)
from tests.unit.manager.core.orchestrator.test_transfers import (
    answer,
    begin,
    list_problems,
    list_steps,
    row_of,
    work,
)


def copy(cluster, source: str = "data", name: str = "new") -> str:
    return begin(cluster, "copy", source, as_name=name)


@pytest.mark.parametrize("source", ["data", "/srv/db", ""])
def test_copy_leaves_writer_stopped_and_shares_lineage(cluster, source: str) -> None:
    name = source or ANONYMOUS
    cluster.unnamed_data["db"] = [] if source == "data" else [name]
    assert start(cluster, "db", with_volume(cluster, source)) == "a"
    key = copy(cluster, f"a:{name}")
    assert cluster.running("db")
    assert work(cluster, until="install") == ["copy", "copy"]
    assert list_steps(cluster)["install"][1].volumes == ["new"]
    cluster.fail_over()
    work(cluster)

    (service_id,) = row_of(cluster, key).writer_ids
    assert cluster.store.current_spec(service_id).replicated.replicas == 0
    assert not cluster.running("db")
    old, new = (get_record(cluster.store, one, "a") for one in (name, "new"))
    assert (new.lineage, new.written_at_ns) == (old.lineage, old.written_at_ns) != ("", 0)
    assert (new.adopted, new.created, new.service_id) == (True, True, "")
    assert [writer.service_name for writer in new.writers] == ["db"]

    cluster.pass_time(5)
    copy(cluster, "new", "newer")
    work(cluster)
    newer = get_record(cluster.store, "newer", "a")
    assert (newer.lineage, newer.written_at_ns) == (old.id, old.written_at_ns)


def test_reader_runs_again_after_a_copy(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    reader = with_volume(cluster)
    reader.task.container.mounts[0].read_only = True
    start(cluster, "reader", reader)
    copy(cluster)
    work(cluster)
    assert node_of(cluster, "reader") == "a"


@pytest.mark.parametrize("good_steps", [0, 1, 2])
def test_writer_runs_again_after_a_failed_copy(cluster, good_steps: int) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    for error in [""] * good_steps + ["disk full"]:
        answer(cluster, *next(iter(list_steps(cluster).values())), error)
    assert "disk full" in row_of(cluster, key).error
    assert node_of(cluster, "db") == "a"
    assert get_record(cluster.store, "new", "a") is None
    assert not any("copy" in text for text in list_problems(cluster))


def test_copy_that_may_be_installed_is_abandoned_on_cancel(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    work(cluster, until="install")
    with pytest.raises(InvalidRequest, match="about to end"):
        transfers.cancel(cluster.store, key, "user")
    lose(cluster, "a")
    cluster.request(transfers.cancel(cluster.store, key, "user"))
    assert get_record(cluster.store, "new", "a").abandoned


@pytest.mark.parametrize(("source", "error"), [("data", "late writes"), ("new", "volume rm new")])
def test_copy_fails_if_another_service_arrives(cluster, source: str, error: str) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    start(cluster, "late", with_volume(cluster, source))
    assert error in row_of(cluster, key).error


@pytest.mark.parametrize("stack", ["shop", ""])
def test_copy_belongs_to_the_stack_that_declares_it(cluster, stack: str) -> None:
    copy(cluster, "a:/srv/db", "shop_data")
    work(cluster)
    spec = with_volume(cluster, "shop_data")
    spec.task.container.mounts[0].volume_labels[STACK_LABEL] = stack
    start(cluster, "shop_db", spec)
    assert get_record(cluster.store, "shop_data", "a").stack == stack


def test_source_that_fits_a_service_and_a_node_is_refused(cluster) -> None:
    row = api.VolumeRecord(id=f"{ANONYMOUS}@a", name=ANONYMOUS, node_id="a", created=True)
    row.service_id, row.service_name, row.slot, row.target = "removed", "b", 1, "/data"
    cluster.propose(lambda draft: draft.create(row))
    with pytest.raises(InvalidRequest, match="Both a service and a node"):
        copy(cluster, "b:/data")
    copy(cluster, ANONYMOUS[:12])
    work(cluster)
    assert not get_record(cluster.store, "new", "a").HasField("expiry")


def test_unrecorded_volume_is_copied_on_its_node(cluster) -> None:
    have(cluster, "c")
    copy(cluster)
    work(cluster)
    assert start(cluster, "db", with_volume(cluster, "new")) == "c"


@pytest.mark.parametrize(
    ("source", "name", "error"),
    [
        ("data", "data", "name of its own"),
        ("data", "../x", "A volume's name"),
        ("data", "theirs", "volume rm theirs"),
        ("data", "logs", "volume rm logs"),
        ("logs", "new", "Choose one with --from NODE:logs"),
        ("a:logs", "new", "global service agent"),
        ("none", "new", "uses no volume none"),
        ("/srv", "new", "NODE:/srv"),
        ("a://srv/..", "new", "whole machine"),
        ("a:../srv", "new", "A volume's name"),
        ("a:/srv\n", "new", "printable"),
        ("z:/srv", "new", "no node z"),
        ("a:/srv", "new", "files writes to the folder /srv/files"),
        ("a:/srv/files/part", "new", "files writes to the folder /srv/files"),
    ],
)
def test_unsafe_copy_is_refused(cluster, source: str, name: str, error: str) -> None:
    cluster.create_service("agent", with_volume(cluster, "logs", replicas=None))
    start(cluster, "db", with_volume(cluster))
    start(cluster, "files", with_volume(cluster, "/srv/files", placement=on("a")))
    have(cluster, "b", "theirs")
    with pytest.raises(InvalidRequest, match=error):
        copy(cluster, source, name)


@pytest.mark.parametrize("replicas", [2, None])
def test_each_replica_gets_a_copy_of_the_same_name(replicas) -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d", replicas=replicas))
    cluster.down()
    for node in "ab":
        copy(cluster, f"{node}:data")
        work(cluster)
    assert cluster.deploy(db("new:/d", replicas=replicas)) == ""
    assert cluster.spread(cluster.task().service_id) == {"a": 1, "b": 1}
