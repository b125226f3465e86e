"""Tests that a service sees its data after a change, or that the change is refused."""

import re

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.recovery import _next_incarnation
from swarm.model.messages import copy_with
from swarm.model.settings import CANARY, MULTI_WRITER
from tests.support.data_cluster import DataCluster, db
from tests.support.small_cluster import SECOND


def running(*mounts: str, replicas: int | None = 1) -> DataCluster:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    cluster.deploy(db(*mounts, replicas=replicas))
    for rows in cluster.disks.values():
        rows.append("row")
    return cluster


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "data:/d/"),
        ("", "/srv:/d"),
        ("", "data:/d/part"),
        ("/x/y", "data:/x"),
        ("/x", ""),
        ("data:/d", ""),
        ("data:/d", "/d"),
        ("data:/d", "other:/d"),
        ("data:/d", "data:/d:part"),
        ("data:/d", "data:/d other:/d/part"),
        ("data:/wrong", "data:/d"),
        ("data:/d log:/x", "log:/d data:/x"),
        ("data-{{.Task.Slot}}:/d", "data:/d"),
        ("/srv:/d", "data:/d"),
    ],
)
def test_hiding_data_is_refused_until_it_is_given_up(before, after) -> None:
    cluster = running(*before.split())
    with pytest.raises(InvalidRequest, match="none of its data") as refusal:
        cluster.deploy(db(*after.split()))
    for name in re.findall(
        r"(?:abandon --service g_db|holds for) (\S+)[`.]", refusal.value.message
    ):
        task = cluster.task()
        cluster.choose(name, service="g_db")
        assert cluster.task() == task
    cluster.deploy(db(*after.split()))
    cluster.skip_days(30)
    assert cluster.task().revision == 2
    assert ["row"] in cluster.disks.values() or before.startswith("/srv")


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "/d"),
        ("", "data:/other"),
        ("", "/etc/db.conf:/d/db.conf"),
        ("data:/d", "data:/d/ log:/x"),
        ("data:/d", "data:/x data:/d"),
        ("data:/d log:/d/log", "data:/d log:/d/log /x"),
        ("data:/x /x/y", "data:/x /x/y /z"),
        ("data:/d", "data:/d /d/tmp"),
        ("data-1:/d", "data-{{.Task.Slot}}:/d"),
    ],
)
def test_change_that_keeps_the_data_in_place_passes(before, after, is_removed) -> None:
    cluster = running(*before.split())
    if is_removed:
        cluster.down()
    assert "no longer" not in cluster.deploy(db(*after.split()))
    assert cluster.rows() == ["row"]


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize(("before", "name"), [("", "g_db:/d"), ("old:/d", "old")])
def test_removing_the_stack_first_is_no_way_around(before, name, replicas) -> None:
    cluster = running(*before.split(), replicas=replicas)
    cluster.down()
    with pytest.raises(InvalidRequest, match=f"`swarmctl volume create --from {name} data`"):
        cluster.deploy(db("data:/d", replicas=replicas))
    cluster.choose(name, service="g_db")
    cluster.deploy(db("data:/d", replicas=replicas))
    assert cluster.rows() == []


@pytest.mark.parametrize("replicas", [1, None])
def test_plan_refuses_to_hide_a_volume_of_0_2_0(replicas) -> None:
    cluster, named = DataCluster(), db("data:/d", replicas=replicas)
    cluster.reports_targets = False
    cluster.deploy(db(replicas=replicas))
    change = api.PlannedChange(deploy_stack={"name": "g", "services": [named]})
    with pytest.raises(InvalidRequest, match=r"--from [0-9a-f]{12} data"):
        plan(cluster.store, [change], cluster.ids, cluster.now_ns)


def test_mount_cannot_be_dropped_between_down_and_up() -> None:
    cluster = running("data:/x")
    cluster.down()
    with pytest.raises(InvalidRequest, match="Keep that mount"):
        cluster.deploy(db())
    cluster.choose("data", service="g_db")
    for _ in range(2):
        cluster.deploy(db())
        cluster.down()


def test_consent_covers_only_the_next_change() -> None:
    cluster = running("data:/d")
    cluster.choose("data", service="g_db")
    cluster.deploy(db("data:/d", "log:/x"))
    with pytest.raises(InvalidRequest):
        cluster.deploy(db("other:/d", "log:/x"))


def test_consent_does_not_return_with_the_old_spec() -> None:
    cluster = running("data:/d")
    cluster.choose("data", service="g_db")
    cluster.deploy(db("other:/d"))
    cluster.deploy(db("data:/d"))
    with pytest.raises(InvalidRequest):
        cluster.deploy(db("third:/d"))


def test_recreated_service_is_warned_once_of_other_data() -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d"), db("other:/d", name="g_b"))
    cluster.down()
    assert "no longer has the volume data" in cluster.deploy(db("other:/d"))
    cluster.down()
    assert cluster.deploy(db("other:/d")) == ""


def test_no_replica_is_added_while_a_new_mount_waits() -> None:
    cluster = running(replicas=2)
    two, three = (db("data{{.Task.Slot}}:/d", replicas=count) for count in (2, 3))
    for spec, name in ((two, "g_db:/d"), (three, "g_db.2:/d")):
        spec.annotations.labels[CANARY.label] = "1"
        cluster.choose(name, service="g_db")
    with pytest.raises(InvalidRequest, match="old mount at /d"):
        cluster.deploy(three)
    cluster.deploy(two)
    with pytest.raises(InvalidRequest, match="old mount at /d"):
        cluster.deploy(three)


def test_stopped_service_starts_only_on_its_new_mount() -> None:
    cluster, spec = running(), db("data:/d", replicas=2)
    spec.annotations.labels[CANARY.label] = "1"
    cluster.deploy(db(replicas=0))
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(spec)
    assert [task.revision for task in cluster.running(cluster.task().service_id)] == [3, 3]


