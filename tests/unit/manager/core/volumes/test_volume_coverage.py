"""Which data a service has, which of it is copied together, and whether it has a backup."""

import pytest

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.coverage import (
    judge_coverage,
    judge_service_coverage,
    judge_state_coverage,
)
from swarm.manager.core.volumes.groups import group_of, groups_of_stack
from swarm.manager.core.volumes.policy import left_out_folders, policy_of
from swarm.model.messages import copy_with
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_FOLDERS,
    BACKUP_KEEP,
    BACKUP_SCHEDULE,
    NO_BACKUP,
    SHARED_VOLUMES,
)
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.units import NS_PER_HOUR
from tests.support.cores.data_cluster import db
from tests.support.cores.placement import (
    ABANDON,
    ANONYMOUS,
    CHOOSE,
    DRAIN,
    choose,
    have,
    labelled,
    mounting,
    named,
    on,
    remove,
    spread_of,
    start,
    with_volume,
)

FOLDER = "/srv/db"


def add_target(cluster, key: str = "t", **fields) -> None:
    fields = {"name": "offsite", "is_default": True, "schedule": "manual"} | fields
    cluster.propose(lambda draft: draft.create(api.BackupTarget(id=key, **fields)))


def list_data(cluster, service: str = "db") -> list[str]:
    found = judge_service_coverage(cluster.store, cluster.store.service(service), cluster.now_ns)
    return sorted(f"{one.name}@{one.node_id}" for one in found)


def judge(cluster, age_ns: int = 0, name: str = "data", **fields) -> api.Coverage:
    """Judge a volume on node a, `age_ns` after a backup whose status has these fields."""
    record = copy_with(records.get_record(cluster.store, name, "a"))
    last = api.VolumeBackup(id="last", taken_at_ns=cluster.now_ns)
    fields = {"target_id": "t", "target_name": "offsite"} | fields
    record.backup.CopyFrom(api.BackupStatus(last=last, **fields))
    return judge_coverage(cluster.store, record, cluster.now_ns + age_ns)


def list_groups(cluster, stack: str) -> list[list[str]]:
    return [group.volumes for group in groups_of_stack(cluster.store, stack)]


@pytest.mark.parametrize(
    ("schedule", "age_ns", "is_recent"),
    [
        ("manual", 48 * NS_PER_HOUR - 1, True),
        ("manual", 48 * NS_PER_HOUR, False),
        ("@weekly", 7 * 24 * NS_PER_HOUR, True),
        ("@weekly", 14 * 24 * NS_PER_HOUR, False),
    ],
)
def test_backup_is_recent_until_two_are_missed(cluster, schedule, age_ns, is_recent) -> None:
    add_target(cluster, schedule=schedule)
    start(cluster, "db", with_volume(cluster))
    coverage = judge(cluster, age_ns)
    assert (coverage.last.id, coverage.is_recent) == ("last", is_recent)


@pytest.mark.parametrize(("key", "has"), [("t", "a"), ("former", "no")])
def test_later_target_of_the_same_name_has_no_backup(cluster, key: str, has: str) -> None:
    add_target(cluster)
    start(cluster, "db", with_volume(cluster))
    assert f"It has {has} backup" in judge(cluster, target_id=key, error="Full").problem


def test_label_that_names_a_removed_target_gets_a_warning(cluster) -> None:
    start(cluster, "db", labelled(with_volume(cluster), BACKUP.label, "offsite"))
    coverage = judge(cluster)
    assert "the target offsite doesn't exist" in coverage.problem
    assert (coverage.is_warning, coverage.last_target) == (True, "")


def test_backups_that_a_user_has_ended_are_no_problem(cluster) -> None:
    add_target(cluster)
    start(cluster, "db", labelled(with_volume(cluster), BACKUP.label, NO_BACKUP))
    excluded = judge(cluster, planned_at_ns=1)
    remove(cluster, "db")
    for coverage in (excluded, judge(cluster, planned_at_ns=1)):
        assert (coverage.problem, coverage.planned_target, coverage.is_recent) == ("", "", True)


