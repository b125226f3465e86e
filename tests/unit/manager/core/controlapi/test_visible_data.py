"""Tests that a service sees its data after a change, or that the change is refused."""

import re

import pytest

from swarm import api
from swarm.manager.core.cluster.recovery import _next_incarnation
from swarm.manager.core.controlapi import service
from swarm.manager.core.controlapi.visible_data import judge_rename
from swarm.manager.core.controlapi.volume_choices import full_name
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.plan import plan
from swarm.model.messages import copy_with
from swarm.model.services.settings import CANARY, MULTI_WRITER, SHARED_VOLUMES
from tests.support.cores.data_cluster import DataCluster, cluster_with_rows, db
from tests.support.cores.placement import have, labelled
from tests.support.cores.small_cluster import SECOND
from tests.support.cores.volume_records import add_rows, change_record, record


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "data:/d/"),
        ("", "/srv:/d"),
        ("", "data:/d/part"),
        ("/x/y", "data:/x"),
        ("/x", ""),
        ("/x /x/y", "/x"),
        ("data:/d", ""),
        ("data:/d", "/d"),
        ("data:/d", "other:/d"),
        ("data:/d", "{{.Task.ID}}:/d"),
        ("data:/d", "data:/d:part"),
        ("data:/d", "data:/d other:/d/part"),
        ("data:/wrong", "data:/d"),
        ("data:/d log:/x", "log:/d data:/x"),
        ("data-{{.Task.Slot}}:/d", "data:/d"),
        ("/srv:/d", "data:/d"),
    ],
)
def test_hiding_data_is_refused_until_it_is_given_up(before, after) -> None:
    cluster = cluster_with_rows(*before.split())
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
        ("data:/x:one data:/d:two", "data:/x:one data:/d:two log:/y"),
        ("data:/d:one", "data:/d:one/"),
        ("data-1:/d", "data-{{.Task.Slot}}:/d"),
    ],
)
def test_change_that_keeps_the_data_in_place_passes(before, after, is_removed) -> None:
    cluster = cluster_with_rows(*before.split())
    if is_removed:
        cluster.down()
    assert "no longer" not in cluster.deploy(db(*after.split()))
    assert cluster.rows() == ["row"]


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize(("before", "name"), [("", "g_db:/d"), ("old:/d", "old")])
def test_removing_the_stack_first_is_no_way_around(before, name, replicas) -> None:
    cluster = cluster_with_rows(*before.split(), replicas=replicas)
    cluster.down()
    with pytest.raises(InvalidRequest, match=f"`swarmctl volume create --from {name} data`"):
        cluster.deploy(db("data:/d", replicas=replicas))
    cluster.choose(name, service="g_db")
    cluster.deploy(db("data:/d", replicas=replicas))
    assert cluster.rows() == []


@pytest.mark.parametrize("replicas", [1, None])
def test_plan_refuses_to_hide_a_volume_without_a_path(replicas) -> None:
    cluster, named = DataCluster(), db("data:/d", replicas=replicas)
    cluster.reports_targets = False
    cluster.deploy(db(replicas=replicas))
    change = api.PlannedChange(deploy_stack={"name": "g", "services": [named]})
    with pytest.raises(InvalidRequest, match=r"--from [0-9a-f]{12} data"):
        plan(cluster.store, [change], cluster.ids, cluster.now_ns)
    cluster.deploy(db("log:/x", replicas=replicas))


def test_mount_cannot_be_dropped_between_down_and_up() -> None:
    cluster = cluster_with_rows("data:/x")
    cluster.down()
    with pytest.raises(InvalidRequest, match="Keep that mount"):
        cluster.deploy(db())
    cluster.choose("data", service="g_db")
    for _ in range(2):
        cluster.deploy(db())
        cluster.down()


def test_consent_covers_only_the_next_change() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.choose("data", service="g_db")
    cluster.deploy(db("data:/d", "log:/x"))
    with pytest.raises(InvalidRequest):
        cluster.deploy(db("other:/d", "log:/x"))


