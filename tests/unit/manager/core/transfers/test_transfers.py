"""Backups, restores and moves as the leader runs them. The tests play the agents' part."""

import pytest

from swarm import api
from swarm.manager.core.cluster.recovery import new_cluster
from swarm.manager.core.controlapi import backup_targets, objects, transfers, volumes
from swarm.manager.core.controlapi import node as nodes
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.quarantine import Failure
from swarm.manager.core.store import Store
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.transfers import steps
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP, BACKUP_SCHEDULE, SHARED_VOLUMES
from swarm.model.transfers import is_running
from tests.support.cores.placement import (
    ABANDON,
    ANONYMOUS,
    CHOOSE,
    DRAIN,
    UNDO,
    choose,
    crash,
    have,
    labelled,
    lose,
    mounting,
    node_of,
    on,
    remove,
    start,
    stop_and_start,
    with_volume,
)
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.transfers import (
    HOUR_S,
    PASSWORD,
    add_target,
    answer,
    begin,
    drain_with_volumes,
    list_problems,
    list_steps,
    row_of,
    skip_hours,
    work,
)
from tests.support.cores.volume_records import add_rows, record

# Another cluster has made this backup.
FOREIGN = api.VolumeBackup(id="b", volumes=["data", "wal"])


@pytest.fixture
def cluster(cluster: SmallCluster) -> SmallCluster:
    """Return a cluster in which c is the manager, and db has the volumes data and wal on a."""
    cluster.propose(lambda draft: draft.create(api.Member(id="1", raft_id=1, node_id="c")))
    add_target(cluster, "s3:host/bucket")
    assert start(cluster, "db", database(cluster)) == "a"
    return cluster


def database(cluster, **task) -> api.ServiceSpec:
    spec = labelled(with_volume(cluster, **task), BACKUP.label, "offsite")
    spec.annotations.name = "db"
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="wal", target="/wal")
    return labelled(spec, BACKUP_SCHEDULE.label, "manual")


def back_up(cluster, volume: str = "data") -> api.VolumeBackup:
    key = begin(cluster, "backup", volume)
    work(cluster)
    return row_of(cluster, key).backup


def test_move_takes_the_whole_group_and_counts_no_failure(cluster) -> None:
    cluster.unnamed_data["reader"] = [ANONYMOUS]
    start(cluster, "reader", with_volume(cluster, "wal"))
    key = begin(cluster, "move", to_node="b")
    assert row_of(cluster, key).volumes == [ANONYMOUS, "data", "wal"]

    assert work(cluster, until="install") == ["fetch_images", "send", "send"]
    assert not cluster.running("db")
    assert "being moved" in cluster.pending("db")
    cluster.fail_over()
    assert work(cluster) == ["install", "retire"]

    assert (node_of(cluster, "db"), node_of(cluster, "reader")) == ("b", "b")
    (task,) = cluster.running("db")
    assert all(volume.must_exist for volume in task.volumes)
    assert (task.failures, task.restarts_at_ns) == (0, [])
    assert {row.node_id for row in cluster.store.rows(api.VolumeRecord)} == {"b"}


def test_old_copy_is_deleted_only_after_the_new_one_has_worked_for_a_day(cluster) -> None:
    key = begin(cluster, "move", to_node="b")
    work(cluster)
    skip_hours(cluster, 25)
    assert not list_steps(cluster), "b doesn't report the volumes"
    for name in ("data", "wal"):
        have(cluster, "b", name)
    assert work(cluster) == ["delete_retired"]
    assert row_of(cluster, key) is None


@pytest.mark.parametrize("loss", ["abandoned", "started empty", "removed"])
def test_old_copy_stays_if_the_new_one_is_given_up(cluster, loss: str) -> None:
    begin(cluster, "move", to_node="b")
    work(cluster)
    if loss == "removed":
        remove(cluster, "db")
        cluster.propose(lambda draft: draft.delete(api.TABLE_VOLUME_RECORD, "data@b"))
    else:
        choose(cluster, ABANDON if loss == "abandoned" else CHOOSE, "b")
        stop_and_start(cluster, "db")
    for name in ("data", "wal"):
        have(cluster, "b", name)
    skip_hours(cluster, 25)
    assert not work(cluster)
    assert not cluster.store.rows(api.Transfer)


def test_old_copy_is_deleted_if_the_data_has_moved_on(cluster) -> None:
    for node in "bc":
        begin(cluster, "move", to_node=node)
        work(cluster)
    skip_hours(cluster, 25)
    assert list_steps(cluster)["delete_retired"][0] == "a"


@pytest.mark.parametrize("fault", ["error", "node", "cancel", "room"])
def test_tasks_start_again_on_the_old_node_after_a_fault(cluster, fault: str) -> None:
    key = begin(cluster, "move", to_node="b")
    work(cluster, until="install")
    match fault:
        case "error":
            answer(cluster, *list_steps(cluster)["install"], error="no space\x1b[2J left")
        case "node":
            lose(cluster, "b")
        case "cancel":
            cluster.request(transfers.cancel(cluster.store, key, "user"))
        case _:
            cluster.set_availability("b", DRAIN)
    cluster.obey()
    assert node_of(cluster, "db") == "a"
    assert row_of(cluster, key).error.isprintable()
    assert len(list_problems(cluster)) == (fault != "cancel")


def test_only_the_steps_own_node_can_end_it(cluster) -> None:
    begin(cluster, "move", to_node="b")
    answer(cluster, "c", list_steps(cluster)["fetch_images"][1])
    assert "fetch_images" in list_steps(cluster)


