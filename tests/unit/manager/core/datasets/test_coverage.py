"""Labels and the default target say what is backed up. Users learn if that doesn't happen."""

import pytest

from swarm import api
from swarm.manager.core.datasets import coverage, policy
from swarm.manager.core.store import StoreChange
from swarm.model.messages import copy_with
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_EXCLUDE,
    BACKUP_FOLDERS,
    BACKUP_KEEP,
    BACKUP_SCHEDULE,
)
from swarm.model.time.durations import NS_PER_HOUR
from tests.support.cores.dataset_rows import (
    DOWN,
    INCARNATION,
    dataset,
    node,
    replica,
    service,
    user,
    view_of,
    volume,
)

NOW_NS = 500_000 * NS_PER_HOUR
EXCLUDED = {BACKUP.label: "none"}


def target(**fields) -> api.BackupTarget:
    return api.BackupTarget(**{"id": "t", "name": "offsite", "is_default": True} | fields)


def backed_up(hours_ago: float = 1, **fields) -> api.BackupStatus:
    taken_at_ns = NOW_NS - int(hours_ago * NS_PER_HOUR)
    last = api.VolumeBackup(id="b", taken_at_ns=taken_at_ns, volumes=["data"])
    return api.BackupStatus(**{"last": last, "target_id": "t", "planned_at_ns": 1} | fields)


def judge(status: api.BackupStatus, *rows) -> api.Coverage:
    row = dataset(backup=status)
    view = view_of(service("data:/d"), target(), row, *rows)
    return coverage.judge_volumes(view, row, NOW_NS)["data"]


@pytest.mark.parametrize(
    ("status", "rows", "problem", "is_warning"),
    [
        (backed_up(), [], "", False),
        (backed_up(), [service(labels={BACKUP.label: "typo"})], "typo doesn't exist", True),
        (backed_up(), [target(node_id="gone")], "the node of offsite was removed", False),
        (backed_up(), [target(node_id="a")], "is on the same node", True),
        (backed_up(), [target(is_default=False)], "is no longer backed up", False),
        (backed_up(), [target(is_default=False), service(labels=EXCLUDED)], "", False),
        (backed_up(3, error="Full."), [], "Full. It has a backup from 3 hours ago.", False),
        (backed_up(error="Full", is_missing=True), [], "Full. It has no backup.", False),
        (backed_up(damage="Bad pack"), [], "may be lost. Bad pack.", False),
        (backed_up(warning="Not expired"), [], "with a warning: Not expired", True),
        (backed_up(72), [], "Run `swarmctl backup create g`", True),
        (backed_up(72), [target(schedule="manual")], "", False),
        (api.BackupStatus(), [], "", False),
    ],
)
def test_problem_is_a_warning_unless_backups_are_at_risk(status, rows, problem, is_warning) -> None:
    judged = judge(status, *rows)
    assert problem in judged.problem
    assert (bool(judged.problem), judged.is_warning) == (bool(problem), is_warning)


@pytest.mark.parametrize(
    ("status", "schedule", "is_recent"),
    [
        (backed_up(47.9), "manual", True),
        (backed_up(48), "manual", False),
        (backed_up(72), "@weekly", True),
        (backed_up(15 * 24), "@weekly", False),
        (backed_up(target_id="removed"), "@daily", False),
    ],
)
def test_backup_is_recent_for_two_days_or_two_due_times(status, schedule, is_recent) -> None:
    assert judge(status, target(schedule=schedule)).is_recent == is_recent


def test_coverage_names_the_datas_place_and_owner() -> None:
    judged = judge(backed_up())
    assert (judged.hostname, judged.owner.name, judged.planned_target) == ("a", "g", "offsite")


def test_data_of_a_removed_service_needs_no_backups() -> None:
    row = dataset(backup=backed_up(72))
    judged = coverage.judge_volumes(view_of(target(), row), row, NOW_NS)["data"]
    assert (judged.planned_target, judged.problem, judged.is_excluded) == ("", "", False)


@pytest.mark.parametrize(("hours_ago", "end"), [(2, ""), (72, "Run `swarmctl backup create`.")])
def test_state_is_judged_by_only_the_default_target(hours_ago: int, end: str) -> None:
    former = target(id="f", name="former", is_default=False, state_backup=backed_up(target_id="f"))
    view = view_of(target(state_backup=backed_up(hours_ago)), former)
    judged = coverage.judge_state_coverage(view, NOW_NS)
    assert (judged.last_target, judged.is_warning) == ("offsite", bool(end))
    assert judged.problem.endswith(end)


