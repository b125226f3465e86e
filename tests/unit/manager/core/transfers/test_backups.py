"""A backup is one snapshot of a dataset. It comes on time, or is a problem."""

import pytest

from swarm import api
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.data import backup_targets, series, volumes
from swarm.manager.core.datasets.coverage import judge_state_coverage, judge_volumes
from swarm.manager.core.datasets.policy import list_saved
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.transfers import steps
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.model.messages import copy_with
from swarm.model.services import settings
from swarm.model.services.settings import BACKUP, BACKUP_KEEP, BACKUP_SCHEDULE
from swarm.model.transfers import STATE_REPOSITORY
from tests.support.cores.data_cluster import (
    PASSWORD,
    DataCluster,
    add_target,
    cluster_with_rows,
    db,
    shop,
    shop_specs,
)
from tests.support.cores.placement import labelled

pytestmark = pytest.mark.story


def deploy_with(cluster: DataCluster, web: dict[str, str], **database: str) -> None:
    specs = shop_specs()
    for spec, labels in zip(specs, (database, web), strict=True):
        spec.annotations.labels.update(labels)
    cluster.deploy(*specs)


def nightly() -> DataCluster:
    cluster = shop(target=False)
    add_target(cluster)
    return cluster


def count_backups(cluster: DataCluster, name: str = "g") -> int:
    return len(cluster.repositories.get(name, ()))


def coverage_of(cluster: DataCluster, name: str = "g_data") -> api.Coverage:
    return judge_volumes(cluster.store, cluster.dataset(name), cluster.now_ns)[name]


def test_backup_has_all_volumes_and_names_its_release() -> None:
    cluster, reader = shop(), db("g_media:/d", name="g_proxy")
    reader.task.container.mounts[0].read_only = True
    cluster.deploy(*shop_specs(), db(name="g_redis"), reader)
    task, row = cluster.task(), cluster.transfer("backup")
    assert row.backup.volumes == ["g_data", "g_files", "g_media", "g_redis.d"]
    assert (row.backup.release, row.backup.hostname, row.repository) == (2, "a", "g")
    assert (cluster.task(), cluster.dataset().backup.last) == (task, row.backup)
    assert (coverage_of(cluster).is_recent, coverage_of(cluster).last_target) == (True, "offsite")


def test_only_a_manager_gets_the_users_password() -> None:
    cluster = shop()
    cluster.transfer("backup")
    (manager, prepare), (worker, back_up) = cluster.done
    assert (manager, worker, prepare.prepare_repository.repository.password) == ("m", "a", PASSWORD)
    assert back_up.back_up.repository.password == prepare.prepare_repository.key
    assert PASSWORD not in f"{back_up}{list(cluster.store.rows(api.Transfer))}"
    assert not steps.assignments_of_node(cluster.store, "a").datasets[0].HasField("backup")


def test_labels_set_each_services_pause_and_commands() -> None:
    cluster, pause = shop(), settings.SNAPSHOT_MAX_PAUSE.label
    labels = {pause: "9s", settings.SNAPSHOT_BEFORE.label: "dump", BACKUP_KEEP.label: "last=2"}
    deploy_with(cluster, {pause: "0", settings.SNAPSHOT_AFTER.label: "tidy"}, **labels)
    cluster.transfer("backup")
    step = cluster.last_step("back_up").back_up
    assert (step.max_pause_ns, step.live_volumes, step.keep) == (
        9 * 10**9,
        ["g_files"],
        {"last": 2},
    )
    assert [(one.task_id, one.before, one.after) for one in step.commands] == [
        (cluster.task().id, "dump", ""),
        (cluster.task("g_web").id, "", "tidy"),
    ]


def test_label_none_leaves_out_only_that_services_volume() -> None:
    cluster = shop()
    deploy_with(cluster, {BACKUP.label: "none"})
    assert cluster.transfer("backup").backup.volumes == ["g_data"]
    left_out = coverage_of(cluster, "g_files")
    assert (left_out.is_excluded, left_out.planned_target, left_out.last_target) == (True, "", "")
    cluster.deploy(shop_specs()[0], prune=True)
    assert cluster.transfer("backup").backup.volumes == ["g_data"]
    cluster.deploy(labelled(shop_specs()[0], BACKUP.label, "none"))
    with pytest.raises(InvalidRequest, match="nothing to back up"):
        cluster.plan("backup")
    assert cluster.list_problems() == []