def test_destination_needs_room_for_all_tasks_of_the_group(cluster) -> None:
    three_cpus = api.ResourceRequirements(reservations=api.Resources(nano_cpus=3 * 10**9))
    two_cpus = api.ResourceRequirements(reservations=api.Resources(nano_cpus=2 * 10**9))
    cluster.update_service("db", database(cluster, resources=two_cpus))
    start(cluster, "reader", with_volume(cluster, resources=two_cpus))
    start(cluster, "other", cluster.spec(placement=on("b"), resources=three_cpus))
    with pytest.raises(InvalidRequest, match="b can't run db"):
        begin(cluster, "move", to_node="b")
    assert row_of(cluster, begin(cluster, "move")).to_node_id == "c"


@pytest.mark.parametrize(
    ("replicas", "source", "reason"),
    [(None, "wal", "global service"), (1, "x-{{.Node.ID}}", "another name"), (1, "/srv", "folder")],
)
def test_data_that_cant_move_is_refused(cluster, replicas, source: str, reason: str) -> None:
    spec = with_volume(cluster, replicas=replicas)
    spec.task.container.mounts.extend(with_volume(cluster, source).task.container.mounts)
    cluster.unnamed_data["other"] = [source] if source.startswith("/") else []
    cluster.create_service("other", spec)
    cluster.obey()
    with pytest.raises(InvalidRequest, match=reason):
        begin(cluster, "move", node="a")


def test_volume_in_transfer_cant_be_moved_or_abandoned(cluster) -> None:
    begin(cluster, "move")
    for request in (lambda: begin(cluster, "move", "wal"), lambda: choose(cluster, ABANDON)):
        with pytest.raises(InvalidRequest, match="volume move --cancel data"):
            request()


def test_drain_moves_one_group_at_a_time_and_retries(cluster) -> None:
    start(cluster, "files", with_volume(cluster, "files", placement=on("a")))
    cluster.update_service("files", with_volume(cluster, "files"))
    drain_with_volumes(cluster, "a")
    assert len(cluster.store.rows(api.Transfer)) == 1
    assert node_of(cluster, "db") == "a"

    work(cluster, until="install")
    answer(cluster, *list_steps(cluster)["install"], error="no space left")
    assert node_of(cluster, "db") == "a", "it starts again, though its node is drained"
    work(cluster)
    assert (node_of(cluster, "db"), node_of(cluster, "files")) == ("a", "b")

    cluster.pass_time(61)
    assert not work(cluster), "the database isn't stopped again so soon"
    skip_hours(cluster, 0.25)
    work(cluster)
    assert node_of(cluster, "db") != "a"
    assert not list_problems(cluster)


def test_only_a_manager_gets_the_users_password(cluster) -> None:
    begin(cluster, "backup")
    node, prepare = list_steps(cluster)["prepare_repository"]
    assert (node, prepare.prepare_repository.repository.password) == ("c", PASSWORD)
    work(cluster, until="back_up")
    sent = steps.steps_of_node(cluster.store, "a")
    assert PASSWORD.encode() not in sent.SerializeToString()
    assert sent.steps[0].back_up.repository.password == prepare.prepare_repository.key
    assert not steps.steps_of_node(cluster.store, "b").steps


def test_schedule_catches_up_once_and_retries_after_a_failure(cluster) -> None:
    cluster.update_service("db", labelled(database(cluster), BACKUP_SCHEDULE.label, "@daily"))
    assert not work(cluster), "a new, empty database isn't backed up at once"
    skip_hours(cluster, 72)
    cluster.fail_over()
    cluster.obey()
    work(cluster, until="back_up")
    answer(cluster, *list_steps(cluster)["back_up"], error="S3 doesn't answer")
    assert not work(cluster)
    assert list_problems(cluster) == [
        "The backup of the volume data failed. On a: S3 doesn't answer. It has no backup."
    ]
    skip_hours(cluster, 1.1)
    assert work(cluster) == ["prepare_repository", "back_up"]
    assert not list_problems(cluster)


def test_backup_that_cant_start_is_a_problem(cluster) -> None:
    cluster.update_service("db", labelled(database(cluster), BACKUP_SCHEDULE.label, "@hourly"))
    lose(cluster, "a")
    skip_hours(cluster, 1)
    assert any("Node a, which has the data, is down" in text for text in list_problems(cluster))


def test_target_on_the_volumes_own_node_is_refused(cluster) -> None:
    add_target(cluster, "node:a", "near")
    with pytest.raises(InvalidRequest, match="would be lost together"):
        begin(cluster, "backup", origin="near")


@pytest.mark.parametrize("action", [ABANDON, CHOOSE])
def test_empty_database_never_expires_the_backups_of_a_lost_one(cluster, action) -> None:
    first = back_up(cluster)
    begin(cluster, "move", to_node="b")
    work(cluster)
    assert back_up(cluster).series == first.series
    for name in ("data", "wal"):
        choose(cluster, action, "b", volume=name)  # b doesn't report them, so they are missing.
    cluster.report(cluster.running("db")[0], api.TASK_STATE_FAILED)
    cluster.pass_time(6)
    assert back_up(cluster).series != first.series


def test_restored_copy_is_as_old_as_its_backup(cluster) -> None:
    backup = back_up(cluster)
    cluster.pass_time(5)
    begin(cluster, "copy", as_name="new")
    work(cluster)
    begin(cluster, "restore", found=[backup], as_name="new")
    work(cluster)
    assert cluster.store.get(api.VolumeRecord, "new@a").written_at_ns == backup.taken_at_ns


