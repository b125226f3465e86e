"""Tests that a service sees its data after a change, or that the change is refused."""

import re

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from tests.support.cores.data_cluster import DataCluster, as_job, cluster_with_rows, db, following
from tests.support.cores.placement import labelled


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
    with pytest.raises(InvalidRequest, match="no longer find its data") as refusal:
        cluster.deploy(db(*after.split()))
    for name in re.findall(
        r"(?:abandon --service g_db|holds for) (\S+)[`.]", refusal.value.message
    ):
        task = cluster.task()
        cluster.allow_leaving(name)
        assert cluster.task() == task
    cluster.deploy(db(*after.split()))
    assert cluster.task().revision == 2
    assert any(["row"] in files.values() for files in cluster.disks.values()) or before.startswith(
        "/srv"
    )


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
    cluster.deploy(db(*after.split()))
    assert cluster.rows() == ["row"]


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize(("before", "name"), [("", "g_db.d"), ("old:/d", "old")])
def test_removing_the_stack_first_is_no_way_around(before, name, replicas) -> None:
    cluster = cluster_with_rows(*before.split(), replicas=replicas)
    cluster.down()
    with pytest.raises(InvalidRequest, match=f"`swarmctl volume create --from {name} data`"):
        cluster.deploy(db("data:/d", replicas=replicas))
    cluster.allow_leaving(name)
    cluster.deploy(db("data:/d", replicas=replicas))
    assert cluster.rows() == []


def test_mount_cannot_be_dropped_between_down_and_up() -> None:
    cluster = cluster_with_rows("data:/x")
    cluster.down()
    with pytest.raises(InvalidRequest, match="Keep that mount"):
        cluster.deploy(db())
    cluster.allow_leaving("data")
    for _ in range(2):
        cluster.deploy(db())
        cluster.down()


@pytest.mark.parametrize("is_removed", [False, True])
def test_added_ro_frees_a_paths_volume_with_one_warning(is_removed: bool) -> None:
    cluster, spec = cluster_with_rows("site:/www"), db()
    cluster.deploy(following(db("site:/www")))
    if is_removed:
        cluster.down()
    spec.annotations.labels["swarm.path./www"] = "./site"
    assert "wrote there stays in the volume site" in cluster.deploy(spec)
    cluster.down()
    assert cluster.deploy(spec) == ""
    cluster.down()
    cluster.deploy(db())


@pytest.mark.parametrize("is_removed", [False, True])
def test_sent_files_replace_a_volume_after_consent(is_removed: bool) -> None:
    cluster, spec = cluster_with_rows("site:/www"), db()
    spec.annotations.labels["swarm.path./www"] = "./site"
    if is_removed:
        cluster.down()
    with pytest.raises(InvalidRequest, match=r"project's files.*abandon --service g_db site`"):
        cluster.deploy(spec)
    cluster.allow_leaving("site")
    cluster.deploy(spec)


def test_consent_covers_only_the_next_change() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.allow_leaving("data")
    cluster.deploy(db("data:/d", "log:/x"))
    with pytest.raises(InvalidRequest):
        cluster.deploy(db("other:/d", "log:/x"))


def test_consent_does_not_return_with_the_old_spec() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.allow_leaving("data")
    cluster.deploy(db("other:/d"))
    cluster.allow_leaving("other")
    cluster.deploy(db("data:/d"))
    with pytest.raises(InvalidRequest):
        cluster.deploy(db("third:/d"))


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
    with pytest.raises(InvalidRequest, match=r"renamed to g_pg.*--from g_db.d"):
        cluster.deploy(renamed, prune=prune)
    cluster.allow_leaving("g_db.d")
    cluster.deploy(renamed, prune=prune)


def test_service_that_returns_beside_an_orphan_is_no_rename() -> None:
    cluster, other = cluster_with_rows(), db(name="g_pg")
    cluster.deploy(db(), other)
    cluster.deploy(db(), prune=True)
    cluster.deploy(other)
    assert cluster.rows("g_db") == ["row"]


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


def test_consent_of_a_stopped_service_covers_one_change() -> None:
    cluster = cluster_with_rows("data:/d")
    cluster.allow_leaving("data")
    cluster.deploy(db("data:/d", "log:/x", replicas=0))
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.deploy(db("new:/d"))


def test_mount_of_shared_storage_can_be_dropped() -> None:
    cluster = cluster_with_rows("/srv:/d")
    cluster.deploy(labelled(db("/srv:/d"), SHARED_VOLUMES.label, "/srv"))
    cluster.deploy(db())


def test_new_volume_may_cover_a_part_that_was_covered() -> None:
    cluster_with_rows("data:/d", "/etc/db:/d/conf").deploy(db("data:/d", "conf:/d/conf"))


def test_name_outside_a_stack_is_reused_without_the_mount() -> None:
    def create(*mounts: str) -> None:
        cluster.submit(service.create(cluster.store, db(*mounts, name="db"), cluster.ids, "ann"))

    cluster = DataCluster()
    create("data:/x")
    key = cluster.task("db").service_id
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.submit(service.update(cluster.store, key, 0, db(name="db"), "ann"))
    cluster.remove_service(key)
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        create("new:/x")
    create()


