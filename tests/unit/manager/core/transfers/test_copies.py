"""`volume create --from` as the leader runs it. The tests play the agents' part."""

from contextlib import nullcontext

import pytest

from swarm import api
from swarm.manager.core.controlapi import transfers
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.volumes.records import get_record
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.stacks.stacks import RUN_LABEL, STACK_LABEL
from tests.support.cores.data_cluster import DataCluster, db
from tests.support.cores.placement import (
    ANONYMOUS,
    have,
    labelled,
    lose,
    node_of,
    on,
    remove,
    start,
    with_volume,
)
from tests.support.cores.transfers import (
    answer,
    begin,
    list_problems,
    list_steps,
    row_of,
    skip_hours,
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
    remove(cluster, "shop_db")
    begin(cluster, "move", "shop_data", to_node="b")
    work(cluster)
    assert get_record(cluster.store, "shop_data", "b").stack == stack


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


@pytest.mark.parametrize("source", ["data", "/srv/db"])
@pytest.mark.parametrize("state", ["waiting", "stopped", "moved on"])
def test_copy_stops_only_services_that_would_write_again(cluster, source, state) -> None:
    cluster.unnamed_data["db"] = [source] if source.startswith("/") else []
    start(cluster, "db", with_volume(cluster, source))
    cluster.scale("db", 0)
    cluster.obey()
    if state != "stopped":
        mounted = source if state == "waiting" else "other"
        cluster.update_service("db", with_volume(cluster, mounted, placement=on("nowhere")))
    key = copy(cluster, f"a:{source}")
    announced = row_of(cluster, key).writer_ids
    assert "install" in work(cluster)
    assert announced == row_of(cluster, key).writer_ids == (["db"] if state == "waiting" else [])


@pytest.mark.parametrize("is_scheduled", [True, False])
def test_copy_stops_a_job_only_if_it_has_a_schedule(is_scheduled: bool) -> None:
    cluster, job = DataCluster(), db("data:/d")
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    cluster.deploy(labelled(job, "swarm.schedule", "* * * * *") if is_scheduled else job)
    skip_hours(cluster, 1 / 60)
    task = cluster.task()
    cluster.report(task, api.TASK_STATE_COMPLETE)
    key = copy(cluster)
    cluster.silent.add("a")  # DataCluster would forget the steps' results.
    while found := list_steps(cluster):
        answer(cluster, *found.popitem()[1])
    cluster.silent.clear()
    assert row_of(cluster, key).writer_ids == [task.service_id] * is_scheduled
    skip_hours(cluster, 1 / 60)
    assert (cluster.running(task.service_id), cluster.failures) == ([], [])


def test_copy_leaves_a_writer_that_its_user_has_stopped(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    cluster.scale("db", 0)
    work(cluster)
    assert (row_of(cluster, key).writer_ids, cluster.store.service("db").revision) == ([], 2)


def test_no_waiting_task_gets_the_original_after_the_copy(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    copy(cluster)
    work(cluster, until="install")
    (waiting,) = cluster.live("db")
    changes = []
    cluster.followers.append(changes.extend)
    work(cluster)
    assert {one.row.node_id for one in changes if one.row.id == waiting.id} == {""}


def test_copy_that_is_cancelled_early_leaves_its_name_free(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.request(transfers.cancel(cluster.store, copy(cluster), "user"))
    assert get_record(cluster.store, "new", "a") is None


def test_copy_fails_if_a_task_stays_on_the_folder(cluster) -> None:
    start(cluster, "db", with_volume(cluster, "/srv/db"))  # Its node doesn't report the folder.
    key = copy(cluster, "a:/srv/db")
    work(cluster)
    assert "the copy could be incomplete" in row_of(cluster, key).error


def test_global_service_around_a_folder_doesnt_stop_its_copy(cluster) -> None:
    cluster.create_service("monitor", with_volume(cluster, "/srv", replicas=None))
    copy(cluster, "a:/srv/db")
    assert "install" in work(cluster)


def test_volume_of_a_running_container_isnt_copied(cluster) -> None:
    start(cluster, "db", labelled(with_volume(cluster), RUN_LABEL, ""))
    with pytest.raises(InvalidRequest, match="swarmctl stop db"):
        copy(cluster)


def test_volume_that_is_being_deleted_isnt_copied(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    start(cluster, "db", cluster.spec())
    remove(cluster, "db")
    skip_hours(cluster, 7 * 24)
    with pytest.raises(InvalidRequest, match="has expired"):
        copy(cluster, ANONYMOUS)


def test_volume_with_driver_options_takes_no_copy(cluster) -> None:
    volume = api.Volume(id="v", name="new", options={"type": "nfs"})
    cluster.propose(lambda draft: draft.create(volume))
    with pytest.raises(InvalidRequest, match="has driver options"):
        copy(cluster, "a:/srv/db")


@pytest.mark.parametrize(
    ("node", "writer", "fields", "is_free"),
    [
        ("b", ("db", 2), {"lineage": "x"}, True),
        ("b", ("db", 1), {"lineage": "x"}, False),
        ("b", ("web", 2), {"lineage": "x"}, False),
        ("b", ("db", 2), {}, False),
        ("b", ("web", 1), {"abandoned": True}, True),
        ("a", ("web", 1), {"abandoned": True}, False),
    ],
)
def test_copy_shares_its_name_only_with_other_replicas(cluster, node, writer, fields, is_free):
    start(cluster, "db", with_volume(cluster))
    other = api.VolumeRecord(id=f"new@{node}", name="new", node_id=node, created=True, **fields)
    other.writers.add(service_name=writer[0], slot=writer[1])
    cluster.propose(lambda draft: draft.create(other))
    with nullcontext() if is_free else pytest.raises(InvalidRequest, match="volume rm new"):
        copy(cluster)


def test_cancelled_copy_ends_though_its_node_is_removed(cluster) -> None:
    key = copy(cluster, "a:/srv/db")
    work(cluster, until="install")
    cluster.say_goodbye("a")
    cluster.slow = True
    cluster.request(transfers.cancel(cluster.store, key, "user"))
    cluster.remove_node("a")
    cluster.drop()
    assert (row_of(cluster, key).error, cluster.failures) == ("A user has cancelled it.", [])


def test_copy_doesnt_scale_a_writer_that_has_become_global(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    work(cluster, until="install")
    cluster.update_service("db", with_volume(cluster, replicas=None))
    work(cluster)
    assert (row_of(cluster, key).writer_ids, len(cluster.running("db"))) == ([], 3)


def test_copy_ends_together_with_the_writers_waiting_task(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    key = copy(cluster)
    work(cluster, until="install")
    assert cluster.live("db")
    cluster.slow = True
    answer(cluster, *list_steps(cluster)["install"])
    cluster.apply(*cluster.in_flight)
    assert row_of(cluster, key).ended_at_ns
    assert not cluster.live("db"), "a busy leader could still place the task on the original"


def test_global_writer_counts_only_while_it_has_a_task(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.create_service("agent", with_volume(cluster, replicas=None))
    with pytest.raises(InvalidRequest, match="global service agent"):
        copy(cluster, "a:data")
    cluster.obey()
    cluster.update_service("agent", with_volume(cluster, replicas=None, placement=on("b")))
    cluster.obey()
    assert not row_of(cluster, copy(cluster, "a:data")).error


def test_copy_of_a_projects_path_belongs_to_no_stack(cluster) -> None:
    copy(cluster, "a:/srv/db", "shop_data")
    work(cluster)
    spec = with_volume(cluster, "shop_data")
    spec.task.container.mounts[0].volume_labels.update({STACK_LABEL: "shop", PATH_LABEL: "./data"})
    start(cluster, "shop_db", spec)
    assert not get_record(cluster.store, "shop_data", "a").stack, "`down -v` would delete it"