def test_volume_of_a_removed_service_stays_in_the_backups() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.down()
    assert cluster.transfer("backup").backup.volumes == ["g_data", "g_files"]


def test_full_volume_is_a_problem_until_it_has_room() -> None:
    cluster = shop(target=False)
    dataset, tracker, seconds = cluster.dataset(), ProblemTracker(), iter(range(0, 60, 10))

    def report(name: str) -> list[str]:
        node = copy_with(cluster.store.node(dataset.node_id))
        node.description.data.full_volumes[dataset.generation.id] = name
        cluster.propose(lambda draft: draft.replace(node))
        list(tracker.refresh(cluster.store, cluster.now_ns + next(seconds) * 10**9))
        return [one.text for one in tracker.list_problems() if one.id.startswith("full")]

    assert report("") == []
    (text,) = report("g_data")
    assert text.startswith("The volume g_data on a is full, so writes to it fail.")
    assert report("") == report("of_another_stack") == []


def test_replicas_take_turns_and_fail_by_themselves() -> None:
    cluster = cluster_with_rows(replicas=2)
    add_target(cluster, schedule="manual")
    cluster.held.add("back_up")
    cluster.transfer("backup")
    phases = sorted(row.phase for row in cluster.store.rows(api.Transfer))
    assert phases == [api.TRANSFER_PHASE_WAITING, api.TRANSFER_PHASE_COPYING]
    cluster.release_steps()
    assert len({one.series for one in cluster.repositories["g"]}) == 2
    cluster.lose("b")
    cluster.transfer("backup")
    assert count_backups(cluster) == 3
    assert any("Node b, which has the data, is down" in text for text in cluster.list_problems())


def test_schedule_backs_up_the_data_and_then_the_state() -> None:
    cluster = nightly()
    cluster.held.add("back_up")
    cluster.skip_hours(1)
    assert not cluster.store.rows(api.Transfer)
    cluster.fail_over()
    cluster.skip_hours(2)
    assert [row.repository for row in cluster.store.rows(api.Transfer)] == ["g"]
    cluster.release_steps()
    assert [count_backups(cluster, name) for name in ("g", STATE_REPOSITORY)] == [1, 1]
    assert judge_state_coverage(cluster.store, cluster.now_ns).is_recent
    cluster.skip_hours(24)
    cluster.pass_time(12)
    assert [count_backups(cluster, name) for name in ("g", STATE_REPOSITORY)] == [2, 2]


def test_state_waits_only_three_hours_for_a_dataset() -> None:
    cluster = nightly()
    cluster.held.add("back_up")
    for hours, count in ((2, 0), (2, 0), (1, 1)):
        cluster.skip_hours(hours)
        assert count_backups(cluster, STATE_REPOSITORY) == count


def test_removed_stack_gets_no_scheduled_backup() -> None:
    cluster = nightly()
    cluster.down()
    cluster.skip_hours(100)
    cluster.deploy(*shop_specs())
    assert (count_backups(cluster), cluster.list_problems()) == (0, [])


def test_label_of_one_service_sets_the_stacks_schedule() -> None:
    cluster = shop()
    deploy_with(cluster, {BACKUP_SCHEDULE.label: "@hourly"})
    cluster.skip_hours(1)
    assert cluster.repositories["g"][0].volumes == ["g_data", "g_files"]


def test_failed_backup_is_a_problem_and_is_retried() -> None:
    cluster = nightly()
    cluster.transfer("backup")
    cluster.result_by_action["back_up"] = {"error": "no\x1b room"}
    cluster.skip_hours(2)
    (problem,) = cluster.list_problems()
    assert problem == (
        "The backup of the data of stack g failed. On a: no  room. "
        "It has a backup from 2 hours ago."
    )
    cluster.result_by_action.clear()
    cluster.skip_hours(0.9)
    assert count_backups(cluster) == 1
    cluster.skip_hours(0.2)
    assert (count_backups(cluster), cluster.list_problems()) == (2, [])


