"""A restore, a return and a reset build the next generation, and keep the one that they replace."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.cluster import node as nodes
from swarm.manager.core.controlapi.data import restores, volumes
from swarm.manager.core.controlapi.data.restores import find_backup
from swarm.manager.core.datasets.coverage import find_awaited
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.updates.depends_on import unmet_dependencies
from swarm.manager.core.transfers.steps import must_have_key, steps_of
from swarm.model.messages import copy_with
from swarm.model.services.settings import BACKUP, BACKUP_FOLDERS
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.project_files import hash_path
from swarm.model.volumes import volume_for_path
from tests.support.cores import standby_cluster
from tests.support.cores.data_cluster import (
    DataCluster,
    add_target,
    as_job,
    cluster_with_rows,
    db,
    on_own_nodes,
    shop,
    shop_specs,
)
from tests.support.cores.placement import have, labelled, on
from tests.support.cores.standby_cluster import with_standby

pytestmark = pytest.mark.story


@pytest.fixture
def cluster() -> DataCluster:
    """The stack has a backup, and later writes in both volumes."""
    cluster = shop()
    cluster.transfer("backup")
    for name in ("g_db", "g_web"):
        cluster.rows(name).append("later")
    return cluster


def saved(*specs: api.ServiceSpec) -> DataCluster:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    add_target(cluster, schedule="manual")
    cluster.deploy_unchecked(*specs)
    for task in cluster.store.tasks():
        for volume in task.volumes if task.status.state == api.TASK_STATE_RUNNING else ():
            cluster.disks[task.node_id, volume.generation_id][volume.name] = [f"slot {task.slot}"]
    cluster.transfer("backup")
    return cluster


def as_new_cluster(old: DataCluster) -> DataCluster:
    cluster = DataCluster()
    cluster.repositories, cluster.files_by_backup = old.repositories, old.files_by_backup
    cluster.ids, cluster.now = old.ids, old.now
    add_target(cluster, schedule="manual")
    return cluster


def test_restore_stops_the_tasks_only_after_the_download(cluster: DataCluster) -> None:
    cluster.held.add("download")
    task, _ = cluster.task(), cluster.transfer("restore")
    assert cluster.task() == task
    cluster.release_steps()
    assert (cluster.rows(), cluster.rows("g_web"), cluster.task().node_id) == (
        ["row"],
        ["photo"],
        "a",
    )


def test_failed_download_changes_nothing(cluster: DataCluster) -> None:
    cluster.result_by_action["download"] = {"error": "no room"}
    before = cluster.task(), cluster.dataset()
    assert cluster.transfer("restore").error == "On a: no room"
    assert (cluster.task(), cluster.dataset()) == before


def test_replaced_data_stays_and_can_return(cluster: DataCluster) -> None:
    cluster.transfer("restore")
    cluster.skip_hours(10_000)
    for rows in (["row", "later"], ["row"]):
        (older,) = cluster.list_generations()
        cluster.transfer("return", older.id[:6])
        assert cluster.rows() == rows
    with pytest.raises(InvalidRequest, match="is the current one already"):
        cluster.plan("return", cluster.dataset().generation.id)
    with pytest.raises(InvalidRequest, match="No node has reported a generation"):
        cluster.plan("return", "")


@pytest.mark.parametrize("name", ["g_files", "files"])
def test_restore_of_one_volume_names_the_others(cluster: DataCluster, name: str) -> None:
    row = cluster.transfer("restore", volumes=[name])
    assert row.warning == "These volumes keep their present data: g_data."
    assert (cluster.rows(), cluster.rows("g_web")) == (["row", "later"], ["photo"])
    cluster.rows().append("latest")
    cluster.transfer("return", cluster.list_generations()[0].id)
    assert (cluster.rows()[-1], cluster.rows("g_web")) == ("latest", ["photo", "later"])


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"volumes": ["typo"]}, "The backup has no volume typo"),
        ({"backup_id": "?"}, r"There is no backup or snapshot \? of g"),
        ({"name": "h"}, "There is no backup of h. See `swarmctl backup ls`"),
        ({"name": "../x"}, "name '../x' is invalid"),
        ({"as_name": "../x"}, "name '../x' is invalid"),
        ({"target": "typo"}, "There is no backup target typo"),
        ({"volumes": ["g_data"], "to_node": "b"}, "lacks g_files, so it must be restored on a"),
    ],
)
def test_unclear_restore_is_refused(cluster: DataCluster, fields, error: str) -> None:
    with pytest.raises(InvalidRequest, match=error):
        cluster.plan("restore", **fields)


def test_whole_backup_can_go_to_another_node(cluster: DataCluster) -> None:
    cluster.transfer("restore", to_node="b")
    assert (cluster.task().node_id, cluster.rows(), len(cluster.list_generations())) == (
        "b",
        ["row"],
        1,
    )


@pytest.mark.parametrize("fields", [{"kind": "restore"}, {"kind": "reset", "volumes": ["g_data"]}])
def test_silent_nodes_data_is_replaced_only_with_consent(cluster: DataCluster, fields) -> None:
    cluster.lose("a")
    assert "run `swarmctl backup restore g`." in cluster.why_pending()
    with pytest.raises(InvalidRequest, match="first run `swarmctl backup restore g`"):
        nodes.remove(cluster.store, "a", True, "ann")
    with pytest.raises(InvalidRequest, match="Node a is down, and may have newer data"):
        cluster.plan(**fields)
    assert cluster.plan(**fields, dry_run=True)[0].replaces_silent
    cluster.transfer(**fields, replace_silent=True)
    cluster.bring_back("a")
    assert (cluster.task().node_id, cluster.rows("g_web")) == (
        "b",
        [] if "volumes" in fields else ["photo"],
    )
    assert [one.hostname for one in cluster.list_generations()] == ["a"]
    assert len(cluster.running(cluster.task().service_id)) == 1


def test_restore_is_cancelled_if_the_node_returns(cluster: DataCluster) -> None:
    task = cluster.task()
    cluster.lose("a")
    cluster.held.add("download")
    row = cluster.transfer("restore", replace_silent=True)
    cluster.bring_back("a")
    assert "Node a has returned with its newer data" in cluster.row_of(row).error
    assert (cluster.task().id, cluster.rows()) == (task.id, ["row", "later"])


def test_restore_elsewhere_fails_if_the_node_falls_silent(cluster: DataCluster) -> None:
    cluster.held.add("download")
    row = cluster.transfer("restore", to_node="b")
    cluster.lose("a")
    assert cluster.row_of(row).error == "Node a, which has the data, is down."


def test_lost_volume_without_a_backup_starts_empty(cluster: DataCluster) -> None:
    cluster.deploy(*shop_specs(), db(name="g_redis"))
    cluster.silent.add("a")
    cluster.remove_node("a")
    row = cluster.transfer("restore")
    assert row.warning == "These volumes stay on a, and start empty: g_redis.d."
    assert (cluster.rows(), cluster.rows("g_redis")) == (["row"], [])


def test_reset_of_one_volume_keeps_the_others(cluster: DataCluster) -> None:
    cluster.transfer("reset", volumes=["g_data"])
    assert (cluster.rows(), cluster.rows("g_web")) == ([], ["photo", "later"])
    assert [one.volumes for one in cluster.list_generations()] == [["g_data"]]
    for names, error in (([], "Name the volumes"), (["g"], "g is no volume")):
        with pytest.raises(InvalidRequest, match=error):
            cluster.plan("reset", volumes=names)


def test_restore_ends_the_backoff_of_tasks_that_missed_their_volume(cluster, monkeypatch) -> None:
    missing_id, next_state = cluster.dataset().generation.id, cluster._next_state

    def reject(task: api.Task) -> int | None:
        state = next_state(task)
        is_missing = any(one.generation_id == missing_id for one in task.volumes)
        is_hit = is_missing and task.service_name == "g_db" and not is_terminal(task)
        return api.TASK_STATE_REJECTED if is_hit and task.node_id else state

    monkeypatch.setattr(cluster, "_next_state", reject)
    for _ in range(100):
        cluster.pass_time(1)
    assert max(task.failures for task in cluster.store.tasks()) > 4
    cluster.transfer("restore")
    cluster.pass_time(6)
    assert (cluster.is_running(), cluster.task().failures) == (True, 0)


def test_no_task_places_a_dataset_that_is_being_restored(cluster: DataCluster) -> None:
    cluster.down()
    cluster.transfer("reset", volumes=["g_data", "g_files"])
    cluster.held.add("download")
    cluster.transfer("restore")
    cluster.deploy(*shop_specs())
    assert not cluster.is_running()
    cluster.release_steps()
    assert cluster.rows() == ["row"]


def test_only_an_unused_older_generation_can_be_removed(cluster: DataCluster) -> None:
    def check(shown: api.GenerationView) -> None:
        volumes.check_free(cluster.store, [api.VolumePlace(generation_id=shown.id, node_id="a")])

    cluster.transfer("restore")
    check(older := cluster.list_generations()[0])
    with pytest.raises(InvalidRequest, match="has the present data"):
        check(cluster.list_generations(api.GENERATION_STATE_CURRENT)[0])
    cluster.held.add("check")
    cluster.transfer("return", older.id)
    with pytest.raises(InvalidRequest, match="The return of stack g hasn't ended"):
        check(older)


@pytest.mark.parametrize("is_job", [False, True])
def test_migration_runs_again_before_its_dependents(is_job: bool) -> None:
    def complete() -> None:
        cluster.report(cluster.task("g_migrate"), api.TASK_STATE_COMPLETE)
        cluster.pass_time(12)

    cluster, (database, web), migrate = shop(), shop_specs(), db("/d", name="g_migrate")
    migrate.task.restart.condition = api.RESTART_CONDITION_NONE
    migrate.depends_on.add(service_name="g_db", condition=api.DEPENDENCY_CONDITION_HEALTHY)
    web.depends_on.add(service_name="g_migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    cluster.deploy(database, web, as_job(migrate) if is_job else migrate, as_job(db(name="g_seed")))
    complete()
    cluster.report(cluster.task("g_seed"), api.TASK_STATE_COMPLETE)
    cluster.transfer("backup")
    cluster.transfer("move")
    assert [cluster.is_running(name) for name in ("g_migrate", "g_web")] == [False, True]
    cluster.transfer("restore")
    names = ("g_db", "g_migrate", "g_web", "g_seed")
    assert [cluster.is_running(name) for name in names] == [True, True, False, False]
    complete()
    assert (cluster.rows("g_web"), cluster.list_problems()) == (["photo"], [])
    cluster.lose(cluster.task().node_id)
    cluster.transfer("restore", replace_silent=True)
    complete()
    assert cluster.task("g_web").node_id == cluster.task().node_id


def test_migration_waits_for_a_database_on_a_silent_node() -> None:
    cluster, migrate = shop(), db(name="g_migrate")
    migrate.depends_on.add(service_name="g_db", condition=api.DEPENDENCY_CONDITION_HEALTHY)
    cluster.deploy(*shop_specs(), migrate)
    service = cluster.store.service_by_name("g_migrate")
    assert service is not None
    assert not any(unmet_dependencies(cluster.store, service))
    cluster.lose("a")
    assert any(unmet_dependencies(cluster.store, service))


def test_latest_is_the_backup_that_the_dataset_names(cluster: DataCluster) -> None:
    (own,) = cluster.repositories["g"]
    for series in (own.series, "rehearsal"):
        foreign = copy_with(own, id=series, series=series, taken_at_ns=own.taken_at_ns + 1)
        cluster.repositories["g"].append(foreign)
    assert cluster.plan("restore")[0].backup == own
    assert cluster.warnings == ["Backup rehearsal is newer, but has another history."]
    cluster.repositories["g"].remove(own)
    with pytest.raises(InvalidRequest, match=r"no longer in its target. Add the ID"):
        cluster.plan("restore")
    cluster.recover(cluster.save_state())
    assert cluster.plan("restore")[0].backup.id == own.series


def test_restore_asks_until_a_user_accepts_the_emptied_data(cluster: DataCluster) -> None:
    cluster.transfer("reset", volumes=["g_data", "g_files"])
    cluster.transfer("backup")
    lost, empty = cluster.repositories["g"]
    with pytest.raises(InvalidRequest, match=f"earlier data is {lost.id[:12]}, and the latest is"):
        cluster.plan("restore")
    cluster.transfer("restore", backup_id=lost.id)
    with pytest.raises(InvalidRequest, match="has started again, empty or from an import"):
        cluster.plan("restore")
    cluster.transfer("restore", backup_id=empty.id)
    assert cluster.plan("restore")[0].backup == empty


@pytest.mark.parametrize("is_deployed", [False, True])
def test_new_cluster_restores_from_only_the_bucket(is_deployed: bool) -> None:
    specs = db(), on_own_nodes(db("g_wal:/d", name="g_pg", replicas=2))
    cluster = as_new_cluster(saved(*specs))
    if is_deployed:
        cluster.deploy_unchecked(*specs)
    cluster.transfer("restore")
    cluster.deploy(*specs)
    tasks = cluster.running(cluster.task("g_pg").service_id)
    found = {t.slot: cluster.disks[t.node_id, t.volumes[0].generation_id]["g_wal"] for t in tasks}
    assert (cluster.rows(), found) == (["slot 1"], {1: ["slot 1"], 2: ["slot 2"]})
    assert all(row.backup.last.id for row in cluster.store.rows(api.Dataset))


def test_new_cluster_asks_between_two_series(cluster: DataCluster) -> None:
    cluster.transfer("restore")
    cluster.transfer("backup")
    with pytest.raises(InvalidRequest, match="have different histories, which end with"):
        as_new_cluster(cluster).plan("restore")


def test_restore_fails_if_a_task_has_started_empty_meanwhile(cluster: DataCluster) -> None:
    new = as_new_cluster(cluster)
    new.held.add("download")
    row = new.transfer("restore")
    assert new.last_step("prepare_repository").prepare_repository.use == api.REPOSITORY_USE_RESTORE
    new.deploy(*shop_specs())
    new.release_steps()
    assert "There is another volume g_data" in new.row_of(row).error


def test_restore_adds_no_key_to_a_known_repository(cluster: DataCluster) -> None:
    row = cluster.transfer("restore")
    assert (row.error, cluster.last_step("download").transfer_id) == ("", row.id)
    assert cluster.last_step("prepare_repository").transfer_id != row.id
    # An older leader begins each restore with this phase.
    ((_, step),) = steps_of(cluster.store, copy_with(row, phase=api.TRANSFER_PHASE_PREPARING))
    assert step.prepare_repository.use == api.REPOSITORY_USE_READ


def test_test_restore_adds_no_key_to_an_unknown_repository(cluster: DataCluster) -> None:
    restore = copy_with(cluster.transfer("restore"), target_id="another")
    assert not must_have_key(cluster.store, restore)
    cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), is_test_restore=True)))
    assert must_have_key(cluster.store, restore)


def test_manager_looks_for_a_swap_while_nodes_are_old(cluster: DataCluster) -> None:
    """An old node would blame the password, and advise what lets the swapped repository in."""
    cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), feature_level=5)))
    row = cluster.transfer("restore")
    step = cluster.last_step("prepare_repository")
    assert (step.transfer_id, step.prepare_repository.use) == (row.id, api.REPOSITORY_USE_READ)


def test_copy_gets_volumes_in_place_of_folders() -> None:
    original = labelled(db("pgdata:/p", "/srv:/s"), BACKUP_FOLDERS.label, "/srv")
    cluster = saved(original)
    before = cluster.task(), cluster.dataset("pgdata")
    for _ in range(2):
        cluster.transfer("restore", as_name="test")
    assert cluster.warnings == []
    cluster.deploy(db("test_pgdata:/p", name="test_db"), name="test")
    assert (cluster.rows("test_db"), cluster.dataset("test_pgdata").backup.last.id) == (
        ["slot 1"],
        "",
    )
    assert [names for _, names in cluster.list_places() if "test" in names] == [
        f"{volume_for_path('/srv', 'test')} test_db.d test_pgdata"
    ]
    assert (cluster.task(), cluster.dataset("pgdata")) == before


def test_backup_cant_put_files_at_any_path_or_volume(cluster: DataCluster) -> None:
    cluster.deploy(db("bank_data:/d", name="bank_db"), name="bank")
    (backup,) = cluster.repositories["g"]
    backup.volumes.extend(["/etc", "bank_data"])
    (row,) = cluster.plan("restore")
    assert [volume.name for volume in row.volumes] == ["g_data", "g_files"]
    assert "/etc, bank_data isn't restored" in cluster.warnings[0]
    backup.volumes.append("../x")
    with pytest.raises(InvalidRequest, match="There is no backup of g"):
        cluster.plan("restore")


def test_folder_and_bound_volume_are_restored_in_place() -> None:
    spec = labelled(db("disk:/d", "/srv:/s"), BACKUP_FOLDERS.label, "/srv")
    spec.task.container.mounts[0].volume_options.update(type="none", o="bind", device="/disk")
    cluster = saved(spec)
    new = as_new_cluster(cluster)
    new.deploy(spec)
    for one in (cluster, new):
        (row,) = one.plan("restore")
        assert [(v.name, v.device) for v in row.volumes] == [("/srv", "/srv"), ("disk", "/disk")]
    cluster.create_service("other", db("/srv/part:/d", name="other"))
    cluster.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
    cluster.pass_time(12)
    with pytest.raises(InvalidRequest, match=r"other writes to the folder /srv/part. Stop it"):
        cluster.plan("restore")


def test_lost_replica_isnt_restored_beside_living_ones() -> None:
    cluster = saved(on_own_nodes(db("g_wal:/d", replicas=2)), db("g_files:/d", name="g_web"))
    assert cluster.plan("restore", only_lost=True) == []
    cluster.add_node("c")
    cluster.lose(node := cluster.dataset("g_files").node_id)
    planned = cluster.plan("restore", only_lost=True, replace_silent=True)
    assert [row.sources for row in planned] == [["g_files"]]
    assert f"If they don't, run `swarmctl backup restore --node {node} g`" in cluster.warnings[0]
    assert "the others have newer data" in cluster.why_pending()
    assert len(cluster.plan("restore", node=node, replace_silent=True)) == 2


def test_lost_data_isnt_restored_beside_a_living_copy() -> None:
    cluster = with_standby(standby_cluster.labelled("manual"))
    add_target(cluster, schedule="manual")
    cluster.transfer("backup")
    cluster.lose("a")
    assert cluster.plan("restore", only_lost=True, replace_silent=True) == []
    assert "b has a copy. Take it with `swarmctl volume move g`" in cluster.warnings[0]


def test_restore_awaits_only_nodes_that_can_return() -> None:
    cluster = with_standby(standby_cluster.labelled("manual"))
    cluster.set_managers("c")

    def awaited() -> api.AwaitedData | None:
        return find_awaited(cluster.store, cluster.dataset())

    cluster.lose("b")
    assert awaited() is None
    cluster.lose("a")
    assert awaited() == api.AwaitedData(hostnames=["a", "b"], wait_ns=300 * 10**9, reference="g")
    cluster.deploy(standby_cluster.labelled("2m"))
    assert awaited().wait_ns == 120 * 10**9
    for name, left in (("a", ["b"]), ("b", [])):
        cluster.change_node(name, make_former_manager)
        assert (awaited() or api.AwaitedData()).hostnames == left


def make_former_manager(node: api.Node) -> None:
    node.role = node.spec.role = api.NODE_ROLE_MANAGER


def test_global_services_data_needs_its_own_node() -> None:
    cluster = saved(db(replicas=None))
    cluster.lose("b")
    assert [row.to_node_id for row in cluster.plan("restore")] == ["a"]
    assert "on b isn't restored" in cluster.warnings[0]


def test_dataset_without_a_backup_is_named() -> None:
    cluster = cluster_with_rows(replicas=2)
    add_target(cluster, schedule="manual")
    cluster.transfer("backup", node="a")
    assert len(cluster.plan("restore")) == 1
    assert cluster.warnings == ["The volume g_db.2.d on b has no backup."]
    assert [row.node_id for row in cluster.plan("restore", volumes=["g_db:/d"])] == ["a"]


def test_backups_are_looked_for_where_they_went(cluster: DataCluster) -> None:
    add_target(cluster, "s3:host/other", "second")
    cluster.deploy(*(labelled(spec, BACKUP.label, "second") for spec in shop_specs()))
    for name in ("offsite", "second"):
        assert restores.find_origin(cluster.store, "g_db", "")[0].name == name
        cluster.transfer("backup")


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("g_data/a/b", ("g_data", "a/b")),
        ("files/", ("g_files", "")),
        ("/srv/x/../y", ("/srv", "y")),
        ("typo/a", "of g has a volume for typo/a. Write g:VOLUME/PATH"),
        ("/srvx", "No backup or snapshot of g has"),
        ("g_data/../../etc", "stay inside its volume"),
    ],
)
def test_file_is_found_in_the_latest_backup(cluster: DataCluster, path: str, found) -> None:
    latest = cluster.transfer("backup").backup
    cluster.repositories["g"][-1].volumes.append("/srv")
    request = api.ReadBackupRequest(name="g", path=path)
    if isinstance(found, str):
        with pytest.raises(InvalidRequest, match=found):
            restores.find_file(cluster.store, request, cluster.repositories["g"])
    else:
        _, dump = restores.find_file(cluster.store, request, cluster.repositories["g"])
        assert (dump.backup_id, dump.volume, dump.path) == (latest.id, *found)


@pytest.mark.parametrize(
    ("prefix", "why"), [("a", "2 backups begin with a"), ("b", "no backup or snapshot b")]
)
def test_prefix_must_match_exactly_one_backup(prefix: str, why: str) -> None:
    with pytest.raises(InvalidRequest, match=why):
        find_backup([api.VolumeBackup(id="a1"), api.VolumeBackup(id="a2")], prefix, "g")


def test_folder_of_a_removed_stack_is_restored() -> None:
    cluster = DataCluster()
    cluster.unnamed_data["g_db"] = ["/srv"]
    add_target(cluster, schedule="manual")
    spec = labelled(db("/srv:/d"), BACKUP_FOLDERS.label, "/srv")
    cluster.deploy(spec)
    cluster.transfer("backup")
    cluster.down()
    (row,) = cluster.plan("restore")
    assert [(one.name, one.device) for one in row.volumes] == [("/srv", "/srv")]


def test_each_replica_of_a_copy_gets_its_own_data() -> None:
    cluster = saved(on_own_nodes(db("g_data:/d", replicas=2)))
    owners = [row.owner for row in cluster.plan("restore", as_name="copy")]
    assert sorted((one.name, one.service, one.slot) for one in owners) == [
        ("copy", "copy_db", 1),
        ("copy", "copy_db", 2),
    ]


def test_restore_fails_if_the_data_is_removed_meanwhile(cluster: DataCluster) -> None:
    cluster.down()
    cluster.held.add("download")
    restore = cluster.transfer("restore")
    cluster.propose(lambda draft: draft.delete(api.TABLE_DATASET, restore.dataset_id))
    cluster.release_steps()
    assert "removed, moved or replaced meanwhile" in cluster.row_of(restore).error


def test_restore_waits_for_the_reports_after_a_recovery(cluster: DataCluster) -> None:
    cluster.silent = {"b"}
    cluster.recover(cluster.save_state(), wait_s=1)
    with pytest.raises(InvalidRequest, match="b hasn't reported its data since the recovery"):
        cluster.plan("restore")


def test_generation_can_be_removed_during_another_transfer(cluster: DataCluster) -> None:
    cluster.transfer("restore")
    (older,) = cluster.list_generations()
    cluster.held.add("back_up")
    cluster.transfer("backup")
    place = api.VolumePlace(generation_id=older.id, node_id=older.node_id)
    volumes.check_free(cluster.store, [place])


def test_reset_doesnt_take_older_backups_for_its_own(cluster: DataCluster) -> None:
    first_at_ns = cluster.dataset().backup.first_at_ns
    cluster.transfer("reset", volumes=["g_files"])
    assert cluster.dataset().backup.first_at_ns == first_at_ns


def test_data_of_a_removed_node_is_restored_without_asking(cluster: DataCluster) -> None:
    cluster.lose("a")
    cluster.remove_node("a")
    assert not cluster.transfer("restore", replace_silent=True).error
    assert (cluster.task().node_id, cluster.rows()) == ("b", ["row"])


def test_return_doesnt_repeat_the_users_of_a_volume(cluster: DataCluster) -> None:
    cluster.transfer("restore")
    cluster.transfer("return", cluster.list_generations()[0].id)
    assert [len(volume.users) for volume in cluster.dataset().volumes] == [1, 1]


def test_removed_volume_can_be_restored_by_its_name(cluster: DataCluster) -> None:
    cluster.down()
    cluster.remove_volume("g_files")
    cluster.transfer("restore", volumes=["g_files"])
    cluster.deploy(*shop_specs())
    assert (cluster.rows(), cluster.rows("g_web")) == (["row", "later"], ["photo"])


def test_named_backup_goes_to_the_replica_that_made_it() -> None:
    cluster = saved(on_own_nodes(db("g_wal:/d", replicas=2)))
    for backup in cluster.repositories["g"]:
        (row,) = cluster.plan("restore", backup_id=backup.id)
        assert (row.dataset_id, row.warning) == (backup.dataset_id, "")
        (row,) = cluster.plan("restore", backup_id=backup.id, node="b")
        assert (row.node_id, row.backup) == ("b", backup)


def test_named_backup_of_a_removed_replica_replaces_no_other() -> None:
    cluster = saved(db(replicas=2))
    cluster.deploy(db())
    cluster.remove_volume("g_db.2.d")
    backup = next(one for one in cluster.repositories["g"] if one.owner.slot == 2)
    (row,) = cluster.plan("restore", backup_id=backup.id)
    assert (row.owner.slot, row.generation_id) == (2, "")


def test_new_cluster_gives_each_node_its_own_global_data() -> None:
    old = saved(db(replicas=None))
    old.transfer("backup")
    planned = as_new_cluster(old).plan("restore")
    assert sorted(row.to_node_id + row.backup.hostname for row in planned) == ["aa", "bb"]


def test_global_data_returns_to_a_machine_of_the_same_name() -> None:
    cluster = saved(db(replicas=None))
    cluster.lose("b")
    cluster.remove_node("b")
    cluster.add_node("c")
    cluster.change_node("c", lambda row: setattr(row.description, "hostname", "b"))
    cluster.down()
    (row,) = cluster.plan("restore", node="b")
    assert (row.to_node_id, row.backup.hostname) == ("c", "b")


def test_new_cluster_keeps_a_stacks_datasets_apart() -> None:
    far = db("g_far:/d", name="g_far")
    far.task.placement.CopyFrom(on("b"))
    near = db("g_data:/d")
    near.task.placement.CopyFrom(on("a"))
    old = saved(near, far)
    cluster = as_new_cluster(old)
    planned = {row.sources[0]: row.to_node_id for row in cluster.plan("restore")}
    assert planned == {"g_data": "a", "g_far": "b"}
    for name in planned:
        assert [row.sources for row in old.plan("restore", volumes=[name])] == [[name]]
        assert old.warnings == []
        request = api.ReadBackupRequest(name="g", path=name)
        for one in (old, cluster):
            _, dump = restores.find_file(one.store, request, old.repositories["g"])
            assert dump.backup_id == old.dataset(name).backup.last.id


def test_backup_of_renamed_volumes_still_fits_its_dataset(cluster: DataCluster) -> None:
    cluster.transfer("import", "-", as_name="g_new")
    cluster.down()
    for name in ("g_data", "g_files"):
        cluster.remove_volume(name)
    assert cluster.plan("restore")[0].dataset_id == cluster.dataset("g_new").id


@pytest.mark.parametrize("owner", [{"name": "bank"}, {"service": "../x"}])
def test_backup_with_a_forged_owner_is_ignored(cluster: DataCluster, owner) -> None:
    cluster.repositories["g"][0].owner.MergeFrom(api.DatasetOwner(**owner))
    with pytest.raises(InvalidRequest, match="There is no backup of g"):
        cluster.plan("restore")


def test_older_backup_is_taken_once_the_latest_is_known_lost(cluster: DataCluster) -> None:
    cluster.transfer("backup")
    first, _ = cluster.repositories["g"]
    cluster.repositories["g"].pop()
    dataset = copy_with(cluster.dataset())
    dataset.backup.is_missing = True
    cluster.propose(lambda draft: draft.replace(dataset))
    assert cluster.plan("restore")[0].backup == first


def test_restored_cluster_takes_the_latest_of_the_series(cluster: DataCluster) -> None:
    state = cluster.save_state()
    latest = cluster.transfer("backup").backup
    cluster.recover(state)
    assert (cluster.plan("restore")[0].backup.id, cluster.warnings) == (latest.id, [])


def test_copy_is_a_stack_without_containers_volumes(cluster: DataCluster) -> None:
    cluster.repositories["g"][0].volumes.append("ab" * 32)
    (row,) = cluster.plan("restore", as_name="copy")
    assert [one.name for one in row.volumes] == ["copy_data", "copy_files"]
    assert row.owner == api.DatasetOwner(name="copy", is_stack=True)
    cluster.repositories["g"][0].volumes[:] = ["g_" + "x" * 198]
    with pytest.raises(InvalidRequest, match="Nothing can be restored"):
        cluster.plan("restore", as_name="longer")


def test_waiting_services_bound_volume_is_restored_in_place() -> None:
    spec = db("g_data:/d", "disk:/x")
    spec.task.container.mounts[1].volume_options.update(type="none", o="bind", device="/disk")
    cluster = as_new_cluster(saved(spec))
    spec.replicated.replicas = 0
    cluster.deploy(spec)
    (row,) = cluster.plan("restore")
    assert [(one.name, one.device) for one in row.volumes] == [("disk", "/disk"), ("g_data", "")]


def test_stack_without_data_looks_in_its_labels_target() -> None:
    cluster = DataCluster()
    add_target(cluster)
    add_target(cluster, "s3:host/other", "second")
    cluster.deploy(labelled(db(replicas=0), BACKUP.label, "second"))
    assert restores.find_origin(cluster.store, "g", "")[0].name == "second"
    with pytest.raises(InvalidRequest, match="backup target"):
        restores.find_origin(DataCluster().store, "g", "")


def test_volume_with_a_hashed_name_is_found_by_its_path(cluster: DataCluster) -> None:
    cluster.transfer("backup")
    names = [f"g__-{hash_path('', path)}" for path in ("./файлы", "./данные")]
    cluster.repositories["g"][-1].volumes.extend(names)
    request = api.ReadBackupRequest(name="g", path="./данные/a.txt")
    _, dump = restores.find_file(cluster.store, request, cluster.repositories["g"])
    assert (dump.volume, dump.path) == (names[1], "a.txt")


def test_file_comes_from_the_named_backup(cluster: DataCluster) -> None:
    cluster.transfer("backup")
    found = cluster.repositories["g"]
    request = api.ReadBackupRequest(name="g", path="data/x", backup_id=found[0].id)
    assert restores.find_file(cluster.store, request, found)[1].backup_id == found[0].id
    with pytest.raises(InvalidRequest, match="must be printable"):
        restores.find_file(cluster.store, copy_with(request, path="data/\n"), found)


def test_generation_of_a_removed_dataset_can_return(cluster: DataCluster) -> None:
    cluster.transfer("restore")
    cluster.down()
    for name in ("g_data", "g_files"):
        cluster.remove_volume(name)
    cluster.transfer("return", cluster.list_generations()[0].id)
    cluster.deploy(*shop_specs())
    assert cluster.rows() == ["row", "later"]


def test_volume_is_abandoned_only_once_and_without_a_warning(cluster: DataCluster) -> None:
    cluster.down()
    assert cluster.transfer("reset", volumes=["g_data"]).warning == ""
    assert cluster.plan("restore", volumes=["g_files"])[0].warning == ""
    cluster.transfer("reset", volumes=["g_data", "g_files"])
    with pytest.raises(InvalidRequest, match="abandoned already"):
        cluster.plan("reset", volumes=["g_data"])
    assert cluster.plan("restore", only_lost=True) == []


@pytest.mark.parametrize("case", ["", "stopped", "test restore", "replica"])
def test_restore_repeats_only_a_migration_that_can_run(case: str) -> None:
    cluster, (database, web), migrate = shop(), shop_specs(), as_job(db(name="g_migrate"))
    web.depends_on.add(service_name="g_migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    if case == "stopped":
        migrate = db("/d", name="g_migrate", replicas=0)
        migrate.task.restart.condition = api.RESTART_CONDITION_NONE
    cluster.deploy(database, web, migrate, db(name="g_cache", replicas=2))
    cluster.transfer("backup")
    if case == "test restore":
        cluster.propose(lambda d: d.replace(copy_with(d.cluster(), is_test_restore=True)))
    before = cluster.store.service_by_name("g_migrate")
    cluster.transfer("restore", volumes=["g_cache.2.d" if case == "replica" else "g_data"])
    after = cluster.store.service_by_name("g_migrate")
    assert (after.revision - before.revision, after.held) == (not case, False)
    assert after.previous_revision == before.previous_revision


def test_reset_of_a_folder_leaves_its_other_writers_alone() -> None:
    cluster = cluster_with_rows("data:/d", "/srv:/s")
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.create_service("other", db("/srv/part:/d", name="other"))
    cluster.obey()
    assert cluster.transfer("reset", volumes=["/srv"]).error == ""


def test_older_backup_doesnt_become_the_latest(cluster: DataCluster) -> None:
    latest = cluster.transfer("backup").backup
    cluster.transfer("restore", backup_id=cluster.repositories["g"][0].id)
    assert cluster.dataset().backup.last == latest


def test_data_is_restored_on_a_node_that_takes_no_tasks(cluster: DataCluster) -> None:
    cluster.set_availability("a", api.NODE_AVAILABILITY_PAUSE)
    assert (cluster.transfer("restore").error, cluster.rows()) == ("", ["row"])


def test_one_of_two_volumes_with_a_name_can_be_abandoned() -> None:
    cluster = DataCluster()
    have(cluster, "ab", "g_data")
    for node in "ab":
        cluster.transfer("import", f"{node}:g_data", as_name="g_data")
    assert cluster.transfer("reset", volumes=["g_data"], node="a").error == ""