def test_restore_stops_the_tasks_only_after_the_download(cluster) -> None:
    own = back_up(cluster)
    foreign = api.VolumeBackup(id="newer", volumes=own.volumes, series="of another replica")
    foreign.taken_at_ns = own.taken_at_ns + 1
    key = begin(cluster, "restore", found=[own, foreign])
    assert row_of(cluster, key).backup.id == own.id
    work(cluster, until="download")
    assert cluster.running("db")
    work(cluster, until="install")
    assert not cluster.running("db")
    with pytest.raises(InvalidRequest, match="replacing the data now"):
        transfers.cancel(cluster.store, key, "user")
    work(cluster)
    assert node_of(cluster, "db") == "a"


def test_no_backup_expires_what_a_restore_waits_for(cluster) -> None:
    oldest = back_up(cluster)
    running = begin(cluster, "backup")
    work(cluster, until="back_up")
    begin(cluster, "backup")
    begin(cluster, "restore", found=[oldest], as_name="yesterday")
    assert "given way" in row_of(cluster, running).error
    done = work(cluster)
    assert done.index("download") < done.index("back_up")


def test_restore_asks_if_the_volume_has_started_empty(cluster) -> None:
    empty = back_up(cluster)
    lost = api.VolumeBackup(id="with-orders", volumes=empty.volumes, series="earlier")
    with pytest.raises(InvalidRequest, match="lost data is with-orders"):
        begin(cluster, "restore", found=[lost, empty])
    begin(cluster, "restore", found=[lost, empty], backup_id="with")
    work(cluster)
    begin(cluster, "restore", found=[lost, empty, back_up(cluster)])


def test_new_volume_avoids_the_node_of_its_target(cluster) -> None:
    add_target(cluster, "node:b", "near")
    spec = labelled(with_volume(cluster, "files"), BACKUP.label, "near")
    spec.annotations.name = "files"
    assert start(cluster, "files", spec) == "c"
    begin(cluster, "move", "files", to_node="b")
    work(cluster)
    assert "on the same node" in list_problems(cluster)[0]


def test_restore_replaces_a_lost_node_whose_return_starts_nothing(cluster) -> None:
    backup = back_up(cluster)
    lose(cluster, "a")
    assert "volume restore data" in cluster.pending("db")
    begin(cluster, "restore", found=[backup])
    work(cluster)
    cluster.revive("a")
    cluster.obey()
    assert node_of(cluster, "db") == "b"
    assert all(
        row.abandoned == (row.node_id == "a") for row in cluster.store.rows(api.VolumeRecord)
    )


def test_restore_fails_if_a_task_has_begun_with_an_empty_volume_meanwhile(cluster) -> None:
    backup = api.VolumeBackup(id="b", volumes=["new"])
    key = begin(cluster, "restore", "new", [backup], origin="offsite/old", to_node="b")
    start(cluster, "late", with_volume(cluster, "new", placement=on("c")))
    assert "Tasks use a volume new on c" in row_of(cluster, key).error


def test_backup_cant_name_another_services_volume(cluster) -> None:
    start(cluster, "bank", with_volume(cluster, "accounts", placement=on("a")))
    forged = api.VolumeBackup(id="b", volumes=["accounts", "data", "wal"])
    assert row_of(cluster, begin(cluster, "restore", found=[forged])).volumes == ["data", "wal"]


def test_anonymous_volume_is_restored_under_its_new_name(cluster) -> None:
    remove(cluster, "db")
    cluster.unnamed_data["pg"] = [ANONYMOUS]
    start(cluster, "pg", cluster.spec())
    backup = api.VolumeBackup(id="b", volumes=["5e" * 32])
    row = row_of(cluster, begin(cluster, "restore", ANONYMOUS[:12], [backup]))
    assert (row.volumes, row.sources, row.repository) == ([ANONYMOUS], backup.volumes, "pg")


def test_group_has_the_volumes_of_a_task_whose_update_waits(cluster) -> None:
    cluster.update_service("db", with_volume(cluster, placement=on("nowhere")))
    assert row_of(cluster, begin(cluster, "backup")).volumes == ["data", "wal"]


@pytest.mark.parametrize("kind", ["move", "restore"])
def test_global_reader_blocks_nothing(cluster, kind: str) -> None:
    reader = with_volume(cluster, replicas=None)
    reader.task.container.mounts[0].read_only = True
    cluster.create_service("logs", reader)
    begin(cluster, kind, found=[back_up(cluster)], to_node="b")
    work(cluster, until="install")
    assert node_of(cluster, "logs") == "c"
    work(cluster)
    assert (node_of(cluster, "db"), len(cluster.running("logs"))) == ("b", 3)


def test_emptied_volume_isnt_backed_up_at_once(cluster) -> None:
    cluster.update_service("db", labelled(with_volume(cluster), BACKUP.label, "offsite"))
    cluster.obey()
    skip_hours(cluster, 24)
    assert work(cluster)
    choose(cluster, CHOOSE, "a")
    assert not work(cluster)


def test_cancelled_backup_is_no_problem_and_isnt_repeated(cluster) -> None:
    cluster.update_service("db", labelled(database(cluster), BACKUP_SCHEDULE.label, "@yearly"))
    cluster.request(transfers.cancel(cluster.store, begin(cluster, "backup"), "user"))
    skip_hours(cluster, 2)
    assert not work(cluster)
    assert not list_problems(cluster)