def test_job_is_guarded_like_a_server() -> None:
    cluster, old, new = DataCluster(), db("data:/d"), db("new:/d")
    old.replicated_job.total_completions = new.replicated_job.total_completions = 1
    cluster.deploy(old)
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.deploy(new)
    cluster.allow_leaving("data")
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
    cluster.remove_volume("cache")
    cluster.deploy(db("data:/d", "cache:/d/cache"))
    assert cluster.rows() == ["row"]


@pytest.mark.parametrize(
    ("before", "after", "name"),
    [
        ("", "part:/d/part", "g_db.d"),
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
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.deploy(db(*after.split()))
    cluster.allow_leaving(name)
    for _ in range(2):
        cluster.deploy(db(*after.split()))
        cluster.down()


def test_other_data_is_no_reason_to_hide_a_volume() -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d"), other := db("other:/d", name="g_b"))
    with pytest.raises(InvalidRequest, match="Keep that mount"):
        cluster.deploy(db("other:/d"), other)


def test_consent_is_for_one_service_and_its_own_volumes() -> None:
    cluster = DataCluster()
    cluster.deploy(db("data:/d"), db("data:/d", "log:/x", name="g_b"))
    with pytest.raises(InvalidRequest, match="No service g_db has data there"):
        cluster.allow_leaving("data", "log")
    cluster.allow_leaving("data")
    with pytest.raises(InvalidRequest, match="service g_b has"):
        cluster.deploy(db("new:/d"), db("new:/d", "log:/x", name="g_b"))


def test_consent_for_one_replicas_volume_covers_no_other() -> None:
    cluster, changed = cluster_with_rows(replicas=2), db("a{{.Task.Slot}}:/d", replicas=2)
    cluster.allow_leaving("g_db:/d")
    with pytest.raises(InvalidRequest, match=r"has the volume g_db\.2\.d"):
        cluster.deploy(changed)
    cluster.allow_leaving("g_db.2.d")
    cluster.deploy(changed)


def test_rollback_returns_to_the_unnamed_volume_with_consent() -> None:
    cluster = cluster_with_rows()
    cluster.allow_leaving("g_db:/d")
    cluster.deploy(db("data:/d"))
    with pytest.raises(InvalidRequest, match="has the volume data"):
        cluster.roll_back_to(1)
    cluster.allow_leaving("data")
    cluster.roll_back_to(1)
    assert cluster.rows() == ["row"]


def test_unnamed_volume_can_be_mounted_by_its_name() -> None:
    cluster = cluster_with_rows()
    cluster.deploy(db("g_db.d:/d"))
    assert cluster.rows() == ["row"]
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.deploy(db("new:/d"))


def test_filled_or_read_only_volume_may_cover_a_part() -> None:
    cluster, spec = cluster_with_rows("data:/d"), db("conf:/d/conf", "filled:/d/part", "data:/d")
    spec.task.container.mounts[0].read_only = True
    cluster.transfer("import", "-", as_name="filled", to_node="a")
    cluster.deploy(spec)


def test_rename_passes_with_another_program() -> None:
    cluster, other = cluster_with_rows(), db(name="g_cache")
    other.task.container.image = "redis"
    cluster.deploy(other, prune=True)


def test_volumes_of_one_service_cannot_swap_their_paths() -> None:
    cluster = cluster_with_rows("data:/d", "logs:/l")
    with pytest.raises(InvalidRequest, match="would no longer find its data"):
        cluster.deploy(db("logs:/d", "data:/l"))


def test_own_other_volume_may_not_cover_a_part() -> None:
    cluster = cluster_with_rows("data:/d", "logs:/l")
    with pytest.raises(InvalidRequest, match="At /d/part"):
        cluster.deploy(db("data:/d", "logs:/l", "logs:/d/part"))


def test_folder_may_be_dropped_if_it_is_declared_shared() -> None:
    cluster = cluster_with_rows("/srv:/x", "data:/y")
    cluster.down()
    with pytest.raises(InvalidRequest, match="has the volume data"):
        cluster.deploy(labelled(db(), SHARED_VOLUMES.label, "/srv,data"))
    with pytest.raises(InvalidRequest, match="has the folder /srv"):
        cluster.deploy(labelled(db("data:/y"), SHARED_VOLUMES.label, "/other"))
    cluster.deploy(labelled(db("data:/y"), SHARED_VOLUMES.label, "/srv"))


def test_volume_that_was_only_read_can_be_dropped() -> None:
    cluster, reader = DataCluster(), db("data:/x")
    reader.task.container.mounts[0].read_only = True
    cluster.deploy(reader)
    cluster.deploy(db())


def test_volume_that_no_task_has_created_can_be_dropped() -> None:
    cluster = DataCluster()
    cluster.silent = {"a", "b"}
    cluster.deploy(db("typo:/d"))
    cluster.deploy(db("data:/d"))


def test_server_cant_become_a_job_without_its_unnamed_data() -> None:
    cluster = cluster_with_rows()
    cluster.down()
    with pytest.raises(InvalidRequest, match="no longer find its data"):
        cluster.deploy(as_job(db()))


def test_other_services_unnamed_volume_must_stay_mounted() -> None:
    cluster = cluster_with_rows()
    cluster.deploy(db(replicas=0), db("g_db.d:/d", name="g_new"))
    cluster.down()
    with pytest.raises(InvalidRequest, match=r"service g_new has the volume g_db\.d"):
        cluster.deploy(db(name="g_new"))


def test_consent_needs_a_volume() -> None:
    with pytest.raises(InvalidRequest, match="No service g_db has data there"):
        cluster_with_rows().allow_leaving()