def test_former_target_hides_no_failed_backup_of_the_state(cluster) -> None:
    saved = api.BackupStatus(
        target_id="old", target_name="old", last={"taken_at_ns": cluster.now_ns}
    )
    add_target(cluster, "old", name="old", is_default=False, state_backup=saved)
    assert judge_state_coverage(cluster.store, cluster.now_ns).is_recent
    add_target(cluster, state_backup=api.BackupStatus(target_name="offsite", error="Full"))
    coverage = judge_state_coverage(cluster.store, cluster.now_ns)
    assert "failed. Full. It has no backup" in coverage.problem
    assert not coverage.last_target


def test_labels_override_the_settings_of_the_target(cluster) -> None:
    add_target(cluster, keep="last=30", schedule="@weekly")
    spec = with_volume(cluster)
    assert policy_of(cluster.store, spec).keep == {"last": 30}
    spec.annotations.labels.update({BACKUP_KEEP.label: "daily=9", BACKUP_SCHEDULE.label: "manual"})
    policy = policy_of(cluster.store, spec)
    assert (policy.keep, policy.schedule) == ({"daily": 9}, "")


def test_stack_backs_up_only_the_folders_in_the_label(cluster) -> None:
    cluster.unnamed_data["db"] = [FOLDER, "/srv/cache"]
    spec = db(f"{FOLDER}:/d", "/srv/cache:/cache", "/srv/nfs:/nfs")
    labels = {STACK_LABEL: "g", BACKUP_FOLDERS.label: FOLDER, SHARED_VOLUMES.label: "/srv/nfs"}
    spec.annotations.labels.update(labels)
    start(cluster, "db", spec)
    assert (list_groups(cluster, "g"), left_out_folders(spec)) == ([[FOLDER]], ["/srv/cache"])


@pytest.mark.parametrize("name", ["data", FOLDER])
@pytest.mark.parametrize("why", ["abandoned", "unmounted", "shared"])
def test_data_that_a_service_has_given_up_needs_no_backup(cluster, name: str, why: str) -> None:
    cluster.unnamed_data["db"] = [FOLDER]
    start(cluster, "db", with_volume(cluster, name))
    assert list_data(cluster) == [f"{name}@a"]
    spec = named(with_volume(cluster, "other" if why == "unmounted" else name, replicas=0))
    cluster.update_service("db", labelled(spec, SHARED_VOLUMES.label, name * (why == "shared")))
    if why == "abandoned":
        choose(cluster, ABANDON, volume=name)
    assert (list_data(cluster), judge(cluster, name=name).service_name) == ([], "")


def test_volume_needs_a_backup_once_its_node_has_created_it(cluster) -> None:
    cluster.create_service("db", with_volume(cluster))
    assert list_data(cluster) == []
    cluster.create_service("lost", with_volume(cluster, "other"))
    cluster.remove_node("b")
    assert list_data(cluster, "lost") == []
    have(cluster, "a")
    assert list_data(cluster) == ["data@a"]
    cluster.silent.add("a")
    choose(cluster, CHOOSE, "a")
    cluster.remove_node("a")
    assert list_data(cluster) == ["data@a"]


def test_data_of_a_global_service_goes_with_its_node(cluster) -> None:
    spread_of(cluster, "db", with_volume(cluster, replicas=None))
    cluster.remove_node("a")
    assert list_data(cluster) == ["data@b", "data@c"]


@pytest.mark.parametrize("kind", ["service", "job", "job with a chosen volume", "run --rm"])
def test_anonymous_volume_needs_a_backup_only_if_it_lasts(cluster, kind: str) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    spec = with_volume(cluster)
    if kind.startswith("job"):
        spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    if kind == "run --rm":
        spec.remove_after_ns = 0
    start(cluster, "db", spec)
    if "chosen" in kind:
        choose(cluster, CHOOSE, "a", volume=ANONYMOUS)
    lasting = [] if kind in ("job", "run --rm") else [f"{ANONYMOUS}@a"]
    assert list_data(cluster) == [*lasting, "data@a"]