def test_few_of_many_due_backups_wait_in_the_store(cluster) -> None:
    for name in map(str, range(30)):
        cluster.create_service(name, labelled(with_volume(cluster, name), BACKUP.label, "offsite"))
    cluster.obey()
    skip_hours(cluster, 24)
    assert len(cluster.store.rows(api.Transfer)) < 30
    while work(cluster):
        skip_hours(cluster, 0.01)
    assert sum(row.backup.HasField("last") for row in cluster.store.rows(api.VolumeRecord)) == 30


@pytest.mark.parametrize("availability", [api.NODE_AVAILABILITY_PAUSE, DRAIN])
@pytest.mark.parametrize("kind", ["restore", "move"])
def test_stopped_tasks_return_to_a_node_that_takes_no_new_ones(cluster, availability, kind) -> None:
    backup = back_up(cluster)
    spec = api.NodeSpec(availability=availability)
    spec.drain.max_unavailable = 1
    cluster.request(nodes.update(cluster.store, "a", 0, spec, frozenset(), "user"))
    begin(cluster, kind, found=[backup])
    work(cluster, until="install")
    answer(cluster, *list_steps(cluster)["install"], error="it failed" if kind == "move" else "")
    assert node_of(cluster, "db") == "a"


def test_restore_replaces_a_volume_whose_task_has_yet_to_start(cluster) -> None:
    cluster.create_service("new", with_volume(cluster, "new"))
    begin(cluster, "restore", "new", [api.VolumeBackup(id="b", volumes=["new"])])
    assert work(cluster)[-1] == "install"
    assert cluster.running("new")[0].volumes[0].must_exist


def test_replica_gets_anothers_backup_only_if_that_is_named(cluster) -> None:
    cluster.create_service("pair", with_volume(cluster, "own", replicas=2))
    cluster.obey()
    found = [api.VolumeBackup(id="id", volumes=["own"], series="of b")]
    with pytest.raises(InvalidRequest, match="other replicas"):
        begin(cluster, "restore", "own", found, node="c")
    begin(cluster, "restore", "own", found, node="c", backup_id="id")


def test_backup_cant_name_any_number_of_volumes(cluster) -> None:
    forged = api.VolumeBackup(id="b", volumes=["data", *map(str, range(1000))])
    with pytest.raises(InvalidRequest, match="one by one"):
        begin(cluster, "restore", found=[forged])


def test_kept_volumes_come_back_together_and_from_one_node(cluster) -> None:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, kept_id="k", volume="data")
    kept = [api.KeptFolder(id="k", volumes=["data", "wal"], node_id=node) for node in "ab"]
    row = transfers.new_restore_of_kept(cluster.store, request, "id", kept[:1])
    assert (row.volumes, row.node_id, row.to_node_id) == (["data", "wal"], "a", "a")
    with pytest.raises(InvalidRequest, match="on a, b"):
        transfers.new_restore_of_kept(cluster.store, request, "id", kept)
    request.as_name = "old"
    row = transfers.new_restore_of_kept(cluster.store, request, "id", kept[:1])
    assert (row.volumes, row.sources) == (["old"], ["data"])


def test_volume_cant_be_removed_during_its_backup(cluster) -> None:
    remove(cluster, "db")
    begin(cluster, "backup")
    with pytest.raises(InvalidRequest, match="volume backup --cancel data"):
        volumes.check_free(cluster.store, [api.VolumePlace(name="data", node_id="a")])


def test_restore_warns_of_an_anonymous_volume_without_a_service(cluster) -> None:
    found = [api.VolumeBackup(id="b", volumes=[ANONYMOUS])]
    key = begin(cluster, "restore", ANONYMOUS, found, origin="offsite/pg")
    assert "No service will mount" in row_of(cluster, key).warning


def test_task_of_a_paused_node_isnt_told_to_give_up_its_data(cluster) -> None:
    back_up(cluster)
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    stop_and_start(cluster, "db")
    assert "volume move data" in cluster.pending("db")


@pytest.mark.parametrize("source", ["d-{{.Node.ID}}", "d-{{.Node.Hostname}}"])
def test_volume_isnt_restored_where_it_has_another_name(cluster, source: str) -> None:
    assert start(cluster, "files", with_volume(cluster, source)) == "b"
    backup = back_up(cluster, "d-b")
    cluster.remove_node("b")
    with pytest.raises(InvalidRequest, match="d-b by another name"):
        begin(cluster, "restore", "d-b", [backup])


@pytest.mark.parametrize("is_node_lost", [True, False])
def test_volume_that_is_gone_is_restored_with_its_group(cluster, is_node_lost: bool) -> None:
    backup = back_up(cluster)
    if is_node_lost:
        lose(cluster, "a")
    choose(cluster, ABANDON)
    assert row_of(cluster, begin(cluster, "restore", found=[backup])).volumes == ["data", "wal"]
    work(cluster)
    assert all(volume.must_exist for volume in cluster.running("db")[0].volumes)


def test_advice_after_a_restore_names_only_what_is_still_lost(cluster) -> None:
    found = [api.VolumeBackup(id="b", volumes=["data"])]
    lose(cluster, "a")
    begin(cluster, "restore", found=found)
    work(cluster)
    assert cluster.pending("db").endswith("`swarmctl volume abandon wal`.")