def test_cancelled_backup_is_no_problem_and_isnt_repeated() -> None:
    cluster = nightly()
    cluster.held.add("back_up")
    cluster.skip_hours(2)
    cluster.cancel(next(row for row in cluster.store.rows(api.Transfer) if row.repository == "g"))
    cluster.release_steps()
    cluster.skip_hours(3)
    assert (count_backups(cluster), cluster.list_problems()) == (0, [])


def test_backups_continue_after_a_wrong_clock_is_set_back() -> None:
    cluster = nightly()
    cluster.skip_hours(1000)
    cluster.skip_hours(-1000)
    assert count_backups(cluster) == 2


def test_hanging_backup_makes_the_data_overdue() -> None:
    cluster = nightly()
    cluster.transfer("backup")
    cluster.held.add("back_up")
    cluster.skip_hours(47)
    assert (coverage_of(cluster).is_recent, coverage_of(cluster).problem) == (True, "")
    cluster.skip_hours(2)
    assert not coverage_of(cluster).is_recent
    assert (
        "is overdue. It has a backup from 2 days ago. Run `swarmctl backup create g`"
        in coverage_of(cluster).problem
    )


def test_few_of_many_due_backups_wait_in_the_store() -> None:
    cluster = DataCluster()
    add_target(cluster)
    cluster.deploy(db(replicas=40))
    cluster.held.add("back_up")
    cluster.skip_hours(2)
    assert len(cluster.store.rows(api.Transfer)) <= 20
    cluster.release_steps()
    cluster.pass_time(12)
    assert count_backups(cluster) == 40


@pytest.mark.parametrize("change", ["no default", "label"])
def test_backups_that_end_or_cant_start_are_a_problem(change: str) -> None:
    cluster = shop()
    if change == "label":
        deploy_with(cluster, {BACKUP.label: "typo"})
    else:
        target = copy_with(cluster.store.get(api.BackupTarget, "offsite"), is_default=False)
        cluster.submit(objects.replace(target, "ann"))
    (problem,) = cluster.list_problems()
    assert ("target typo doesn't exist" if change == "label" else "no longer backed up") in problem


def test_label_on_a_service_without_data_is_a_problem() -> None:
    cluster, spec = DataCluster(), labelled(db(), BACKUP.label, "offsite")
    add_target(cluster)
    spec.task.container.image = "web"
    cluster.deploy(spec)
    assert "this service has no volume" in cluster.list_problems()[0]


def test_target_on_a_node_has_that_nodes_fate() -> None:
    cluster = shop(target=False)
    add_target(cluster, "node:b", schedule="manual")
    cluster.transfer("backup")
    cluster.lose("b")
    assert (coverage_of(cluster).last_target, coverage_of(cluster).is_recent) == ("offsite", False)
    with pytest.raises(InvalidRequest, match="Node b, which stores the target offsite, is down"):
        cluster.plan("backup")
    cluster.remove_node("b")
    assert not coverage_of(cluster).last_target
    assert "the node of offsite was removed" in coverage_of(cluster).problem


def test_target_on_the_datas_own_node_is_refused() -> None:
    cluster = shop(target=False)
    add_target(cluster, "node:a", schedule="manual")
    with pytest.raises(InvalidRequest, match="would be lost together with the data"):
        cluster.plan("backup")
    assert "Run `swarmctl volume move g`" in cluster.list_problems()[0]


def test_plan_refuses_if_one_replica_is_on_the_targets_node() -> None:
    cluster = DataCluster()
    cluster.deploy(db("g_data:/d", replicas=None))
    add_target(cluster, "node:a", schedule="manual")
    with pytest.raises(InvalidRequest, match=r"on a can't be backed up.*create --node b g"):
        cluster.plan("backup", dry_run=True)
    assert len(cluster.plan("backup", node="b", dry_run=True)) == 1
    # The request itself still saves what it can.
    assert len(cluster.plan("backup")) == 2
    cluster.lose("b")
    with pytest.raises(InvalidRequest, match="can't be backed up"):
        cluster.plan("backup")


