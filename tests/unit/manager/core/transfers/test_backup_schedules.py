"""When the leader starts the backups of volumes, of stacks and of the cluster's state."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects, transfers
from swarm.manager.core.controlapi.stack_backups import list_sets
from swarm.manager.core.transfers import backups, phases
from swarm.model.messages import copy_with
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_SCHEDULE,
    SNAPSHOT_BEFORE,
    SNAPSHOT_MAX_PAUSE,
)
from swarm.model.stacks.project_files import PATH_LABEL
from tests.support.cores.data_cluster import db
from tests.support.cores.placement import labelled
from tests.support.cores.transfers import (
    Blog,
    add_target,
    begin,
    has_action,
    list_problems,
    row_of,
    skip_hours,
)
from tests.support.cores.volume_records import add_rows, record

EVERYTHING = ["_cluster", "g_db", "g_web"]


@pytest.fixture
def blog() -> Blog:
    """Return a cluster whose nightly backup is due in one hour."""
    blog = Blog()
    blog.clock_set_s += 23 * 3600 - blog.now_ns // 10**9 % (24 * 3600)
    add_target(blog, "s3:host/bucket", is_default=None)
    return blog


def list_started(blog: Blog) -> list[str]:
    return sorted(row.repository for row in blog.store.rows(api.Transfer) if row.repository)


def finish_backups(blog: Blog) -> list[str]:
    """Let the volumes' backups succeed, and then the state's. Return the repositories."""
    blog.work()
    skip_hours(blog, 0.01)
    blog.work()
    return sorted(blog.listed)


def back_up_state(blog: Blog, target: str = "") -> str:
    request = api.CreateTransferRequest(origin=target)
    row = transfers.new_state_backup(blog.store, request, blog.ids.new())
    blog.request(objects.create(row, "user"))
    return row.id


def test_new_leader_starts_the_backups_at_midnight(blog) -> None:
    blog.fail_over()
    skip_hours(blog, 3599 / 3600)
    assert not list_started(blog)
    blog.pass_time(1)
    assert list_started(blog) == ["g_db", "g_web"]
    assert finish_backups(blog) == EVERYTHING


def test_lost_proposals_cost_no_backup() -> None:
    blog = Blog()
    blog.slow = True
    add_target(blog, "s3:host/bucket", is_default=None)
    blog.drop()
    for hours in (2, 0.01):
        blog.slow = True
        skip_hours(blog, hours)
        blog.drop()
        blog.work()
    assert sorted(blog.listed) == EVERYTHING


@pytest.mark.parametrize("is_move_slow", [True, False])
def test_stacks_backup_waits_an_hour_for_a_busy_volume(blog, is_move_slow: bool) -> None:
    begin(blog, "move", "g_data")
    skip_hours(blog, 1.99)
    assert list_started(blog) == ["_cluster"]
    if is_move_slow:
        skip_hours(blog, 0.01)
        assert list_started(blog) == ["_cluster", "g_web"]
    assert finish_backups(blog) == EVERYTHING
    assert [one.is_whole for one in list_sets(blog.found)] == ([] if is_move_slow else [True])


def test_state_waits_three_hours_for_the_volumes(blog) -> None:
    skip_hours(blog, 3.99)
    assert list_started(blog) == ["g_db", "g_web"]
    skip_hours(blog, 0.01)
    assert list_started(blog) == EVERYTHING


def test_two_schedules_that_are_both_due_make_one_set(blog) -> None:
    blog.deploy_blog(**{BACKUP_SCHEDULE.label: "0 0 * 1-12 *"})
    skip_hours(blog, 1)
    blog.work()
    assert [one.is_whole for one in list_sets(blog.found)] == [True]


@pytest.mark.parametrize(("parts_max", "set_count"), [(2, 1), (1, 0)])
def test_huge_stack_is_backed_up_volume_by_volume(blog, monkeypatch, parts_max, set_count) -> None:
    monkeypatch.setattr(backups, "SET_PARTS_MAX", parts_max)
    skip_hours(blog, 1)
    assert finish_backups(blog) == EVERYTHING
    assert len(list_sets(blog.found)) == set_count


def test_backups_continue_after_a_wrong_clock_is_set_back(blog) -> None:
    skip_hours(blog, 1000)
    finish_backups(blog)
    blog.listed.clear()
    skip_hours(blog, -23)
    assert not finish_backups(blog)
    skip_hours(blog, -2)
    assert finish_backups(blog) == EVERYTHING


def test_volume_waits_for_the_night_when_its_backups_resume(blog) -> None:
    blog.deploy_blog(**{BACKUP.label: "none"})
    skip_hours(blog, 2)
    blog.deploy_blog()
    assert finish_backups(blog) == ["_cluster", "g_web"]
    skip_hours(blog, 24)
    assert finish_backups(blog) == EVERYTHING


@pytest.mark.parametrize("reason", ["test restore", "manual", "removed"])
def test_no_backup_is_attempted_without_a_plan(blog, reason: str) -> None:
    if reason == "test restore":
        blog.propose(lambda draft: draft.replace(copy_with(draft.cluster(), is_test_restore=True)))
    elif reason == "manual":
        blog.change_target(schedule="manual")
    else:
        blog.down()
        blog.change_target(is_default=False)
    skip_hours(blog, 2)
    assert (list_started(blog), blog.failures) == ([], [])


def test_label_that_names_a_missing_target_is_a_problem(blog) -> None:
    add_target(blog, "s3:host/other", "other")
    blog.deploy_blog(**{BACKUP.label: "other"})
    blog.propose(lambda draft: draft.delete(api.TABLE_BACKUP_TARGET, "other"))
    skip_hours(blog, 1)
    assert finish_backups(blog) == ["_cluster", "g_web"]
    assert "target doesn't exist" in blog.record().backup.error
    assert "the backup of g_data has failed" in blog.coverage("g_files").problem
    assert not blog.record("g_files").backup.whole_set_id


def test_state_is_read_by_a_manager_that_doesnt_store_it(blog) -> None:
    for number, node in ((2, "b"), (3, "a")):
        member = api.Member(id=str(number), raft_id=number, node_id=node)
        blog.request(objects.create(member, "user"))
    add_target(blog, "node:c", "near")
    blog.say_goodbye("b")
    key = back_up_state(blog, "near")
    assert [node for node, _ in blog.list_steps()] == ["a"]
    blog.propose(lambda draft: draft.delete(api.TABLE_MEMBER, "3"))
    blog.work()
    assert row_of(blog, key).error == "Node a is no longer a manager."


def test_states_backup_needs_no_free_manager(blog) -> None:
    blog.begin_backup()
    back_up_state(blog)
    blog.work(skip=has_action("prepare_repository"))
    assert list(blog.listed) == ["_cluster"]


def test_transfer_that_raises_is_tried_only_once(blog, monkeypatch) -> None:
    tried: list[str] = []

    def fail(_ctx, key: str) -> None:
        tried.append(key)
        raise ValueError

    monkeypatch.setattr(phases, "advance_set", fail)
    blog.expects_failures = True
    key = begin(blog, "backup", "g_data")
    blog.change_target(schedule="manual")
    assert tried == [key]
    monkeypatch.undo()
    blog.fail_over()
    blog.obey()
    assert finish_backups(blog) == ["g_db"]


def test_leader_continues_after_a_pass_that_was_full(blog, monkeypatch) -> None:
    monkeypatch.setattr("swarm.manager.core.transfers.work_queue._DECISIONS_PER_PASS", 1)
    blog.change_target(is_default=False)
    blog.back_up()
    blog.change_target(is_default=True)
    blog.deploy_blog(**{BACKUP_SCHEDULE.label: "manual"})
    skip_hours(blog, 4)
    assert list_started(blog) == ["_cluster", "g_web"]


def test_shared_volume_is_backed_up_on_time(blog) -> None:
    blog.deploy(db("g_data:/d"), db("g_data:/x", name="g_tool"), prune=True)
    blog.change_target(schedule="1 23 * * *")
    blog.pass_time(48)
    assert list_started(blog) == ["g_db"]


def test_overdue_state_still_comes_after_the_volumes(blog) -> None:
    blog.deploy(labelled(db("g_data:/d"), BACKUP_SCHEDULE.label, "30 0 * * *"), prune=True)
    blog.now += 2 * 3600
    blog.reconciler.extend_deadlines(2 * 3600)
    blog.pass_time(1)
    assert list_started(blog) == ["g_db"]


def test_part_that_was_just_backed_up_joins_its_stack(blog) -> None:
    begin(blog, "backup", "g_data")
    skip_hours(blog, 1.1)
    finish_backups(blog)
    assert [one.is_whole for one in list_sets(blog.found)] == [True]


@pytest.mark.parametrize(("waiting_max", "has_rows"), [(1, True), (0, False)])
def test_stack_waits_without_rows_if_the_queue_is_full(
    blog, monkeypatch, waiting_max, has_rows
) -> None:
    monkeypatch.setattr(backups, "_WAITING_MAX", waiting_max)
    begin(
        blog, "restore", "old", [api.VolumeBackup(id="b", volumes=["old"])], origin="offsite/g_db"
    )
    skip_hours(blog, 1)
    assert ("g_web" in list_started(blog)) == has_rows
    assert finish_backups(blog) == EVERYTHING


def test_volume_that_a_stack_only_reads_is_backed_up(blog) -> None:
    blog.deploy(db("h_data:/d", name="h_db"), name="h")
    reader = labelled(db("h_data:/d", name="g_reader"), BACKUP_SCHEDULE.label, "30 23 * * *")
    reader.task.container.mounts[0].read_only = True
    blog.deploy(reader)
    skip_hours(blog, 1)
    assert list_started(blog) == ["g_db", "g_reader", "g_web"]


def test_schedule_of_a_removed_writer_no_longer_counts(blog) -> None:
    admin = labelled(db("g_data:/d", name="g_admin"), BACKUP_SCHEDULE.label, "manual")
    blog.deploy(db("g_data:/d"), admin)
    skip_hours(blog, 1)
    assert finish_backups(blog) == ["_cluster", "g_web"]
    blog.remove_service(blog.task("g_admin").service_id)
    assert "g_db" in list_started(blog)


def test_imported_path_is_backed_up_once_it_has_a_reader(blog) -> None:
    add_rows(blog, record("g_site", writer="", adopted=True))
    reader = db("g_site:/d", name="g_reader", replicas=0)
    reader.task.container.mounts[0].read_only = True
    reader.task.container.mounts[0].volume_labels[PATH_LABEL] = "./site"
    blog.deploy(reader, prune=True)
    skip_hours(blog, 1)
    assert list_started(blog) == ["g_reader"]


def test_volume_of_another_slot_isnt_the_services_data(blog) -> None:
    blog.deploy(db("g_{{.Task.Slot}}:/d", name="g_x", replicas=0), prune=True)
    row = record("g_2", writer="g_x")
    row.writers.add(service_name="removed", slot=2)
    add_rows(blog, row)
    skip_hours(blog, 1)
    assert list_started(blog) == ["_cluster"]
    assert not blog.record("g_2").backup.planned_at_ns


@pytest.mark.parametrize(
    ("mounts", "is_paused"), [(["g_data:/d", "g_x:/x"], True), (["g_x:/d"], False)]
)
def test_service_waives_the_pause_only_for_its_own_volumes(blog, mounts, is_paused) -> None:
    photos = labelled(db("g_x:/d", name="g_photos"), SNAPSHOT_MAX_PAUSE.label, "0")
    blog.down()
    blog.deploy(db(*mounts, name="g_other"), photos)
    begin(blog, "backup", "g_x")
    blog.work(skip=has_action("back_up"))
    ((_, step),) = blog.list_steps()
    assert bool(step.back_up.max_pause_ns) == is_paused


@pytest.mark.parametrize(
    ("label", "value", "is_ignored"),
    [
        (BACKUP_SCHEDULE.label, "@hourly", True),
        (SNAPSHOT_BEFORE.label, "sync", True),
        (BACKUP_SCHEDULE.label, "@weekly", False),
        (BACKUP.label, "none", False),
    ],
)
def test_label_that_another_service_overrules_is_a_problem(blog, label, value, is_ignored) -> None:
    admin = labelled(db("g_data:/d", name="g_admin"), BACKUP_SCHEDULE.label, "@weekly")
    blog.deploy(labelled(db("g_data:/d"), label, value), admin)
    found = [label in text and "g_admin" in text for text in list_problems(blog)]
    assert found == [True] * is_ignored
