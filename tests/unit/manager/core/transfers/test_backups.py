"""The default target, coverage, series, and the backups and restores of stacks."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import backup_targets, series, stack, transfers
from swarm.manager.core.controlapi import node as nodes
from swarm.manager.core.controlapi.stack_backups import (
    list_sets,
)
from swarm.manager.core.controlapi.stack_restores import new_stack_undo
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.coverage import judge_state_coverage
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP, BACKUP_FOLDERS, BACKUP_SCHEDULE
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.transfers import has_ended
from tests.support.cores.data_cluster import db
from tests.support.cores.placement import labelled, lose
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


@pytest.fixture
def blog() -> Blog:
    blog = Blog()
    add_target(blog, "s3:host/bucket", is_default=None)
    blog.obey()
    return blog


def test_first_target_backs_up_the_stack_and_then_the_state(blog) -> None:
    assert not blog.list_steps(), "it waits for the night"
    skip_hours(blog, 24)
    blog.work()
    (made,) = list_sets(blog.found)
    assert made.is_whole
    assert blog.record().backup.whole_set_id == made.id
    assert blog.coverage().is_recent
    assert judge_state_coverage(blog.store, blog.now_ns).is_recent
    assert not list_problems(blog)


def test_backup_missed_while_all_were_off_waits_for_a_node(blog) -> None:
    blog.change_target(schedule="0 * * * *")
    for name in "abc":
        blog.say_goodbye(name)
    skip_hours(blog, 2)
    assert not blog.store.rows(api.Transfer)
    blog.silent.clear()  # The nodes return together, as the only machine of a cluster would.
    blog.pass_time(11)
    blog.work()
    assert blog.coverage().is_recent


def test_state_waits_for_the_volumes(blog) -> None:
    blog.change_target(schedule="* * * * *")
    skip_hours(blog, 0.1)
    assert not any(step.HasField("back_up_state") for _, step in blog.list_steps())


def test_second_target_takes_over_only_if_asked(blog) -> None:
    add_target(blog, "s3:host/other", "a-second", is_default=None)
    assert blog.coverage().planned_target == "offsite"
    second = copy_with(blog.store.get(api.BackupTarget, "a-second"), is_default=True)
    blog.request(backup_targets.store_target(blog.store, second, "user"))
    assert [row.name for row in blog.store.rows(api.BackupTarget) if row.is_default] == ["a-second"]


def test_change_that_ends_backups_says_so_and_is_a_problem(blog) -> None:
    blog.deploy_blog(**{BACKUP.label: "offsite"})
    blog.change_target(is_default=False)
    assert "g_db is no longer backed up" in blog.deploy_blog()
    assert "no longer backed up" in blog.coverage().problem
    blog.deploy_blog(**{BACKUP.label: "none"})
    assert not blog.coverage().problem


def test_service_with_the_label_none_is_left_out(blog) -> None:
    assert "g_db is no longer backed up" in blog.deploy_blog(**{BACKUP.label: "none"})
    skip_hours(blog, 24)
    blog.work()
    assert sorted(blog.listed) == ["_cluster", "g_web"]
    assert not list_problems(blog)


def test_hourly_volume_joins_the_stacks_backup_at_night(blog) -> None:
    blog.deploy_blog(**{BACKUP_SCHEDULE.label: "@hourly"})
    for _ in range(24):
        skip_hours(blog, 1)
        blog.work()
    assert [one.is_whole for one in list_sets(blog.found)] == [True]
    assert len(blog.listed["g_db"]) == 24


def test_frequent_volume_joins_even_at_another_minute(blog) -> None:
    blog.change_target(schedule="0 * * * *")
    blog.deploy_blog(**{BACKUP_SCHEDULE.label: "5,25,45 * * * *"})
    for _ in range(12):
        skip_hours(blog, 5 / 60)
        blog.work()
    assert [one.is_whole for one in list_sets(blog.found)] == [True]


def test_folder_is_named_or_backed_up(blog) -> None:
    blog.unnamed_data["g_db"] = ["/srv/photos"]
    photos = db("g_data:/d", "/srv/photos:/p", "/var/run/docker.sock:/s")
    assert "/srv/photos, which isn't backed up" in blog.deploy(photos)
    assert not blog.coverage("/srv/photos").planned_target
    with pytest.raises(InvalidRequest, match=BACKUP_FOLDERS.label):
        begin(blog, "backup", "/srv/photos")
    assert not blog.deploy(labelled(photos, BACKUP_FOLDERS.label, "/srv/photos"))
    blog.back_up()
    assert blog.coverage("/srv/photos").is_recent
    assert row_of(blog, blog.begin_restore()[0]).volumes == ["/srv/photos", "g_data"]


def test_backup_cant_put_files_at_another_path(blog) -> None:
    blog.back_up()
    blog.listed["g_db"][0].volumes.append("/etc")
    assert row_of(blog, blog.begin_restore()[0]).volumes == ["g_data"]


def test_part_cant_replace_another_services_volume(blog) -> None:
    blog.back_up()
    blog.listed["g_db"][0].volumes[:] = ["g_files"]
    rows = [row_of(blog, key) for key in blog.begin_restore()]
    assert [(row.repository, row.volumes) for row in rows] == [("g_web", ["g_files"])]


def test_backups_on_a_removed_node_are_gone() -> None:
    blog = Blog()
    add_target(blog, "node:c", is_default=None)
    blog.add_node("d")
    blog.propose(lambda draft: draft.replace(copy_with(blog.store.member(1), node_id="d")))
    blog.back_up()
    lose(blog, "c")
    assert blog.coverage().last_target
    assert not blog.coverage().is_recent
    with pytest.raises(InvalidRequest, match="stores the backups of the target offsite"):
        nodes.remove(blog.store, "c", True, "user")
    blog.request(nodes.remove(blog.store, "c", True, "user", abandon_volumes=True))
    assert not blog.coverage().last_target
    assert "was removed" in blog.coverage().problem


def test_damage_stays_until_a_full_check_passes(blog) -> None:
    blog.back_up()
    blog.begin_backup()
    assert all(step.prepare_repository.last_backup_id for _, step in blog.list_steps())
    blog.work(skip=has_action("back_up"), is_last_missing=True)
    blog.work(checked=True)
    assert "no longer had the previous backup" in blog.coverage().problem
    blog.back_up()
    assert blog.coverage().problem
    blog.begin_backup()
    blog.work(skip=has_action("back_up"))
    assert all(step.back_up.check_all for _, step in blog.list_steps())
    blog.work(checked=True)
    assert not blog.coverage().problem


def test_refused_repository_leaves_no_backup_to_show(blog) -> None:
    blog.back_up()
    blog.begin_backup()
    blog.work(is_last_missing=True, error="The repository is another one.")
    assert "It has no backup" in blog.coverage().problem


def test_other_volumes_in_a_group_begin_a_new_series(blog) -> None:
    blog.deploy(db("g_data:/d", "g_conf:/c"))
    first = row_of(blog, blog.back_up()).backup.series
    assert row_of(blog, blog.back_up()).backup.series == first
    blog.propose(lambda draft: draft.replace(records.as_empty(blog.record())))
    blog.propose(lambda draft: draft.replace(copy_with(blog.record(), created=True)))
    assert row_of(blog, blog.back_up()).backup.series != first
    with pytest.raises(InvalidRequest, match="g_data has started empty"):
        blog.begin_restore()


def fail_after_upload(blog: Blog) -> None:
    blog.begin_backup()
    blog.work(skip=has_action("back_up"))
    blog.work(error="connection reset")
    blog.pass_time(1)


def test_failed_first_backup_isnt_taken_for_lost_data(blog) -> None:
    fail_after_upload(blog)
    fail_after_upload(blog)
    latest = blog.back_up()
    assert row_of(blog, blog.begin_restore()[0]).backup.part.set_id == latest


def test_failed_backup_of_empty_volume_hides_no_loss(blog) -> None:
    blog.back_up()
    blog.propose(lambda draft: draft.replace(records.as_empty(blog.record())))
    blog.propose(lambda draft: draft.replace(copy_with(blog.record(), created=True)))
    fail_after_upload(blog)
    blog.back_up()
    with pytest.raises(InvalidRequest, match="g_data has started empty"):
        blog.begin_restore()


def test_restore_after_only_failed_backups_asks_nothing(blog) -> None:
    good = blog.back_up()
    blog.propose(lambda draft: draft.replace(records.as_empty(blog.record())))
    blog.propose(lambda draft: draft.replace(copy_with(blog.record(), created=True)))
    blog.begin_backup()
    blog.work(error="no route to host")
    assert row_of(blog, blog.begin_restore()[0]).backup.part.set_id == good


def test_empty_backup_stays_in_doubt_until_the_next_backup(blog) -> None:
    good = blog.back_up()
    blog.propose(lambda draft: draft.replace(records.as_empty(blog.record())))
    blog.propose(lambda draft: draft.replace(copy_with(blog.record(), created=True)))
    blog.back_up()
    blog.begin_restore(backup_id=good)
    blog.work()
    with pytest.raises(InvalidRequest, match="g_data has started empty"):
        blog.begin_restore()
    latest = blog.back_up()
    assert row_of(blog, blog.begin_restore()[0]).backup.part.set_id == latest


@pytest.mark.parametrize("others", [[], [db("g_files:/d", name="g_renamed")]])
def test_backup_stays_whole_after_a_service_is_removed(blog, others) -> None:
    key = blog.back_up()
    blog.deploy(db("g_data:/d"), *others, prune=True)
    blog.back_up()
    rows = [row_of(blog, one) for one in blog.begin_restore(backup_id=key)]
    assert [(row.volumes, row.warning) for row in rows] == [(["g_data"], ""), (["g_files"], "")]


def test_removed_stack_leaves_another_stacks_volumes_alone(blog) -> None:
    blog.back_up()
    blog.down()
    spec = db("g_old_data:/d", name="g_old_db")
    request = api.DeployStackRequest(name="g_old", services=[spec])
    blog.submit(stack.deploy(blog.store, request, blog.ids, blog.now_ns, "ann")[0])
    begin(blog, "backup", "g_old_data")
    blog.work()
    assert [at.repository for at in blog.found] == ["g_db", "g_web"]


def test_latest_set_wins_and_a_newer_single_backup_is_named(blog) -> None:
    blog.deploy_blog(**{BACKUP_SCHEDULE.label: "manual"})
    blog.back_up()
    skip_hours(blog, 24)
    blog.work()
    blog.pass_time(1)
    begin(blog, "backup", "g_data")
    blog.work()
    row = row_of(blog, blog.begin_restore()[0])
    assert row.backup.part.set_id == list_sets(blog.found)[1].id
    assert "newer backup of only g_data" in row.warning


def test_global_service_forgets_a_removed_node(blog) -> None:
    blog.deploy(db("g_logs:/d", name="g_log", replicas=None))
    blog.back_up()
    lose(blog, "a")
    blog.request(nodes.remove(blog.store, "a", True, "user", abandon_volumes=True))
    blog.pass_time(12)
    rows = [row_of(blog, key) for key in blog.begin_restore()]
    assert [row.backup.hostname for row in rows if row.volumes == ["g_logs"]] == ["b"]
    blog.work()
    blog.back_up()
    assert list_sets(blog.found)[-1].is_whole


def test_stack_whose_parts_have_all_failed_is_retried_together(blog) -> None:
    skip_hours(blog, 24)
    blog.work(error="The target is down.")
    skip_hours(blog, 1.1)
    blog.work()
    assert [one.is_whole for one in list_sets(blog.found)] == [True]


def test_schedule_returns_when_the_reader_that_set_it_goes(blog) -> None:
    reader = labelled(db("g_data:/x", name="g_reader"), BACKUP_SCHEDULE.label, "manual")
    reader.task.container.mounts[0].read_only = True
    blog.deploy(db("g_data:/d"), reader, prune=True)
    skip_hours(blog, 24)
    blog.deploy(db("g_data:/d"), prune=True)
    skip_hours(blog, 2)
    blog.work()
    assert blog.coverage().is_recent


def test_only_ended_series_are_pruned(blog) -> None:
    old = row_of(blog, blog.back_up()).backup
    blog.begin_restore()
    blog.work()
    begin(blog, "backup", "g_data")
    blog.work()
    assert old.series in series.list_living_series(blog.store, "g_db", [old]), "it is whole"
    new = row_of(blog, blog.back_up()).backup
    origin, request = (
        (blog.store.get(api.BackupTarget, "offsite"), "g_db"),
        api.PruneBackupsRequest(),
    )
    assert series.choose_pruned(blog.store, request, origin, [old, new]) == [old]
    request.series.append(new.series)
    with pytest.raises(InvalidRequest, match="hasn't ended"):
        series.choose_pruned(blog.store, request, origin, [old, new])


def test_latest_is_the_backup_that_the_record_names(blog) -> None:
    named = row_of(blog, blog.back_up()).backup
    forged = copy_with(named, id="forged", taken_at_ns=named.taken_at_ns + 1)
    with pytest.raises(InvalidRequest, match="no longer in its target"):
        begin(blog, "restore", "g_data", [forged])
    row = row_of(blog, begin(blog, "restore", "g_data", [named, forged]))
    assert row.backup.id == named.id
    assert "keep their newer data: g_files" in row.warning


def test_restored_cluster_takes_a_later_backup_of_its_series(blog) -> None:
    blog.back_up()
    old = [copy_with(blog.record(name)) for name in ("g_data", "g_files")]
    later = blog.back_up()
    for row in old:
        row.meta.CopyFrom(blog.record(row.name).meta)
        row.backup.incarnation = 7
        blog.propose(lambda draft, row=row: draft.replace(row))
    assert row_of(blog, blog.begin_restore()[0]).backup.part.set_id == later


def test_no_part_resumes_before_all_have_paused(blog) -> None:
    keys = blog.begin_backup()
    blog.work(skip=lambda node, step: node == "b" and step.back_up.barrier.stage > 0)
    assert {row_of(blog, key).barrier.stage for key in keys} == {api.BACKUP_STAGE_PAUSE}


def test_part_that_hangs_holds_up_the_others_only_for_a_while(blog) -> None:
    blog.change_target(schedule="manual")
    whole = blog.back_up()
    fast, slow = blog.begin_backup()
    blog.work(skip=has_action("back_up", "b"))
    assert not has_ended(row_of(blog, fast))
    skip_hours(blog, 2.1)
    blog.work(skip=has_action("back_up", "b"))
    assert has_ended(row_of(blog, fast))
    blog.work()
    assert not row_of(blog, slow).error
    assert "g_files has missed the common pause" in blog.coverage().problem
    row = row_of(blog, blog.begin_restore()[0])
    assert row.backup.part.set_id == whole
    assert "is newer, but is incomplete" in row.warning


def test_failed_part_is_retried_without_pausing_the_rest(blog) -> None:
    lose(blog, "b")
    skip_hours(blog, 24)
    blog.work()
    assert blog.coverage().is_recent
    blog.revive("b")
    skip_hours(blog, 1.1)
    blog.work()
    assert blog.coverage("g_files").is_recent
    assert len(blog.listed["g_db"]) == 1


def test_restore_doesnt_wait_for_other_datas_backups(blog) -> None:
    blog.back_up()
    blog.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    blog.deploy(*(db(f"g_{name}:/d", name=f"g_{name}") for name in ("x", "y")))
    for name in ("g_x", "g_y"):
        begin(blog, "backup", name)
    key = begin(blog, "restore", "g_data", blog.listed["g_db"])
    blog.work(skip=has_action("back_up"))
    assert has_ended(row_of(blog, key))


def test_stack_stops_only_after_all_downloads_and_starts_after_all_installs(blog) -> None:
    blog.back_up()
    blog.begin_restore()
    blog.work(skip=has_action("download", "b"))
    assert blog.task("g_db")
    blog.work(skip=has_action("install", "b"))
    assert not blog.running(blog.store.service_by_name("g_db").id)
    blog.work()
    assert blog.task("g_db")


def test_failed_install_reverts_the_other_parts(blog) -> None:
    blog.back_up()
    keys = blog.begin_restore()
    blog.work(skip=has_action("install", "b"))
    blog.work(skip=has_action("revert"), error="no space left")
    assert sorted(node for node, _ in blog.list_steps()) == ["a", "b"]
    assert not blog.running(blog.store.service_by_name("g_db").id)
    blog.work()
    assert all("no space left" in row_of(blog, key).error for key in keys)
    assert blog.record().backup.series, "the data hasn't changed"


def test_restore_that_waits_for_a_lost_node_can_be_cancelled(blog) -> None:
    blog.back_up()
    first, second = blog.begin_restore()
    blog.work(skip=has_action("install", "b"))
    with pytest.raises(InvalidRequest, match="replacing the data now"):
        transfers.cancel(blog.store, first, "user")
    lose(blog, "b")
    blog.request(transfers.cancel(blog.store, first, "user"))
    blog.work()
    assert blog.task("g_db")
    assert "may now be in the kept folder" in row_of(blog, second).error


def test_undo_brings_back_the_kept_folder_of_each_part(blog) -> None:
    blog.back_up()
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, stack="g", undo=True)
    with pytest.raises(InvalidRequest, match="No restore of stack g"):
        new_stack_undo(blog.store, request, blog.ids, [])
    blog.begin_restore()
    blog.work()
    rows = map(blog.record, ("g_data", "g_files"))
    kept = [
        api.KeptFolder(id=r.restored.kept_id, volumes=[r.name], node_id=r.node_id) for r in rows
    ]
    undone = new_stack_undo(blog.store, request, blog.ids, kept)
    assert {(row.kept_id, row.to_node_id) for row in undone} == {(k.id, k.node_id) for k in kept}
    blog.change_records(lambda row: row.name == "g_data" and row.ClearField("restored"))
    with pytest.raises(InvalidRequest, match="can't be undone"):
        new_stack_undo(blog.store, request, blog.ids, kept)


def test_restore_as_another_stack_leaves_shared_volumes_alone(blog) -> None:
    blog.deploy(db("g_data:/d", "external:/e"))
    blog.back_up()
    rows = [row_of(blog, key) for key in blog.begin_restore(as_name="test")]
    assert [(row.volumes, row.to_node_id) for row in rows] == [
        (["test_data"], "a"),
        (["test_files"], "b"),
    ]
    assert "external of a isn't restored" in rows[0].warning


def test_copy_never_replaces_the_folder_of_its_original(blog) -> None:
    for name in ("g", "test"):
        spec = db(f"{name}_data:/d", name=f"{name}_db")
        spec.task.container.mounts[0].volume_options.update(o="bind", device="/srv/data")
        spec.task.placement.constraints.append("node.hostname==a")
        blog.deploy(spec, name=name)
    blog.back_up()
    with pytest.raises(InvalidRequest, match="/srv/data, which has the data of g_data"):
        blog.begin_restore(as_name="test")
    key, *_ = blog.begin_restore(as_name="new")
    assert "Stack g writes to /srv/data. Don't bind" in row_of(blog, key).warning


def test_lost_node_gets_both_offers_and_the_stack_comes_back(blog) -> None:
    blog.back_up()
    lose(blog, "b")
    advice = blog.pending(blog.store.service_by_name("g_web").id)
    assert "volume restore g_files" in advice
    assert "stack restore g" in advice
    blog.begin_restore()
    blog.work()
    assert blog.task("g_web").node_id == "a"


def test_restore_adds_no_key_to_a_repository_that_may_be_swapped(blog) -> None:
    blog.back_up()
    blog.begin_restore(as_name="test")
    uses = {step.prepare_repository.use for _, step in blog.list_steps()}
    assert uses == {api.REPOSITORY_USE_READ}


def test_a_test_restore_writes_to_no_target(blog) -> None:
    blog.back_up()
    cluster = copy_with(blog.store.cluster(), is_test_restore=True)
    blog.propose(lambda draft: draft.replace(cluster))
    skip_hours(blog, 48)
    assert not blog.list_steps()
    for request in (blog.begin_backup, lambda: begin(blog, "backup", "g_data")):
        with pytest.raises(InvalidRequest, match="test restore"):
            request()
    blog.begin_restore()
    uses = {step.prepare_repository.use for _, step in blog.list_steps()}
    assert uses == {api.REPOSITORY_USE_READ}


def test_imported_path_is_backed_up_if_it_is_only_read():
    blog = Blog()
    reader = db("g_files:/d", name="g_reader")
    reader.task.container.mounts[0].read_only = True
    reader.task.container.mounts[0].volume_labels[PATH_LABEL] = "./files"
    blog.deploy(db("g_data:/d"), reader, prune=True)
    add_target(blog, "s3:host/bucket", is_default=None)
    skip_hours(blog, 25)
    blog.work()
    assert blog.coverage("g_files").is_recent
    assert "g_files" in blog.listed["g_reader"][0].volumes


def test_group_that_loses_a_volume_begins_a_new_series(blog) -> None:
    blog.deploy(db("g_data:/d", "g_conf:/c"))
    first = row_of(blog, blog.back_up()).backup.series
    blog.update_service(blog.task().service_id, db("g_data:/d"))
    blog.obey()
    begin(blog, "backup", "g_data")
    blog.work()
    assert blog.record().backup.series != first


def test_restore_of_one_volume_of_a_group_begins_a_series(blog) -> None:
    blog.deploy(db("g_data:/d", "g_conf:/c"))
    first = row_of(blog, blog.back_up()).backup
    begin(blog, "restore", "g_data", [first], as_name="g_data")
    blog.work()
    assert row_of(blog, blog.back_up()).backup.series != first.series


def test_backup_that_waited_for_a_restore_begins_a_series(blog) -> None:
    first = row_of(blog, blog.back_up()).backup
    blog.begin_backup()
    waiting, *_ = blog.begin_backup()
    blog.begin_restore()  # The running backup gives way, and the restore overtakes the other.
    assert row_of(blog, waiting).phase == api.TRANSFER_PHASE_WAITING
    blog.work()
    later = row_of(blog, waiting).backup
    assert later.volumes == first.volumes, "it has succeeded"
    assert later.series != first.series


def test_restore_asks_until_a_user_accepts_the_emptied_data(blog) -> None:
    blog.back_up()
    blog.propose(lambda draft: draft.replace(records.as_empty(blog.record())))
    blog.propose(lambda draft: draft.replace(copy_with(blog.record(), created=True)))
    first, latest = blog.back_up(), blog.back_up()
    with pytest.raises(InvalidRequest, match="g_data has started empty"):
        blog.begin_restore()
    blog.begin_restore(backup_id=first)
    blog.work()
    assert row_of(blog, blog.begin_restore()[0]).backup.part.set_id == latest


def test_failed_backup_leaves_the_previous_one_valid(blog) -> None:
    blog.back_up()
    fail_after_upload(blog)
    assert blog.coverage().is_recent
    assert (blog.record().backup.warning, blog.record("g_files").backup.warning) == ("", "")
    assert not blog.failures


def test_cancelled_backup_isnt_reported_as_incomplete(blog) -> None:
    first, second = blog.begin_backup()
    blog.work(skip=lambda node, step: node == "b" and step.back_up.barrier.stage > 1)
    assert has_ended(row_of(blog, first))
    blog.request(transfers.cancel(blog.store, second, "user"))
    assert not blog.coverage().problem


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_restore_that_ends_early_has_nothing_to_revert(blog, is_cancelled: bool) -> None:
    blog.back_up()
    keys = blog.begin_restore()
    blog.work(skip=has_action("download", "b"))
    if is_cancelled:
        blog.request(transfers.cancel(blog.store, keys[0], "user"))
        expected = ["A user has cancelled it."] * 2
    else:
        blog.work(skip=has_action("revert"), error="full")
        expected = ["The restore of g_files has failed. On b: full", "On b: full"]
    assert [row_of(blog, key).error for key in keys] == expected


@pytest.mark.parametrize("fault", ["error", "removed", "down"])
def test_failed_revert_says_where_the_old_data_is(blog, fault: str) -> None:
    blog.back_up()
    keys = blog.begin_restore()
    blog.work(skip=has_action("install", "b"))
    blog.work(skip=has_action("revert"), error="full")
    blog.work(skip=has_action("revert", "b"))
    if fault == "error":
        blog.work(error="read-only")
    elif fault == "removed":
        blog.remove_node("b")
    else:
        blog.say_goodbye("b")
        assert not has_ended(row_of(blog, keys[1])), "only b can bring its data back"
        blog.request(transfers.cancel(blog.store, keys[1], "user"))
    assert ["kept folder" in row_of(blog, key).error for key in keys] == [False, True]


def test_revert_doesnt_wait_for_a_lost_node_without_old_data(blog) -> None:
    blog.back_up()
    first, second = blog.begin_restore(as_name="test")
    blog.work(skip=has_action("install", "b"))
    blog.say_goodbye("b")
    assert row_of(blog, second).error.startswith("Node b, which gets the data, is down.")
    assert not has_ended(row_of(blog, first))


def test_new_cluster_records_the_set_that_it_has_restored(blog) -> None:
    key = blog.back_up()
    blog.change_records(lambda row: row.ClearField("backup"))
    blog.listed["g_db"][0].volumes.append("g_extra")
    blog.say_goodbye("b")
    blog.begin_restore()
    blog.work()
    rows = [blog.record(name) for name in ("g_data", "g_extra", "g_files")]
    assert {row.backup.whole_set_id for row in rows} == {key}
    assert [bool(row.restored.kept_id) for row in rows] == [True, False, False]


def test_lost_replicas_are_restored_on_different_nodes(blog) -> None:
    blog.deploy(db("g_own:/d", name="g_pair", replicas=2), prune=True)
    blog.back_up()
    for lost, new in ("ad", "be"):
        blog.say_goodbye(lost)
        blog.add_node(new)
    assert sorted(row_of(blog, key).to_node_id for key in blog.begin_restore()) == ["d", "e"]


def test_copy_of_a_stack_may_bind_another_folder(blog) -> None:
    for name in ("g", "test"):
        spec = db(f"{name}_data:/d", name=f"{name}_db")
        spec.task.container.mounts[0].volume_options.update(o="bind", device=f"/srv/{name}")
        spec.task.placement.constraints.append("node.hostname==a")
        blog.deploy(spec, name=name)
    blog.back_up()
    assert row_of(blog, blog.begin_restore(as_name="test")[0]).volumes == ["test_data"]


def test_restore_over_an_abandoned_volume_cant_be_undone(blog) -> None:
    blog.back_up()
    for lost, other in ("ba", "ab"):
        blog.revive(other)
        blog.say_goodbye(lost)
        blog.begin_restore()
        blog.work()
    record = blog.record("g_files")
    assert (record.node_id, record.restored.kept_id) == ("b", "")


def test_shared_volume_has_only_one_repository(blog) -> None:
    blog.deploy(db("g_data:/d"), labelled(db("g_data:/d", name="g_tool"), BACKUP.label, "none"))
    blog.back_up()
    assert [origin.repository for origin in blog.found] == ["g_db", "g_web"]


def test_folder_is_restored_despite_a_namesake_elsewhere(blog) -> None:
    blog.unnamed_data["g_db"] = ["/srv"]
    blog.deploy(labelled(db("g_data:/d", "/srv:/x"), BACKUP_FOLDERS.label, "/srv"))
    blog.back_up()
    keys = blog.begin_restore()
    add_rows(blog, record("/srv", "c", "unrelated"))
    blog.propose(lambda draft: draft.delete(api.TABLE_VOLUME_RECORD, "/srv@a"))
    blog.work()
    assert [row_of(blog, key).error for key in keys] == ["", ""]