def test_backup_to_another_target_expires_nothing() -> None:
    cluster = shop()
    add_target(cluster, "s3:host/other", "second")
    cluster.transfer("backup", target="second")
    assert not cluster.last_step("back_up").back_up.keep
    cluster.transfer("backup")
    assert cluster.last_step("back_up").back_up.keep
    assert not cluster.last_step("prepare_repository").prepare_repository.last_backup_id


def test_lost_backup_is_damage_until_a_full_check_passes() -> None:
    cluster = shop()
    cluster.result_by_action["back_up"] = {"checked": True}
    first = cluster.transfer("backup")
    cluster.transfer("backup", "g_data")
    assert not cluster.last_step("back_up").back_up.check
    cluster.result_by_action = {"back_up": {"damage": "Bad pack.", "warning": "Odd."}}
    assert cluster.transfer("backup").warning == "Bad pack. Odd."
    assert "may be lost. Bad pack." in coverage_of(cluster).problem
    cluster.result_by_action = {"prepare_repository": {"is_last_missing": True, "error": "No."}}
    cluster.transfer("backup")
    assert cluster.last_step("prepare_repository").prepare_repository.last_backup_id not in (
        "",
        first.backup.id,
    )
    assert not coverage_of(cluster).last_target
    cluster.result_by_action = {"back_up": {"checked": True}}
    cluster.transfer("backup")
    assert (cluster.last_step("back_up").back_up.check_all, cluster.list_problems()) == (True, [])
    cluster.skip_hours(8 * 24)
    cluster.transfer("backup")
    step = cluster.last_step("back_up").back_up
    assert (step.check, step.check_all) == (True, False)


KEY_IDS = api.KeyIds(of_password="a" * 8, of_key="b" * 64)


def test_each_step_learns_which_key_file_to_try() -> None:
    cluster = shop()
    cluster.result_by_action["prepare_repository"] = {"key_ids": KEY_IDS}
    row = cluster.transfer("backup")
    assert cluster.last_step("prepare_repository").prepare_repository.key_hint == ""
    assert cluster.last_step("back_up").back_up.repository.key_hint == KEY_IDS.of_key
    cluster.transfer("restore")
    assert cluster.last_step("download").download.repository.key_hint == KEY_IDS.of_key
    cluster.result_by_action["prepare_repository"] = {"key_ids": copy_with(KEY_IDS, of_key="\0")}
    cluster.transfer("backup")
    prepare = cluster.last_step("prepare_repository").prepare_repository
    assert (prepare.repository.key_hint, prepare.key_hint) == (KEY_IDS.of_password, KEY_IDS.of_key)
    target = cluster.store.get(api.BackupTarget, row.target_id)
    assert steps.open_as_owner(cluster.store, target, "g").key_hint == ""


@pytest.mark.parametrize("field", ["of_password", "of_key"])
def test_malformed_key_id_is_not_stored(field) -> None:
    cluster = shop()
    key_ids = copy_with(KEY_IDS, **{field: "../config"})
    cluster.result_by_action["prepare_repository"] = {"key_ids": key_ids}
    assert not cluster.transfer("backup").HasField("key_ids")


def test_key_ids_belong_to_their_target() -> None:
    cluster = shop()
    cluster.result_by_action["prepare_repository"] = {"key_ids": KEY_IDS}
    row = cluster.transfer("backup")
    target = cluster.store.get(api.BackupTarget, row.target_id)
    assert steps.open_as_owner(cluster.store, target, row.repository).key_hint == "a" * 8
    other = copy_with(target, id="other")
    assert steps.open_as_owner(cluster.store, other, row.repository).key_hint == ""


def test_backup_of_the_state_learns_its_key_files() -> None:
    cluster = shop()
    cluster.result_by_action["back_up_state"] = {"key_ids": KEY_IDS}
    for _ in range(2):
        cluster.transfer("state_backup", STATE_REPOSITORY)
    step = cluster.last_step("back_up_state").back_up_state
    assert (step.repository.key_hint, step.key_hint) == (KEY_IDS.of_password, KEY_IDS.of_key)


def test_node_learns_what_the_manager_has_found() -> None:
    def back_up(**prepared: bool) -> tuple[bool, bool]:
        cluster.result_by_action["prepare_repository"] = prepared
        cluster.transfer("backup")
        step = cluster.last_step("back_up").back_up
        return step.is_repository_new, step.has_last_backup

    cluster = shop()
    assert back_up(is_repository_new=True) == (True, False)
    assert back_up() == (False, True)
    assert back_up(is_last_missing=True) == (False, False)