def test_consent_does_not_return_with_the_old_spec() -> None:
    cluster = cluster_with_rows("data:/d")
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
    cluster = cluster_with_rows(replicas=2)
    two, three = (db("data{{.Task.Slot}}:/d", replicas=count) for count in (2, 3))
    for spec, name in ((two, "g_db:/d"), (three, "g_db.2:/d")):
        spec.annotations.labels[CANARY.label] = "1"
        cluster.choose(name, service="g_db")
    with pytest.raises(InvalidRequest, match="old mount at /d"):
        cluster.deploy(three)
    cluster.deploy(two)
    with pytest.raises(InvalidRequest, match="old mount at /d"):
        cluster.deploy(three)


def test_replica_is_added_with_a_mount_that_does_not_wait() -> None:
    cluster = cluster_with_rows()
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(db("data{{.Task.Slot}}:/d", replicas=2))


def test_stopped_service_starts_only_on_its_new_mount() -> None:
    cluster, spec = cluster_with_rows(), db("data:/d", replicas=2)
    spec.annotations.labels[CANARY.label] = "1"
    cluster.deploy(db(replicas=0))
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(spec)
    assert [task.revision for task in cluster.running(cluster.task().service_id)] == [3, 3]


def test_failed_canary_stays_with_its_new_volume() -> None:
    cluster, spec = cluster_with_rows("data:/d", replicas=2), db(replicas=2)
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
    cluster.change_records(lambda row: row.MergeFrom(copied))
    if event == "written":
        cluster.deploy(db("data:/d"), db("copy:/d", "/x", name="g_trial"))
    else:
        row = _next_incarnation(cluster.store.cluster(), cluster.now_ns + SECOND)
        cluster.propose(lambda draft: draft.replace(row))
    assert "no longer has the volume data" in cluster.deploy(db("copy:/d"), prune=True)


def test_rollback_returns_to_other_data_but_not_to_older_data() -> None:
    cluster = cluster_with_rows()
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(db("data:/d"))
    assert "no longer has the volume data at /d" in cluster.roll_back_to(1)
    assert cluster.rows() == ["row"]
    copied = api.VolumeRecord(lineage="db", written_at_ns=cluster.now_ns - 1)
    cluster.change_records(lambda row: row.MergeFrom(copied))
    assert cluster.roll_back_to(2) == ""
    with pytest.raises(InvalidRequest, match="g_db:/d lacks later writes"):
        cluster.roll_back_to(1)
    cluster.down()
    with pytest.raises(InvalidRequest, match="g_db:/d lacks later writes"):
        cluster.deploy(db())


@pytest.mark.parametrize("mount", ["data:/d", "/srv:/d"])
def test_renamed_service_needs_prune(mount) -> None:
    cluster, renamed = cluster_with_rows(mount), db(mount, name="g_pg")
    renamed.task.container.image = "db:2"
    with pytest.raises(InvalidRequest, match=r"beside g_db.*--prune"):
        cluster.deploy(renamed)
    cluster.deploy(renamed, prune=True)


@pytest.mark.parametrize("prune", [False, True])
@pytest.mark.parametrize("mount", ["", "/d", "empty:/d"])
def test_rename_must_not_lose_an_anonymous_volume(mount, prune) -> None:
    cluster, renamed = cluster_with_rows(), db(*mount.split(), name="g_pg")
    cluster.down()
    cluster.deploy(db())
    with pytest.raises(InvalidRequest, match=r"renamed to g_pg.*--from g_db:/d"):
        cluster.deploy(renamed, prune=prune)
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(renamed, prune=prune)


def test_rename_passes_with_a_copy_or_another_program() -> None:
    cluster, other = cluster_with_rows(), db(name="g_cache")
    other.task.container.image = "redis"
    cluster.deploy(other)
    cluster.change_node("a", lambda node: node.description.volumes.add(name="copy"))
    cluster.deploy(db(name="g_a"), db("copy:/d", name="g_b"), prune=True)


def test_services_may_share_a_volume_on_purpose() -> None:
    cluster, labelled = cluster_with_rows("data:/d"), db("data:/d", name="g_c")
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
    cluster = cluster_with_rows(replicas=None)
    cluster.change_node("a", lambda node: node.description.volumes.add(name="data"))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d", replicas=None))
    add_rows(cluster, record(writer="", adopted=True))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d", replicas=None))
    have(cluster, "b")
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
    cluster = cluster_with_rows(replicas=None)
    row = next(iter(cluster.store.rows(api.VolumeRecord)))
    cluster.propose(lambda draft: draft.create(copy_with(row, id="x@c", name="x", node_id="c")))
    with pytest.raises(InvalidRequest, match="2 volumes match"):
        cluster.choose("g_db:/d")
    cluster.choose("g_db:/d", service="g_db")
    cluster.deploy(db("data:/d", replicas=None))