def test_drill_names_missing_and_endangered_backups(cluster) -> None:
    add_target(cluster, "node:c", "near")
    start(cluster, "files", with_volume(cluster, "files", placement=on("b")))
    back_up(cluster)
    copy = Store.from_image(cluster.store.snapshot(cluster.index, 1, api.ConfState()))
    drill = Drill(copy, api.DrillRequest(), cluster.ids, cluster.now_ns + 9 * HOUR_S * 10**9)
    assert drill.overview.notes[:3] == [
        "Volumes with no backup: files on b.",
        "Volumes with a backup from 9 hours ago: data on a, wal on a.",
        "If c is lost, so are the backups in near.",
    ]


def test_recovered_cluster_forgets_its_transfers(cluster) -> None:
    begin(cluster, "move")
    member, node = api.Member(raft_id=2, node_id="c"), cluster.store.node("c")
    recovered = new_cluster(cluster.store, index=999, term=9, member=member, node=node, now_ns=1)
    assert not Store.from_image(recovered.image).rows(api.Transfer)


@pytest.mark.parametrize(
    "change",
    [
        {"location": "/var/backups"},
        {"location": "rclone:remote:path"},
        {"location": "s3:https://key:secret@host/bucket"},
        {"password": "secret"},
        {"environment": {"RESTIC_PASSWORD_COMMAND": "secret"}},
    ],
)
def test_unsafe_target_is_refused_without_quoting_it(cluster, change) -> None:
    fields = {"name": "new", "location": "s3:host/bucket", "password": PASSWORD} | change
    with pytest.raises(InvalidRequest) as raised:
        backup_targets.new_target(cluster.store, api.CreateBackupTargetRequest(**fields), "id")
    assert "secret" not in raised.value.message


def test_destination_is_found_beyond_the_first_batch(cluster, monkeypatch) -> None:
    monkeypatch.setattr("swarm.manager.core.scheduler.nodes.Scale", lambda: Scale(scored_nodes=1))
    assert cluster.store.get(api.Transfer, begin(cluster, "move")).to_node_id == "b"


def change_record(cluster, key: str, **fields) -> None:
    record = copy_with(cluster.store.get(api.VolumeRecord, key))
    record.MergeFrom(api.VolumeRecord(**fields))
    cluster.propose(lambda draft: draft.replace(record))


def quarantine(cluster, service: str) -> None:
    row = copy_with(cluster.store.service(service))
    row.quarantine.reason = "in quarantine"
    cluster.apply([api.Transaction(changes=[replacement_of(row)])])


def move_to_b(cluster) -> str:
    key = begin(cluster, "move", to_node="b")
    work(cluster)
    for name in ("data", "wal"):
        have(cluster, "b", name)
    return key


@pytest.mark.parametrize("fault", ["restarted", "given up", "unplaced", "starting", "node"])
def test_old_copy_stays_until_the_tasks_run_on_the_new_one(cluster, fault: str) -> None:
    if fault == "given up":
        never = api.RestartPolicy(condition=api.RESTART_CONDITION_NONE)
        cluster.update_service("db", database(cluster, restart=never))
        cluster.obey()
    move_to_b(cluster)
    if fault in ("restarted", "given up"):
        crash(cluster, "db")
    else:
        cluster.scale("db", 0)
        cluster.obey()
        cluster.silent.add("b")
        if fault == "node":
            cluster.say_goodbye("b")
        else:
            node = "b" if fault == "starting" else "nowhere"
            cluster.update_service("db", database(cluster, placement=on(node)))
    skip_hours(cluster, 25)
    assert not list_steps(cluster)

    cluster.revive("b")
    cluster.update_service("db", database(cluster, image="mended"))
    cluster.obey()
    skip_hours(cluster, 1)
    assert work(cluster) == ["delete_retired"]


def test_old_copy_of_a_stopped_service_goes_after_a_day(cluster) -> None:
    cluster.scale("db", 0)
    job = with_volume(cluster)
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    start(cluster, "migrate", job)
    cluster.report(cluster.running("migrate")[0], api.TASK_STATE_COMPLETE)
    move_to_b(cluster)
    assert cluster.store.get(api.VolumeRecord, "data@b").writers[0].service_name == "db"
    skip_hours(cluster, 24 - 1 / HOUR_S)
    assert not work(cluster)
    cluster.pass_time(1)
    assert work(cluster) == ["delete_retired"]


@pytest.mark.parametrize("event", ["earlier move", "failed move", "backup"])
def test_removed_volume_isnt_taken_for_one_that_moved_on(cluster, event: str) -> None:
    key, place = move_to_b(cluster), "data@b"
    cluster.pass_time(1)
    if event == "backup":
        back_up(cluster)
    elif event == "failed move":
        cluster.request(transfers.cancel(cluster.store, begin(cluster, "move"), "user"))
    else:
        key, place = begin(cluster, "move", to_node="a"), "data@a"
        work(cluster)
    remove(cluster, "db")
    cluster.propose(lambda draft: draft.delete(api.TABLE_VOLUME_RECORD, place))
    assert row_of(cluster, key).phase == api.TRANSFER_PHASE_DONE, "nothing deletes the old copy"


@pytest.mark.parametrize("warning", ["The old copy is left. On a: busy", ""])
def test_move_succeeds_if_the_old_node_cant_clean_up(cluster, warning: str) -> None:
    key = begin(cluster, "move", to_node="b")
    work(cluster, until="retire")
    if warning:
        answer(cluster, *list_steps(cluster)["retire"], error="busy")
    else:
        cluster.remove_node("a")
    row = row_of(cluster, key)
    assert (row.phase, row.error, row.warning) == (api.TRANSFER_PHASE_DONE, "", warning)