def remove_and_deploy(cluster: DataCluster) -> None:
    cluster.down()
    cluster.remove_volume("g_data")
    cluster.deploy(*shop_specs())


@pytest.mark.parametrize(
    ("event", "is_same"),
    [
        (lambda cluster: cluster.transfer("move"), True),
        (lambda cluster: cluster.deploy(*shop_specs(), db(name="g_redis")), True),
        (lambda cluster: cluster.transfer("import", "-", as_name="g_new"), True),
        (lambda cluster: cluster.transfer("restore"), False),
        (lambda cluster: cluster.transfer("reset", volumes=["g_data"]), False),
        (lambda cluster: cluster.transfer("reset", volumes=["g_data", "g_files"]), False),
        (lambda cluster: cluster.recover(cluster.save_state()), False),
        (remove_and_deploy, False),
    ],
)
def test_only_the_same_data_continues_a_series(event, is_same: bool) -> None:
    cluster = shop()
    first = cluster.transfer("backup").backup.series
    event(cluster)
    second, third = (cluster.transfer("backup").backup.series for _ in range(2))
    assert (second == first, third) == (is_same, second)


def test_backup_that_waited_for_a_restore_begins_a_series() -> None:
    cluster = shop()
    first = cluster.transfer("backup")
    cluster.held.add("download")
    cluster.transfer("restore")
    waiting = cluster.transfer("backup")
    assert waits_for(cluster.store, waiting) == "the restore of stack g"
    with pytest.raises(InvalidRequest, match="The backup of stack g hasn't ended"):
        cluster.plan("backup")
    cluster.release_steps()
    assert cluster.row_of(waiting).backup.series not in ("", first.backup.series)


def test_running_backup_gives_way_to_a_restore() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.held.add("back_up")
    running = cluster.transfer("backup")
    assert cluster.transfer("restore").error == ""
    assert "given way to a restore" in cluster.row_of(running).error


def test_another_manager_takes_over_the_repository() -> None:
    cluster = shop()
    cluster.propose(lambda draft: draft.create(api.Member(id="2", raft_id=2, node_id="b")))
    cluster.held.add("prepare_repository")
    row = cluster.transfer("backup")
    cluster.lose(row.manager_node_id)
    cluster.release_steps()
    assert (cluster.row_of(row).manager_node_id, count_backups(cluster)) == ("b", 1)


def test_backup_waits_for_a_manager_that_is_up() -> None:
    cluster = shop()
    cluster.lose("m")
    assert waits_for(cluster.store, cluster.transfer("backup")) == "a manager that is free"
    cluster.bring_back("m")
    assert count_backups(cluster) == 1


def test_a_test_restore_writes_to_no_target() -> None:
    cluster = nightly()
    cluster.transfer("backup")
    cluster.submit(objects.replace(copy_with(cluster.store.cluster(), is_test_restore=True), ""))
    for kind in ("backup", "state_backup"):
        with pytest.raises(InvalidRequest, match="is a test restore"):
            cluster.plan(kind)
    cluster.skip_hours(100)
    assert (list(cluster.store.rows(api.Transfer)), cluster.list_problems()) == ([], [])


def test_only_ended_series_are_pruned() -> None:
    def prune(*prefixes: str) -> list[api.VolumeBackup]:
        origin = backup_targets.find_target(cluster.store, ""), "g"
        request = api.PruneBackupsRequest(name="g", series=prefixes)
        return series.choose_pruned(cluster.store, request, origin, cluster.repositories["g"])

    cluster = shop()
    cluster.transfer("backup")
    cluster.transfer("restore")
    assert prune() == []
    cluster.transfer("backup")
    old, new = cluster.repositories["g"]
    assert prune() == prune(old.series[:9]) == [old]
    for prefix, error in ((new.series, "hasn't ended"), ("", "2 series begin"), ("?", "0 series")):
        with pytest.raises(InvalidRequest, match=error):
            prune(prefix)