def test_path_is_learned_from_a_running_task() -> None:
    cluster = cluster_with_rows("/srv:/d")
    cluster.change_records(lambda row: row.writers[0].ClearField("target"))
    cluster.fail_over()
    cluster.pass_time(1)
    cluster.down()
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d"))


def test_consent_can_be_withdrawn_and_is_for_one_service() -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d"), other := db("data:/d", name="g_b"))
    cluster.choose("data", service="g_db")
    cluster.choose("data", service="g_db", action=api.VOLUME_ACTION_UNDO)
    with pytest.raises(InvalidRequest, match="service g_db has"):
        cluster.deploy(db("new:/d"), other)
    cluster.choose("data", service="g_db")
    cluster.deploy(db("new:/d"), other)


def test_consent_of_a_stopped_service_covers_one_change() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.choose("data", service="g_db")
    cluster.deploy(db("data:/d", "log:/x", replicas=0))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("new:/d"))


@pytest.mark.parametrize("fields", [{"abandoned": True}, {"created": False}, {"writer": ""}])
def test_volume_without_files_is_no_replacement(fields) -> None:
    cluster = cluster_with_rows("old:/d")
    add_rows(cluster, record(**{"node": "removed", "writer": "other"} | fields))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d"))


def test_chosen_volume_is_guarded_until_it_is_abandoned() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.down()
    have(cluster, "a")
    change_record(cluster, "data", created=False)
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("new:/d"))
    cluster.choose("data")
    cluster.deploy(db("new:/d"))


def test_mount_of_shared_storage_can_be_dropped() -> None:
    cluster = cluster_with_rows("/srv:/d")
    cluster.deploy(labelled(db("/srv:/d"), SHARED_VOLUMES.label, "/srv"))
    cluster.deploy(db())


def test_unrelated_data_is_not_taken_for_an_older_copy() -> None:
    cluster = cluster_with_rows("old:/d")
    change_record(cluster, "old", lineage="db", written_at_ns=cluster.now_ns)
    add_rows(cluster, record(writer="", adopted=True, lineage="other"))
    assert "no longer has the volume old" in cluster.deploy(db("data:/d"))


def test_filled_or_read_only_volume_may_cover_a_part() -> None:
    cluster, spec = cluster_with_rows("data:/d"), db("conf:/d/conf", "filled:/d/part", "data:/d")
    spec.task.container.mounts[0].read_only = True
    have(cluster, "b", "filled")
    assert "no longer" not in cluster.deploy(spec)


def test_new_volume_may_cover_a_part_that_was_covered() -> None:
    cluster_with_rows("data:/d", "/etc/db:/d/conf").deploy(db("data:/d", "conf:/d/conf"))


def test_new_volume_above_an_images_volume_is_refused() -> None:
    cluster = cluster_with_rows("data:/var/lib")
    change_record(cluster, full_name(cluster.store, "g_db:/d"), target="/var/lib/db/files")
    with pytest.raises(InvalidRequest, match="g_db:/var/lib/db/files"):
        cluster.deploy(db("data:/var/lib", "new:/var/lib/db"))
    assert "no longer" not in cluster.deploy(db("data:/var/lib", "log:/x"))


def test_mount_above_an_anonymous_volume_can_be_dropped() -> None:
    cluster = cluster_with_rows("/etc/db:/x")
    change_record(cluster, full_name(cluster.store, "g_db:/d"), target="/x/declared")
    cluster.deploy(db())


def test_volume_that_nobody_inherits_is_guarded_too() -> None:
    cluster = cluster_with_rows()
    change_record(cluster, full_name(cluster.store, "g_db:/d"), is_temporary=True)
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("data:/d"))


def test_namesakes_volume_in_another_stack_is_no_way_back() -> None:
    cluster = cluster_with_rows("data:/d")
    other = record("f" * 64, service_id="gone", service_name="g_db", stack="other", target="/d")
    add_rows(cluster, copy_with(other, slot=1))
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db())