def delete(table, key: str):
    return lambda cluster: cluster.propose(lambda draft: draft.delete(table, key))


def mount_another_volume(cluster) -> None:
    spec = with_volume(cluster)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="extra", target="/x")
    start(cluster, "late", spec)


@pytest.mark.parametrize(
    ("kind", "action", "event", "error"),
    [
        ("move", "send", delete(api.TABLE_NODE, "a"), "node that has the data was removed"),
        ("move", "send", delete(api.TABLE_NODE, "b"), "node that gets the data was removed"),
        ("move", "install", delete(api.TABLE_NODE, "b"), "node that gets the data was removed"),
        ("move", "install", delete(api.TABLE_VOLUME_RECORD, "wal@a"), "wal was removed"),
        ("move", "send", lambda c: change_record(c, "wal@a", abandoned=True), "abandoned"),
        ("move", "send", lambda c: change_record(c, "wal@a", disputed_by=["b"]), "newer copy"),
        ("move", "send", mount_another_volume, "now mount volume extra"),
        ("backup", "back_up", delete(api.TABLE_BACKUP_TARGET, "offsite"), "doesn't exist"),
        ("restore", "download", delete(api.TABLE_BACKUP_TARGET, "offsite"), "doesn't exist"),
        ("restore", "download", lambda c: c.say_goodbye("a"), "gets the data, is down"),
        ("restore", "install", delete(api.TABLE_NODE, "a"), "gets the data was removed"),
    ],
)
def test_transfer_fails_if_what_it_needs_is_gone(cluster, kind, action, event, error) -> None:
    key = begin(cluster, kind, found=[FOREIGN])
    work(cluster, until=action)
    cluster.slow = event is not mount_another_volume
    event(cluster)
    list_steps(cluster)  # Agents ask for their steps before the failure is committed.
    cluster.deliver()
    assert error in row_of(cluster, key).error


def test_restore_in_place_waits_for_the_node_that_installs(cluster) -> None:
    key = begin(cluster, "restore", found=[FOREIGN])
    work(cluster, until="install")
    cluster.say_goodbye("a")
    cluster.revive("a")
    assert (work(cluster), row_of(cluster, key).error) == (["install"], "")


def test_restore_needs_no_target_after_its_download(cluster) -> None:
    begin(cluster, "restore", found=[FOREIGN], to_node="b")
    work(cluster, until="install")
    delete(api.TABLE_BACKUP_TARGET, "offsite")(cluster)
    work(cluster)
    assert node_of(cluster, "db") == "b"
    assert cluster.store.get(api.VolumeRecord, "data@a").abandoned


def test_restore_doesnt_give_way_to_another_restore(cluster) -> None:
    keys = [begin(cluster, "restore", found=[FOREIGN], as_name=name) for name in ("one", "two")]
    work(cluster)
    assert [row_of(cluster, key).error for key in keys] == ["", ""]
    assert not cluster.store.get(api.VolumeRecord, "one@b").backup.HasField("last")


def test_restore_on_another_node_interrupts_a_backup(cluster) -> None:
    key = begin(cluster, "backup")
    begin(cluster, "restore", found=[FOREIGN], as_name="old", to_node="b")
    assert "given way" in row_of(cluster, key).error


def test_record_names_the_newest_backup_that_was_restored(cluster) -> None:
    for key, taken_at_ns, last in (("x", 0, "x"), ("y", 5, "y"), ("z", 5, "y")):
        backup = copy_with(FOREIGN, id=key, taken_at_ns=taken_at_ns)
        backup.part.set_id = "set"
        begin(cluster, "restore", found=[backup], backup_id=key)
        work(cluster)
        record = cluster.store.get(api.VolumeRecord, "data@a")
        assert record.backup.last.id == last
    assert (record.backup.whole_set_id, record.restored.at_ns, record.written_at_ns) == ("", 0, 0)


def test_kept_folder_isnt_taken_for_a_backup(cluster) -> None:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, kept_id="k")
    kept = [api.KeptFolder(id="k", volumes=["data", "wal"], node_id="a")]
    row = transfers.new_restore_of_kept(cluster.store, request, "id", kept)
    cluster.request(objects.create(row, "user"))
    assert work(cluster) == ["install"]
    assert not cluster.store.get(api.VolumeRecord, "data@a").backup.HasField("last")


def test_backup_is_refused_while_its_target_is_down(cluster) -> None:
    add_target(cluster, "node:b", "near")
    cluster.say_goodbye("b")
    with pytest.raises(InvalidRequest, match="stores the target near, is down"):
        begin(cluster, "backup", origin="near")


def test_volume_of_a_quarantined_service_is_only_backed_up(cluster) -> None:
    quarantine(cluster, "db")
    for kind in ("move", "copy"):
        with pytest.raises(InvalidRequest, match="Service db is in quarantine"):
            begin(cluster, kind, as_name="new")
    begin(cluster, "backup")


def test_volume_with_driver_options_cant_move(cluster) -> None:
    spec = with_volume(cluster, "bound")
    spec.task.container.mounts[0].volume_options.update(o="bind", device="/srv")
    start(cluster, "files", spec)
    with pytest.raises(InvalidRequest, match="bound has driver options"):
        begin(cluster, "move", "bound")