def test_listing_shows_only_what_the_managers_know() -> None:
    cluster = shop()
    cluster.deploy(*shop_specs(), db(name="g_redis"))
    cluster.transfer("backup")
    forged = api.Coverage(last_target="forged")
    seen = api.Volume(name="g_data", node_id="a", generation_id=cluster.dataset().generation.id)
    reported = [copy_with(seen, size_bytes=5), api.Volume(name="nfs", node_id="a", coverage=forged)]
    listed = {
        v.name: v
        for v in volumes.with_datasets(
            cluster.store, {"a": api.NodeVolumesResponse(volumes=reported)}, cluster.now_ns
        )
    }
    assert {name: (one.status, one.coverage.last_target) for name, one in listed.items()} == {
        "nfs": ("", ""),
        "g_data": ("", "offsite"),
        "g_files": ("missing", "offsite"),
        "g_redis.d": ("missing", "offsite"),
    }
    assert (listed["g_data"].size_bytes, listed["g_redis.d"].service_name) == (5, "g_redis")
    for event, status in (
        (str, "node doesn't answer"),
        (cluster.lose, "node is down"),
        (cluster.remove_node, "node was removed"),
    ):
        event("a")
        volume = next(volumes.with_datasets(cluster.store, {}, cluster.now_ns))
        assert (volume.status, volume.is_lost, volume.in_use) == (status, event is not str, True)


def test_failed_backup_of_the_state_is_a_problem() -> None:
    cluster = nightly()
    cluster.result_by_action["back_up_state"] = {"error": "no room"}
    cluster.transfer("state_backup", "")
    (problem,) = cluster.list_problems()
    assert problem.startswith("The backup of the cluster's state failed. On m: no room.")


def test_backup_of_the_state_expires_and_checks_older_ones() -> None:
    cluster = nightly()
    cluster.transfer("state_backup", "")
    cluster.transfer("backup")
    state, data = (getattr(cluster.last_step(one), one) for one in ("back_up_state", "back_up"))
    assert state.keep
    assert state.keep == data.keep


def test_backup_of_the_state_needs_a_manager() -> None:
    cluster = nightly()
    cluster.held.add("back_up_state")
    row = cluster.transfer("state_backup", "")
    cluster.propose(lambda draft: draft.delete(api.TABLE_MEMBER, "1"))
    cluster.release_steps()
    assert cluster.row_of(row).error == "Node m is no longer a manager."


def test_warning_of_a_backup_is_shown() -> None:
    cluster = shop()
    cluster.result_by_action["back_up"] = {"warning": "A file was skipped."}
    cluster.transfer("backup")
    assert cluster.list_problems() == [
        "The data of stack g was backed up, with a warning: A file was skipped."
    ]


def test_label_for_a_missing_target_is_a_problem() -> None:
    cluster = shop()
    deploy_with(cluster, {BACKUP.label: "typo"})
    assert "the target typo doesn't exist" in " ".join(cluster.list_problems())


def test_volume_that_no_task_has_created_isnt_backed_up() -> None:
    cluster = shop()
    cluster.down()
    dataset = copy_with(cluster.dataset())
    for volume in dataset.volumes:
        volume.created = volume.name == "g_data"
    assert [volume.name for volume in list_saved(cluster.store, dataset)] == ["g_data"]
    cluster.deploy(*shop_specs())
    assert [volume.name for volume in list_saved(cluster.store, dataset)] == ["g_data"]


def test_listing_names_each_volumes_owner_and_dataset() -> None:
    cluster = shop()
    listed = volumes.with_datasets(cluster.store, {"a": api.NodeVolumesResponse()}, cluster.now_ns)
    assert {(one.name, one.owner.name, one.dataset_id, one.hostname) for one in listed} == {
        (name, "g", cluster.dataset().id, "a") for name in ("g_data", "g_files")
    }


def test_reader_doesnt_undo_its_writers_label_none() -> None:
    cluster, reader = DataCluster(), db("g_data:/d", name="g_web")
    reader.task.container.mounts[0].read_only = True
    add_target(cluster, schedule="manual")
    cluster.deploy(labelled(db("g_data:/d"), BACKUP.label, "none"), reader)
    assert not list_saved(cluster.store, cluster.dataset())