@pytest.mark.parametrize("case", ["imported", "empty", "written", "abandoned", "global", "no path"])
def test_reader_answers_only_for_an_imported_path(cluster, case: str) -> None:
    if case != "empty":
        start(cluster, "import", named(with_volume(cluster), "import"))
    if case not in ("empty", "written"):
        remove(cluster, "import")
    spec = mounting(cluster, "data:ro", replicas=None if case == "global" else 1)
    if case != "no path":
        spec.task.container.mounts[0].volume_labels[PATH_LABEL] = "./site"
    spread_of(cluster, "db", named(spec))
    have(cluster, "a")
    if case == "abandoned":
        choose(cluster, ABANDON)
    assert list_data(cluster) == (["data@a"] if case == "imported" else [])
    assert (judge(cluster).service_name == "db") == (case == "imported")


def test_volume_of_two_stacks_is_in_the_backup_of_one(cluster) -> None:
    for stack, source in (("audit", "data:ro"), ("bank", "data"), ("shop", "data")):
        start(cluster, stack, labelled(mounting(cluster, source), STACK_LABEL, stack))
    cache = labelled(mounting(cluster, "cache"), BACKUP.label, NO_BACKUP)
    start(cluster, "cache", labelled(cache, STACK_LABEL, "bank"))
    assert [list_groups(cluster, one) for one in ("audit", "bank", "shop")] == [[], [["data"]], []]


def test_group_has_the_services_that_need_this_copy(cluster) -> None:
    def list_services(node: str) -> list[str]:
        return group_of(cluster.store, ["data"], node).service_names

    spread_of(cluster, "db", mounting(cluster, "data", replicas=2))
    start(cluster, "reader", mounting(cluster, "data:ro", placement=on("a")))
    for name, before, after in (
        ("idle", "data", "data"),
        ("left", "data", "x"),
        ("new", "y", "data"),
    ):
        start(cluster, name, mounting(cluster, before, placement=on("a")))
        cluster.update_service(name, mounting(cluster, after, replicas=0))
    spread_of(cluster, "pending", mounting(cluster, "data", placement=on("nowhere")))
    spread_of(cluster, "shipper", mounting(cluster, "data:ro", replicas=None))
    start(cluster, "removed", mounting(cluster, "data"))
    cluster.remove_service("removed")
    assert list_services("a") == ["db", "idle", "new", "pending", "reader"]
    assert list_services("b") == ["db", "new", "pending"]
    choose(cluster, ABANDON, "a")
    assert list_services("b") == ["db", "idle", "new", "pending", "reader"]


def test_evicted_reader_belongs_to_the_group(cluster) -> None:
    start(cluster, "db", mounting(cluster, "data"))
    start(cluster, "reader", mounting(cluster, "data:ro", "index"))
    cluster.set_availability("a", DRAIN)
    cluster.obey()
    assert group_of(cluster.store, ["data"], "a").volumes == ["data", "index"]


@pytest.mark.parametrize("replicas", [1, None])
def test_group_follows_the_tasks_through_an_update(cluster, replicas: int | None) -> None:
    start(cluster, "db", mounting(cluster, "data", "old", replicas=replicas, placement=on("a")))
    spec = mounting(cluster, "data", "new", "t-{{.Task.ID}}", replicas=replicas, placement=on("a"))
    cluster.update_service("db", spec)
    assert group_of(cluster.store, ["data"], "a").volumes == ["data", "old"]
    cluster.obey()
    assert group_of(cluster.store, ["data"], "a").volumes == ["data", "new"]