@pytest.mark.parametrize("folder", ["shared", "abandoned"])
def test_folder_that_isnt_needed_doesnt_prevent_a_move(cluster, folder: str) -> None:
    spec = with_volume(cluster, "files")
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source="/srv", target="/srv")
    cluster.unnamed_data["files"] = ["/srv"]
    start(cluster, "files", spec)
    if folder == "shared":
        cluster.update_service("files", labelled(spec, SHARED_VOLUMES.label, "/srv"))
    else:
        cluster.scale("files", 0)
        cluster.obey()
        choose(cluster, ABANDON, volume="/srv")
    begin(cluster, "move", "files")
    assert "install" in work(cluster)


def test_move_replaces_only_a_volume_that_was_abandoned(cluster) -> None:
    remove(cluster, "db")
    own = api.VolumeRecord(id="data@b", name="data", node_id="b", adopted=True, created=True)
    cluster.propose(lambda draft: draft.create(own))
    cluster.set_availability("c", DRAIN)
    with pytest.raises(InvalidRequest, match=r"take the data\. b has its own volume data\. c "):
        begin(cluster, "move", node="a")
    choose(cluster, ABANDON, "b")
    begin(cluster, "move")
    work(cluster)
    assert not cluster.store.get(api.VolumeRecord, "data@b").abandoned


def test_tasks_of_a_group_must_fit_together(cluster) -> None:
    two_cpus = api.ResourceRequirements(reservations=api.Resources(nano_cpus=2 * 10**9))
    for name in ("first", "second"):
        start(cluster, name, with_volume(cluster, resources=two_cpus))
    cluster.add_node("small", cpus=3)
    with pytest.raises(InvalidRequest, match="small can't run second"):
        begin(cluster, "move", to_node="small")


@pytest.mark.parametrize(("source", "node"), [("/var/run/docker.sock", "c"), ("/etc/hosts", "b")])
def test_service_with_the_docker_socket_moves_to_a_manager(cluster, source, node) -> None:
    cluster.change_node("c", lambda row: setattr(row, "role", api.NODE_ROLE_MANAGER))
    spec = database(cluster)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source=source, target="/s")
    cluster.update_service("db", spec)
    assert row_of(cluster, begin(cluster, "move")).to_node_id == node


def list_moves(cluster) -> list[api.Transfer]:
    return [row for row in cluster.store.rows(api.Transfer) if row.by_drain]


def test_drain_retries_an_early_failure_after_a_minute(cluster) -> None:
    cluster.request(transfers.cancel(cluster.store, begin(cluster, "move"), "user"))
    drain_with_volumes(cluster, "a")
    answer(cluster, *list_steps(cluster)["fetch_images"], error="no such image")
    skip_hours(cluster, 59 / HOUR_S)
    assert not list_steps(cluster)
    cluster.pass_time(1)
    work(cluster)
    assert node_of(cluster, "db") == "b"


def test_data_follows_one_drain_after_another(cluster) -> None:
    cluster.set_availability("c", DRAIN)
    for node, other in ("ab", "ba", "ab"):
        drain_with_volumes(cluster, node)
        work(cluster)
        assert node_of(cluster, "db") == other
        end_drain(cluster, node)
    assert not cluster.failures


def end_drain(cluster, node: str) -> None:
    spec = api.NodeSpec(availability=api.NODE_AVAILABILITY_ACTIVE)
    cluster.change_node(node, lambda row: row.spec.CopyFrom(spec))


def test_move_ends_with_its_drain(cluster) -> None:
    begin(cluster, "backup")
    drain_with_volumes(cluster, "a")
    end_drain(cluster, "a")
    assert [row.error for row in list_moves(cluster)] == ["The drain of a has ended."]


def test_drain_waits_for_its_node_and_survives_the_leader(cluster) -> None:
    cluster.say_goodbye("a")
    drain_with_volumes(cluster, "a")
    assert not list_moves(cluster)
    end_drain(cluster, "a")
    cluster.revive("a")
    remove(cluster, "db")
    cluster.slow = True
    drain_with_volumes(cluster, "a")
    cluster.fail_over()
    cluster.obey()
    assert list_moves(cluster)


def test_drain_leaves_folders_and_global_services_data(cluster) -> None:
    cluster.create_service("agent", with_volume(cluster, "logs", replicas=None))
    cluster.unnamed_data["files"] = ["/srv"]
    start(cluster, "files", with_volume(cluster, "/srv", placement=on("b")))
    drain_with_volumes(cluster, "b")
    assert not list_moves(cluster)


def test_node_is_removed_while_its_drain_waits_to_retry(cluster) -> None:
    drain_with_volumes(cluster, "a")
    answer(cluster, *list_steps(cluster)["fetch_images"], error="no such image")
    cluster.remove_node("a")
    skip_hours(cluster, 0.5)
    assert (len(list_moves(cluster)), cluster.failures) == (1, [])


def test_new_leader_forgets_a_transfer_after_an_hour(cluster) -> None:
    back_up(cluster)
    cluster.fail_over()
    skip_hours(cluster, 1 - 1 / HOUR_S)
    assert cluster.store.rows(api.Transfer)
    cluster.pass_time(1)
    assert not cluster.store.rows(api.Transfer)


def test_restored_volume_without_tasks_keeps_its_repository(cluster) -> None:
    begin(
        cluster, "restore", "old", [api.VolumeBackup(id="b", volumes=["old"])], origin="offsite/pg"
    )
    work(cluster)
    assert row_of(cluster, begin(cluster, "backup", "old")).repository == "pg"


def test_volumes_are_restored_after_all_were_abandoned(cluster) -> None:
    remove(cluster, "db")
    for name in ("data", "wal"):
        choose(cluster, ABANDON, volume=name)
    begin(cluster, "restore", found=[FOREIGN], origin="offsite/db", to_node="b")
    work(cluster)
    assert start(cluster, "new", database(cluster)) == "b"