def test_failed_canary_stays_with_its_new_volume() -> None:
    cluster, spec = running("data:/d", replicas=2), db(replicas=2)
    spec.annotations.labels[CANARY.label] = "1"
    cluster.choose("data", service="g_db")
    cluster.deploy(spec)
    cluster.rows().append("new")
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    cluster.pass_time(12)
    assert cluster.rows() == ["new"]
    assert "its new volume at /d" in cluster.store.service_by_name("g_db").update.message


@pytest.mark.parametrize("event", ["written", "recovered"])
def test_copy_that_may_differ_gets_a_warning(event) -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d"), db("copy:/d", name="g_trial"))
    copied = api.VolumeRecord(lineage="db", written_at_ns=cluster.now_ns - 1)
    cluster.change_records(lambda record: record.MergeFrom(copied))
    if event == "written":
        cluster.deploy(db("data:/d"), db("copy:/d", "/x", name="g_trial"))
    else:
        row = _next_incarnation(cluster.store.cluster(), cluster.now_ns + SECOND)
        cluster.propose(lambda draft: draft.replace(row))
    assert "no longer has the volume data" in cluster.deploy(db("copy:/d"), prune=True)


def test_rollback_returns_to_other_data_but_not_to_older_data() -> None:
    cluster = running()
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(db("data:/d"))
    assert "no longer has the volume data at /d" in cluster.roll_back_to(1)
    assert cluster.rows() == ["row"]
    copied = api.VolumeRecord(lineage="db", written_at_ns=cluster.now_ns - 1)
    cluster.change_records(lambda record: record.MergeFrom(copied))
    assert cluster.roll_back_to(2) == ""
    with pytest.raises(InvalidRequest, match="g_db:/d lacks later writes"):
        cluster.roll_back_to(1)
    cluster.down()
    with pytest.raises(InvalidRequest, match="g_db:/d lacks later writes"):
        cluster.deploy(db())


@pytest.mark.parametrize("mount", ["data:/d", "/srv:/d"])
def test_renamed_service_needs_prune(mount) -> None:
    cluster, renamed = running(mount), db(mount, name="g_pg")
    renamed.task.container.image = "db:2"
    with pytest.raises(InvalidRequest, match=r"beside g_db.*--prune"):
        cluster.deploy(renamed)
    cluster.deploy(renamed, prune=True)


@pytest.mark.parametrize("prune", [False, True])
@pytest.mark.parametrize("mount", ["", "/d", "empty:/d"])
def test_rename_must_not_lose_an_anonymous_volume(mount, prune) -> None:
    cluster, renamed = running(), db(*mount.split(), name="g_pg")
    cluster.down()
    cluster.deploy(db())
    with pytest.raises(InvalidRequest, match=r"renamed to g_pg.*--from g_db:/d"):
        cluster.deploy(renamed, prune=prune)
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(renamed, prune=prune)


def test_rename_passes_with_a_copy_or_another_program() -> None:
    cluster, other = running(), db(name="g_cache")
    other.task.container.image = "redis"
    cluster.deploy(other)
    cluster.change_node("a", lambda node: node.description.volumes.add(name="copy"))
    cluster.deploy(db(name="g_a"), db("copy:/d", name="g_b"), prune=True)


def test_services_may_share_a_volume_on_purpose() -> None:
    cluster, labelled = running("data:/d"), db("data:/d", name="g_c")
    cluster.deploy(db("data:/d"), db("data:/d", name="g_a"))
    cluster.deploy(db("data:/d", name="g_b"), unselected_services=["db", "a"])
    labelled.annotations.labels[MULTI_WRITER.label] = "true"
    cluster.deploy(db("data:/d"), labelled)


def test_rollback_names_the_older_secret() -> None:
    cluster, spec = DataCluster(), db()
    spec.task.container.secrets.add(secret_name="g_pw", file={"name": "pw"})
    for password in (b"leaked", b"fresh"):
        secret = api.SecretSpec(annotations={"name": "g_pw"}, data=password)
        assert cluster.deploy(spec, secrets=[secret]) == ""
    assert "older secret g_pw in place of g_pw_v2" in cluster.roll_back_to(1)


def test_global_service_needs_the_data_on_each_node() -> None:
    cluster = running(replicas=None)
    cluster.change_node("a", lambda node: node.description.volumes.add(name="data"))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d", replicas=None))


def test_global_service_keeps_a_volume_that_it_has_found() -> None:
    cluster, found = DataCluster(), db("data:/d", replicas=None)
    for node_id in "ab":
        cluster.change_node(node_id, lambda node: node.description.volumes.add(name="data"))
    cluster.deploy(found)
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("other:/d", replicas=None))
    cluster.deploy(found, db("data:/d", name="g_one"))
    assert not cluster.running(cluster.store.service_by_name("g_one").id)
    cluster.choose("data", nodes=["b"], action=api.VOLUME_ACTION_CHOOSE)
    assert cluster.task("g_one").node_id == "b"


def test_alias_gives_up_global_volumes_of_different_names() -> None:
    cluster = running(replicas=None)
    row = next(iter(cluster.store.rows(api.VolumeRecord)))
    cluster.propose(lambda draft: draft.create(copy_with(row, id="x@c", name="x", node_id="c")))
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(db("data:/d", replicas=None))


@pytest.mark.parametrize("before", ["old:/d", "/srv:/d"])
def test_path_is_learned_from_a_running_task(before) -> None:
    cluster = running(before)
    cluster.change_records(lambda record: record.writers[0].ClearField("target"))
    cluster.fail_over()
    cluster.pass_time(1)
    cluster.down()
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d"))