def test_filled_volume_above_the_path_is_no_replacement() -> None:
    cluster = cluster_with_rows("data:/x/y")
    have(cluster, "a", "filled")
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("filled:/x"))


def test_service_returns_to_its_anonymous_volume() -> None:
    cluster = cluster_with_rows("/x/y")
    cluster.choose("g_db:/x/y", service="g_db")
    cluster.deploy(db("data:/x/y"))
    assert "no longer has the volume data" in cluster.deploy(db("/x/y"))


def test_anonymous_volume_is_guarded_under_its_full_name() -> None:
    cluster = cluster_with_rows("/d")
    assert cluster.deploy(db(f"{full_name(cluster.store, 'g_db:/d')}:/d")) == ""
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db("new:/d"))


def test_name_outside_a_stack_is_reused_without_the_mount() -> None:
    def create(*mounts: str) -> None:
        cluster.submit(service.create(cluster.store, db(*mounts, name="db"), cluster.ids, "ann"))

    cluster = DataCluster()
    create("data:/x")
    key = cluster.task("db").service_id
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.submit(service.update(cluster.store, key, 0, db(name="db"), "ann"))
    cluster.remove_service(key)
    with pytest.raises(InvalidRequest, match="none of its data"):
        create("new:/x")
    create()


def test_job_is_guarded_until_it_is_removed() -> None:
    cluster, old, new = DataCluster(), db("data:/d"), db("new:/d")
    old.replicated_job.total_completions = new.replicated_job.total_completions = 1
    cluster.deploy(old)
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(new)
    cluster.down()
    cluster.deploy(new)


@pytest.mark.parametrize(
    ("before", "after", "remedy"),
    [
        ("/srv:/d", "data:/d", "--from a:/srv data`.* first.$"),
        ("data:/d", "data:/d part:/d/x", "--from a:FOLDER part`"),
        ("data:/d", "/new:/d", "Keep that mount"),
        ("data:/d log:/x", "log:/d log:/x", "Keep that mount"),
        ("data:/d data:/x", "data:/x", "At /d, "),
        ('{{index .Service.Labels "com.docker.stack.namespace"}}:/d', "data:/d", "--from g data`"),
    ],
)
def test_refusal_suggests_a_copy_only_if_it_would_work(before, after, remedy) -> None:
    cluster = cluster_with_rows(*re.findall(r"\S.*?:\S+", before))
    with pytest.raises(InvalidRequest, match=remedy):
        cluster.deploy(db(*after.split()))


def test_inner_volume_can_be_removed_between_down_and_up() -> None:
    cluster = cluster_with_rows("data:/d", "cache:/d/cache")
    cluster.down()
    cluster.propose(lambda draft: draft.delete(api.TABLE_VOLUME_RECORD, "cache@a"))
    cluster.deploy(db("data:/d", "cache:/d/cache"))
    assert cluster.rows() == ["row"]


def test_older_volume_at_the_path_doesnt_excuse_a_rename() -> None:
    cluster = cluster_with_rows()
    older = record("5e" * 32, service_id="removed", service_name="g_db", target="/d")
    add_rows(cluster, copy_with(older, slot=1))
    old = cluster.store.service_by_name("g_db")
    assert "none of its data" in judge_rename(cluster.store, old, db(name="g_new"))


@pytest.mark.parametrize(
    ("before", "after", "name"),
    [
        ("", "part:/d/part", "g_db:/d"),
        ("data:/d", "data:/d part:/d/part", "data"),
        ("data:/d log:/d/log", "data:/d log:/d/log part:/d/part", "data"),
        ("/srv:/d", "/srv:/d part:/d/part", "/srv"),
        ("data:/d", "data:/d:part", "data"),
        ("data:/d:part", "data:/d", "data"),
    ],
)
def test_no_part_is_hidden_between_down_and_up(before, after, name) -> None:
    cluster = cluster_with_rows(*before.split())
    cluster.down()
    with pytest.raises(InvalidRequest, match="none of its data"):
        cluster.deploy(db(*after.split()))
    cluster.choose(name, service="g_db")
    for _ in range(2):
        cluster.deploy(db(*after.split()))
        cluster.down()