def list_drained(cluster) -> list[str]:
    """Return the nodes from which a drain is moving volumes."""
    rows = cluster.store.rows(api.Transfer)
    return [row.node_id for row in rows if row.by_drain and is_running(row)]


def test_drain_moves_a_volume_that_is_wanted_again(cluster) -> None:
    add_rows(cluster, record("old", "b", abandoned=True), record("/srv", "b", adopted=True))
    have(cluster, "b", "old")
    drain_with_volumes(cluster, "b")
    assert not cluster.store.rows(api.Transfer)
    choose(cluster, UNDO, "b", volume="old")
    assert list_drained(cluster) == ["b"]


def test_drain_takes_over_from_a_cancelled_move(cluster) -> None:
    key = begin(cluster, "move")
    drain_with_volumes(cluster, "a")
    cluster.request(transfers.cancel(cluster.store, key, "user"))
    assert list_drained(cluster) == ["a"]


def test_drain_doesnt_wait_for_other_nodes_transfers(cluster) -> None:
    add_rows(cluster, record("own", "b"), record("own", "c", slot=2))
    drain_with_volumes(cluster, "b")
    answer(cluster, *next(iter(list_steps(cluster).values())), error="no space left")
    begin(cluster, "restore", found=[FOREIGN])  # The manager c opens the repository.
    drain_with_volumes(cluster, "c")
    assert list_drained(cluster) == ["c"]


def test_drain_retries_when_the_clock_is_set_back(cluster) -> None:
    drain_with_volumes(cluster, "a")
    answer(cluster, *list_steps(cluster)["fetch_images"], error="no space left")
    assert not list_drained(cluster)
    skip_hours(cluster, -1)
    assert list_drained(cluster) == ["a"]


def test_move_continues_when_the_last_reader_has_stopped(cluster) -> None:
    start(cluster, "reader", mounting(cluster, "data:ro"))
    remove(cluster, "db")
    begin(cluster, "move", to_node="b")
    work(cluster)
    assert node_of(cluster, "reader") == "b"


def test_volume_without_writers_moves_to_another_node(cluster) -> None:
    add_rows(cluster, record("read", "b", writer=""))
    assert row_of(cluster, begin(cluster, "move", "read")).to_node_id == "c"


def test_move_replaces_no_volume_that_a_task_reads(cluster) -> None:
    job = mounting(cluster, "files:ro", placement=on("b"))
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    start(cluster, "job", job)
    add_rows(cluster, record("files"))
    with pytest.raises(InvalidRequest, match="b has its own volume files"):
        begin(cluster, "move", "files", node="a", to_node="b")
    cluster.slow = True  # The leader has yet to react to the end of the job.
    cluster.report(cluster.running("job")[0], api.TASK_STATE_COMPLETE)
    begin(cluster, "move", "files", node="a", to_node="b")


def test_volume_can_move_to_the_folder_of_its_replica(cluster) -> None:
    spec = database(cluster)
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source="/srv", target="/srv")
    add_rows(cluster, record("/srv", "b", "db"))
    cluster.update_service("db", spec)
    begin(cluster, "move", to_node="b")
    work(cluster)
    assert node_of(cluster, "db") == "b"


def test_move_fails_if_its_destination_is_in_quarantine(cluster) -> None:
    key = begin(cluster, "move", to_node="b")
    cluster.expects_failures = True
    failure = Failure((api.TABLE_NODE, "b"), "", ValueError(), is_new=True)
    cluster.reconciler.quarantine_objects([failure])
    cluster.run()
    assert row_of(cluster, key).error == "Node b is in quarantine."


def test_backup_waits_until_a_conflicts_end_is_committed(cluster) -> None:
    keys = [begin(cluster, "backup")]
    work(cluster, until="back_up")
    keys.append(begin(cluster, "backup"))
    cluster.slow = True
    answer(cluster, *list_steps(cluster)["back_up"])
    change_record(cluster, "data@a", adopted=True)  # The store now rejects the backup's end.
    cluster.apply(*cluster.in_flight)
    assert [is_running(row_of(cluster, key)) for key in keys] == [True, False]


def test_node_gets_its_steps_while_the_data_is_removed(cluster) -> None:
    begin(cluster, "backup")
    work(cluster, until="back_up")
    cluster.slow = True
    cluster.remove_service("db")
    for key in ("data@a", "wal@a"):
        delete(api.TABLE_VOLUME_RECORD, key)(cluster)
    (step,) = steps.steps_of_node(cluster.store, "a").steps
    assert (step.back_up.task_id, step.back_up.keep) == ("", {})


def test_group_ignores_what_the_replica_mounts_elsewhere(cluster) -> None:
    cluster.update_service("db", with_volume(cluster, placement=on("nowhere")))
    add_rows(cluster, record("data", "b", "db"), record("wal", "b", "other"))
    assert row_of(cluster, begin(cluster, "backup", node="b")).volumes == ["data"]


def test_group_has_a_volume_named_after_the_platform(cluster) -> None:
    cluster.change_node("b", lambda row: setattr(row.description.platform, "os", "linux"))
    start(cluster, "app", mounting(cluster, "x", "y-{{.Node.Platform.OS}}", placement=on("b")))
    cluster.scale("app", 0)
    cluster.obey()
    assert row_of(cluster, begin(cluster, "backup", "x")).volumes == ["x", "y-linux"]