@pytest.mark.parametrize("incarnation", [INCARNATION - 1, INCARNATION])
def test_restored_cluster_doubts_that_its_backup_is_the_last(incarnation: int) -> None:
    is_current = coverage.is_current(view_of(), backed_up(incarnation=incarnation))
    assert is_current == (incarnation == INCARNATION)


def second(name: str = "data", node_id: str = "b") -> api.Dataset:
    return dataset(volume(name, user(slot=2)), id="e", owner=replica(2), node_id=node_id)


@pytest.mark.parametrize(
    ("lost", "others", "has_sibling"),
    [
        (dataset(owner=replica(1)), [], False),
        (dataset(owner=replica(1)), [second("data2")], True),
        (dataset(owner=replica(1)), [second(), node("b", status=DOWN)], False),
        # The first replica's volume stays in the stack's dataset if the service is scaled up.
        (dataset(), [second()], True),
        (dataset(), [second("cache")], False),
        (dataset(volume("data", user(writes=False))), [second()], False),
    ],
)
def test_advice_on_loss_mentions_replicas_with_newer_data(lost, others, has_sibling) -> None:
    lost = copy_with(lost)
    lost.backup.CopyFrom(backed_up())
    source, command = coverage.advise_on_loss(view_of(target(), lost, *others), lost)
    selection = "--node a " if others else ""
    assert source == "from the last backup"
    assert command.startswith(f"`swarmctl backup restore {selection}g`.")
    assert (f"`swarmctl volume abandon {selection}data` instead" in command) == has_sibling


def test_data_without_a_backup_can_only_be_abandoned() -> None:
    advice = coverage.advise_on_loss(view_of(target(), dataset()), dataset())
    assert advice == ("without this data", "`swarmctl volume abandon data`.")


@pytest.mark.parametrize(
    ("owner", "labels", "schedule", "last"),
    [
        ({"name": "g", "is_stack": True}, {}, "@weekly", 2),
        ({"name": "g", "is_stack": True}, {BACKUP_SCHEDULE.label: "@hourly"}, "@hourly", 2),
        ({"name": "g", "is_stack": True}, {BACKUP_KEEP.label: "last=9"}, "@weekly", 9),
        # A service without a stack may have the name of a stack.
        ({"name": "g"}, {BACKUP_KEEP.label: "last=9"}, "@weekly", 2),
    ],
)
def test_any_label_in_a_stack_beats_the_targets_setting(owner, labels, schedule, last) -> None:
    row, web = dataset(owner=owner), service(name="g_web", labels=labels)
    view = view_of(target(schedule="@weekly", keep="last=2"), service("data:/d"), web, row)
    found = policy.policy_of(view, policy.specs_of_owner(view, row))
    assert found == policy.Policy("offsite", BACKUP_SCHEDULE.parse(schedule), {"last": last})


@pytest.mark.parametrize(
    ("new", "is_reconfigured"),
    [
        (None, True),
        (target(schedule="@weekly"), True),
        (target(is_default=False), True),
        (target(state_backup=backed_up()), False),
    ],
)
def test_result_of_a_backup_changes_no_plans(new, is_reconfigured: bool) -> None:
    change = StoreChange(1, api.TABLE_BACKUP_TARGET, target(), new)
    assert policy.is_reconfigured(change) == is_reconfigured


@pytest.mark.parametrize(
    ("labels", "saved"),
    [
        ({}, ["/srv/a", "/srv/b", "data"]),
        ({BACKUP_FOLDERS.label: "/srv/a"}, ["/srv/a", "/srv/b", "data"]),
        ({BACKUP_EXCLUDE.label: "/srv/b,data"}, ["/srv/a"]),
        ({BACKUP_FOLDERS.label: "/srv/a"} | EXCLUDED, []),
    ],
)
def test_folder_is_saved_unless_a_label_leaves_it_out(labels, saved) -> None:
    spec = service("/srv/a:/a", "/srv/b:/b", "/run/app:/r", "data:/d:ro", labels=labels)
    folders = volume("/srv/a", user()), volume("/srv/b", user())
    row = dataset(*folders, volume("data", user(writes=False)))
    assert [one.name for one in policy.list_saved(view_of(spec, row), row)] == saved