def test_no_backup_fails_while_all_nodes_are_booting() -> None:
    cluster = nightly()
    for name in "abm":
        cluster.lose(name)
    cluster.skip_hours(24)
    assert not cluster.store.rows(api.Transfer)
    for name in "amb":
        cluster.bring_back(name)
    assert count_backups(cluster) == 1


def test_scheduled_backup_to_a_missing_target_fails() -> None:
    cluster = shop()
    deploy_with(cluster, {BACKUP.label: "typo"})
    cluster.skip_hours(24)
    assert "target doesn't exist" in cluster.dataset().backup.error


def test_labels_choose_the_target_of_a_users_backup() -> None:
    cluster = shop(target=False)
    with pytest.raises(InvalidRequest, match="backup target"):
        cluster.plan("backup")
    add_target(cluster)
    add_target(cluster, "s3:host/other", "second")
    deploy_with(cluster, {BACKUP.label: "second"})
    assert cluster.plan("backup")[0].target_id == "second"


def test_dataset_with_nothing_to_save_is_skipped() -> None:
    cluster = shop()
    cluster.deploy(labelled(db(name="g_cache", replicas=2), BACKUP.label, "none"))
    assert [row.dataset_id for row in cluster.plan("backup")] == [cluster.dataset().id]


def test_scheduled_backup_waits_for_the_reports_after_a_recovery() -> None:
    cluster = nightly()
    cluster.silent = {"b"}
    cluster.recover(cluster.save_state(), wait_s=0)
    cluster.skip_hours(24)
    assert not cluster.store.rows(api.Transfer)


@pytest.mark.parametrize("found", [[], ["disk"]])
def test_backup_lists_a_device_only_if_its_node_has_saved_it(found: list[str]) -> None:
    cluster, spec = shop(), db("disk:/d", name="g_disk")
    spec.task.container.mounts[0].volume_options.update(type="ext4", device="/dev/sdb")
    cluster.deploy(spec)
    cluster.held.add("back_up")
    row = cluster.transfer("backup")
    ((_, step),) = steps.steps_of(cluster.store, row)
    result = api.StepResult(step_id=step.id, backup={"id": "1", "volumes": found})
    cluster.change_node("a", lambda row: row.description.step_results.append(result))
    assert cluster.dataset().backup.last.volumes == [*found, "g_data", "g_files"]


def test_backup_fails_if_its_volume_is_removed_meanwhile() -> None:
    cluster = shop()
    cluster.down()
    cluster.held.add("back_up")
    row, dataset = cluster.transfer("backup"), copy_with(cluster.dataset())
    del dataset.volumes[1]
    cluster.propose(lambda draft: draft.replace(dataset))
    assert cluster.row_of(row).error == "The volume g_files was removed meanwhile."


def test_backup_fails_if_its_data_is_abandoned_before_it_starts() -> None:
    cluster = shop()
    cluster.down()
    cluster.held.add("prepare_repository")
    row = cluster.transfer("backup")
    cluster.submit(node.remove(cluster.store, "a", True, "ann", abandon_volumes=True))
    assert "removed, moved or replaced meanwhile" in cluster.row_of(row).error
    assert not cluster.dataset().HasField("backup")


def test_backups_of_a_removed_stack_dont_expire() -> None:
    cluster = shop()
    cluster.down()
    cluster.transfer("backup")
    assert not cluster.last_step("back_up").back_up.keep


def test_command_runs_only_in_a_task_that_is_up() -> None:
    cluster = shop()
    deploy_with(cluster, {}, **{settings.SNAPSHOT_BEFORE.label: "dump"})
    cluster.silent.add("a")
    cluster.report(cluster.task(), api.TASK_STATE_FAILED)
    (row,) = cluster.plan("backup")
    ((_, step),) = steps.steps_of(cluster.store, copy_with(row, phase=api.TRANSFER_PHASE_COPYING))
    assert [(one.service_name, one.task_id) for one in step.back_up.commands] == [("g_db", "")]


def test_restored_cluster_expects_no_backup_to_be_the_latest() -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.recover(cluster.save_state())
    cluster.transfer("backup")
    assert not cluster.last_step("prepare_repository").prepare_repository.last_backup_id