def test_group_leaves_out_abandoned_and_future_data(cluster) -> None:
    cluster.unnamed_data["db"] = [FOLDER, ANONYMOUS]
    start(cluster, "db", db("data:/d", "wal:/w", f"{FOLDER}:/f"))
    spec = db("data:/d", "wal:/w", f"{FOLDER}:/f", "future:/n", name="db", replicas=0)
    cluster.update_service("db", labelled(spec, BACKUP_FOLDERS.label, FOLDER))
    for name in ("wal", FOLDER):
        choose(cluster, ABANDON, volume=name)
    assert group_of(cluster.store, ["data"], "a").volumes == [ANONYMOUS, "data"]


@pytest.mark.parametrize("visitors", ["containers", "job"])
def test_many_later_writers_dont_end_a_services_backups(cluster, monkeypatch, visitors) -> None:
    monkeypatch.setattr(records, "VOLUME_WRITERS_MAX", 3)
    add_target(cluster)
    start(cluster, "db", named(with_volume(cluster)))
    spec = with_volume(cluster)
    if visitors == "job":
        spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=4, total_completions=4))
    for number in range(1 if visitors == "job" else 4):
        spread_of(cluster, f"visitor{number}", spec)
        remove(cluster, f"visitor{number}")
    assert (list_data(cluster), judge(cluster).planned_target) == (["data@a"], "offsite")
    assert len(records.get_record(cluster.store, "data", "a").writers) == 3


def test_folder_without_a_label_and_nfs_are_not_copied(cluster) -> None:
    add_target(cluster)
    cluster.unnamed_data["db"] = [FOLDER]
    spec = db("data:/d", f"{FOLDER}:/f", name="db")
    start(cluster, "db", spec)
    assert not judge(cluster, name=FOLDER).planned_target
    spec.task.container.mounts[0].volume_options["type"] = "nfs"
    cluster.update_service("db", spec)
    assert list_data(cluster) == [f"{FOLDER}@a"]


def test_global_reader_of_a_found_volume_is_in_no_group(cluster) -> None:
    have(cluster, "a")
    spread_of(cluster, "shipper", mounting(cluster, "data:ro", replicas=None))
    assert group_of(cluster.store, ["data"], "a").service_names == []


def test_writer_of_an_images_volume_outranks_its_reader(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    start(cluster, "db", labelled(cluster.spec(), STACK_LABEL, "shop"))
    start(cluster, "audit", mounting(cluster, f"{ANONYMOUS}:ro"))
    assert list_groups(cluster, "shop") == [[ANONYMOUS]]


@pytest.mark.parametrize(
    ("schedule", "hours", "is_overdue"),
    [("@daily", 47, False), ("@daily", 49, True), ("@weekly", 49, False), ("manual", 999, False)],
)
def test_overdue_backup_becomes_a_problem(cluster, schedule, hours, is_overdue) -> None:
    add_target(cluster, schedule=schedule)
    start(cluster, "db", named(with_volume(cluster)))
    tracker = ProblemTracker()
    for now_ns in (cluster.now_ns, cluster.now_ns + hours * NS_PER_HOUR):
        list(tracker.refresh(cluster.store, now_ns))
    names = [one.name for one in tracker.list_problems() if "is overdue" in one.text]
    assert names == (["cluster", "db"] if is_overdue else [])
    assert not judge(cluster, planned_at_ns=1).problem


@pytest.mark.parametrize(("days", "is_overdue"), [(3, False), (15, True)])
def test_backup_is_overdue_by_the_schedule_of_its_group(cluster, days, is_overdue) -> None:
    add_target(cluster, schedule="@daily")
    start(cluster, "db", named(with_volume(cluster)))
    reader = named(mounting(cluster, "data:ro"), "dump")
    start(cluster, "dump", labelled(reader, BACKUP_SCHEDULE.label, "@weekly"))
    coverage = judge(cluster, days * 24 * NS_PER_HOUR, planned_at_ns=1)
    assert ("is overdue" in coverage.problem, coverage.is_recent) == (is_overdue, not is_overdue)
