"""Tests of which generations an agent activates, retires, deletes and reports."""

import pytest

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import DATA_REPORT_BYTES_MAX
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.core.data.generations import list_ancestor_ids
from swarm.worker.core.data.volumes import check_missing
from swarm.worker.core.events import StoredGeneration
from swarm.worker.runtime.driver import RuntimeRefused, RunVolume

CHANGES = (effects.StoreManifest, effects.DeleteGeneration)


def a_dataset(key: str, node_id: str = "node1", incarnation: int = 1, **fields) -> api.Dataset:
    generation = api.Generation(id=key, incarnation=incarnation, **fields)
    volumes = [{"name": "data", "created": True}, {"name": "wal"}]
    return api.Dataset(
        id="d", node_id=node_id, owner={"name": "shop"}, generation=generation, volumes=volumes
    )


def restart_with(world, *datasets: api.Dataset, is_complete: bool = True) -> None:
    for dataset in datasets:
        stored = StoredGeneration(dataset, frozenset(["data"]), is_complete)
        world.generations[dataset.generation.id] = stored
    world.crash()
    world.start()
    world.settle()


def list_reported(world) -> list[tuple[str, bool]]:
    rows = world.description().data.generations
    return [(row.generation.id, row.generation.is_retired) for row in rows]


def run_on(world, task_id: str, key: str, **fields) -> None:
    world.assign(task_id, volumes=[api.TaskVolume(name="data", generation_id=key)], **fields)
    world.pass_time(1)


def test_task_waits_until_its_generation_is_stored(world):
    world.held = {effects.Save}
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    assert not world.of(effects.StoreManifest)
    world.held = {effects.StoreManifest}
    world.settle()
    assert not world.containers
    world.release(effects.StoreManifest)
    (prepare,) = world.of(effects.Prepare)
    assert prepare.run.volumes == (RunVolume("data", "", "g1", "", True, "shop"),)
    assert world.containers["db"].starts
    assert (list_reported(world), world.description().data.incarnation) == ([], 1)


@pytest.mark.parametrize("is_starting", [False, True])
def test_prepared_task_never_starts_on_withdrawn_data(world, is_starting: bool):
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1", desired=api.TASK_STATE_READY)
    if is_starting:
        world.held = {effects.Save}
        world.want("db", api.TASK_STATE_RUNNING)
    world.send_data(datasets=[a_dataset("g2")])
    world.manager.tasks["db"].volumes[0].generation_id = "g2"
    world.want("db", api.TASK_STATE_RUNNING)
    world.release(effects.Save)
    world.pass_time(5)
    assert not world.containers["db"].starts
    assert len(world.of(effects.Prepare)) == 1


def test_task_is_prepared_once_its_withdrawn_data_returns(world):
    world.send_data(datasets=[a_dataset("g1")])
    world.held = {effects.Save}
    run_on(world, "db", "g1")
    world.manager.incarnation = 2
    world.send_data()
    world.release(effects.Save)
    assert not world.containers
    world.send_data(datasets=[a_dataset("g1", incarnation=2)])
    world.pass_time(1)
    assert world.containers["db"].starts


def test_generation_is_pending_until_it_is_active(world):
    world.send_data(working_ids=["g1"])
    assert world.core.pending_generations == {"g1": ""}
    world.held = {effects.StoreManifest}
    world.send_data(datasets=[a_dataset("g1")])
    assert world.core.pending_generations == {"g1": ""}
    world.release(effects.StoreManifest)
    assert not world.core.pending_generations


def test_changed_row_is_stored_and_tasks_do_not_wait(world):
    world.send_data(datasets=[a_dataset("g1")])
    world.held = {effects.StoreManifest}
    world.send_data(datasets=[a_dataset("g1", has_run=True)])
    run_on(world, "db", "g1")
    assert world.containers["db"].starts
    world.release(effects.StoreManifest)
    assert world.generations["g1"].manifest.generation.has_run


def test_retired_generation_is_never_active_again(world):
    restart_with(world, a_dataset("g1"))
    world.send_data()
    (row,) = world.description().data.generations
    assert (row.generation.is_retired, [one.name for one in row.volumes]) == (True, ["data"])
    world.manager.incarnation = 2
    world.send_data(datasets=[a_dataset("g1", incarnation=2)])
    run_on(world, "db", "g1")
    assert not world.containers
    assert "were replaced or moved" in world.status("db").err
    assert list_reported(world) == [("g1", True)]


def test_generation_that_the_managers_forgot_is_reported(world):
    restart_with(world, a_dataset("older", incarnation=0), a_dataset("rejoined", "former"))
    world.send_data()
    assert list_reported(world) == [("older", False), ("rejoined", False)]
    assert not any(map(world.of, CHANGES))


@pytest.mark.parametrize(("is_complete", "names"), [(True, ["data", "lost"]), (False, ["lost"])])
def test_report_has_a_volume_that_no_manager_heard_a_task_create(world, is_complete, names):
    forgotten = a_dataset("g1", incarnation=0)
    forgotten.volumes[0].created = False
    forgotten.volumes.add(name="lost", created=True)
    world.held = {effects.StoreManifest}
    restart_with(world, forgotten, is_complete=is_complete)
    world.send_data()
    if not is_complete:
        world.answer(effects.StoreManifest, events.GenerationChanged("g1", "EIO"))
    (row,) = world.description().data.generations
    assert [one.name for one in row.volumes if one.created] == names


def test_task_keeps_running_in_a_recovery(world):
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    world.manager.incarnation, world.held = 2, {effects.Save}
    world.send_data()
    assert world.description().data.incarnation == 1
    world.release(effects.Save)
    assert (world.description().data.incarnation, list_reported(world)) == (2, [("g1", False)])
    restart_with(world)
    assert world.core.tasks["db"].running
    world.held = {effects.StoreManifest}
    world.send_data(datasets=[a_dataset("g1", incarnation=2)])
    run_on(world, "new", "g1")
    assert "new" not in world.containers
    world.release(effects.StoreManifest)
    assert "new" in world.containers


def test_report_waits_for_a_manifest_that_is_being_written(world):
    world.held = {effects.StoreManifest}
    world.send_data(datasets=[a_dataset("g1")])
    world.manager.incarnation = 2
    world.send_data()
    assert all(not one.description.data.incarnation for one in world.manager.heard)
    world.release(effects.StoreManifest)
    assert list_reported(world) == [("g1", False)]


def test_report_leaves_out_the_oldest_retired_ones(world):
    origin = "x" * (DATA_REPORT_BYTES_MAX // 3)
    retired = (a_dataset(f"g{n}", created_at_ns=n, origin=origin, is_retired=True) for n in (1, 2))
    restart_with(world, *retired, a_dataset("own", "former", origin=origin))
    world.send_data()
    assert list_reported(world) == [("own", False), ("g2", True)]


def test_only_unneeded_folders_are_deleted(world):
    world.generations = {key: StoredGeneration() for key in ("unfinished", "working", "next")}
    world.generations["empty"] = StoredGeneration(a_dataset("empty"), is_complete=True)
    restart_with(world, *map(a_dataset, ("older", "obsolete", "current")))
    assert not any(map(world.of, CHANGES))
    world.send_data(
        datasets=map(a_dataset, ("current", "next")),
        obsolete_ids=["obsolete", "current"],
        working_ids=["working"],
    )
    assert sorted(world.generations) == ["current", "next", "older", "working"]
    assert [key for key in sorted(world.generations) if world.core.is_removable(key)] == ["older"]


def test_folders_stay_until_their_task_has_stopped(world):
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    world.generations["g1"] = world.generations["g1"]._replace(volumes=frozenset(["data"]))
    world.send_data(datasets=[a_dataset("g2", takes={"data": "g1"})], obsolete_ids=["g1"])
    assert (list(world.generations), world.core.is_removable("g1")) == (["g1"], False)
    world.exit("db", 0)
    world.settle()
    assert {key: one.volumes for key, one in world.generations.items()} == {"g2": {"data"}}


def test_activation_is_finished_without_managers(world):
    world.manager_up = False
    restart_with(world, a_dataset("g1"))
    world.generations["g2"] = StoredGeneration(a_dataset("g2", takes={"data": "g1"}))
    world.generations["g0"] = StoredGeneration(a_dataset("g0", takes={"data": "g2"}))
    restart_with(world)
    assert [one.generation_id for one in world.of(effects.StoreManifest)] == ["g2", "g0"]
    assert [key for key, one in world.generations.items() if one.volumes] == ["g0"]
    assert not world.core.is_removable("g1")


@pytest.mark.parametrize("kind", [effects.StoreManifest, effects.ListGenerations])
def test_failure_on_the_disk_is_retried(world, kind: type):
    world.held = {kind}
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    is_listing = kind is effects.ListGenerations
    failed = events.GenerationsListFailed("EIO")
    world.answer(kind, failed if is_listing else events.GenerationChanged("g1", "EIO"))
    world.release(kind)
    assert ("EIO" in world.of(effects.Warn)[-1].message, world.containers) == (True, {})
    world.pass_time(0.5)
    assert is_listing or "EIO" in world.status("db").err
    assert is_listing or "EIO" in world.core.pending_generations["g1"]
    world.pass_time(2)
    assert (world.status("db").state, world.status("db").err) == (api.TASK_STATE_RUNNING, "")


def test_leaving_node_keeps_its_generations_as_they_are(world):
    world.send_data(datasets=[a_dataset("g1")])
    world.give(events.StopAll())
    world.settle()
    assert world.of(effects.AllStopped)
    assert world.generations["g1"].manifest == a_dataset("g1")


@pytest.mark.parametrize(("kind", "stops"), [(ErrorKind.NODE_REMOVED, True), ("other", False)])
def test_removed_node_stops_serving_and_keeps_its_data(world, kind: str, stops: bool):
    world.manager.services = [api.IngressService(service_id="s", ports=[{"published_port": 80}])]
    world.send_complete()
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    world.manager_up = False
    world.give(events.SessionClosed(world.manager.session, "m1: no", refused=True, kind=kind))
    world.pass_time(5)
    assert (world.containers["db"].exit is not None) == stops
    assert (world.of(effects.UpdateRoutes)[-1].changes.services == {"s": None}) == stops
    assert world.generations["g1"].manifest == a_dataset("g1")


def test_task_waits_for_volumes_at_its_images_paths(world):
    world.held = {effects.Prepare}
    task = world.assign("db")
    world.settle()
    world.answer(effects.Prepare, events.PathsDeclared("db", ["/data"]))
    world.release(effects.Prepare)
    world.pass_time(10)
    status = world.status("db")
    assert (status.state, status.declared_paths) == (api.TASK_STATE_PREPARING, ["/data"])
    assert len(world.of(effects.Prepare)) == 1
    task.volumes.add(name="db.data", target="/data")
    world.send_change([task])
    world.pass_time(1)
    assert world.of(effects.Prepare)[-1].run.volumes == (RunVolume("db.data", "/data"),)
    status = world.status("db")
    assert (status.state, status.declared_paths) == (api.TASK_STATE_RUNNING, ["/data"])


def test_missing_volume_is_created_only_if_it_is_new():
    check_missing(RunVolume("data"), ["other"], "n1")
    with pytest.raises(RuntimeRefused, match=r"backup restore shop`.*volume abandon data`"):
        check_missing(RunVolume("data", must_exist=True, owner="shop"), [], "n1")
    with pytest.raises(RuntimeRefused, match="volume create --from n1:data data`"):
        check_missing(RunVolume("data"), ["data"], "n1")


def test_generation_stays_until_its_folders_are_taken_over(world):
    """The successor may belong to another dataset, as after a machine has joined again."""
    restart_with(world, a_dataset("g1"))
    successor = a_dataset("g2", takes={"data": "g1"})
    successor.id, world.held = "other", {effects.Save}
    world.send_data(datasets=[successor], obsolete_ids=["g1"])
    world.held = {effects.StoreManifest}
    world.settle()
    assert not world.of(effects.DeleteGeneration)


def test_task_that_isnt_prepared_follows_its_new_generation(world):
    world.send_data(datasets=[a_dataset("g2")])
    run_on(world, "db", "g1")
    world.manager.tasks["db"].volumes[0].generation_id = "g2"
    world.want("db", api.TASK_STATE_RUNNING)
    world.pass_time(5)
    assert [one.run.volumes[0].generation_id for one in world.of(effects.Prepare)] == ["g2"]


@pytest.mark.parametrize("is_in_force", [False, True])
@pytest.mark.parametrize("dataset_id", ["d", "other"])
def test_generation_stays_while_its_dataset_is_completed(world, is_in_force, dataset_id: str):
    restart_with(world, a_dataset("old", "former"))
    successor = copy_with(a_dataset("g2", "former"), id=dataset_id)
    world.held = {effects.StoreManifest}
    if not is_in_force:
        restart_with(world, successor, is_complete=False)
    world.send_data(datasets=[successor] * is_in_force, obsolete_ids=["old"])
    assert ("old" in world.generations) == (dataset_id == "d")


def test_unfinished_work_stays_while_a_generation_is_completed(world):
    """The activation may be filling a folder that has no manifest yet."""
    world.generations["keeper"] = StoredGeneration()
    restart_with(world)
    world.held = {effects.StoreManifest}
    world.send_data(datasets=[a_dataset("g1")])
    assert "keeper" in world.generations
    world.release(effects.StoreManifest)
    assert "keeper" not in world.generations


def test_activation_waits_only_for_tasks_of_its_ancestors(world):
    other = copy_with(a_dataset("other"), id="other")
    world.send_data(datasets=[a_dataset("g1"), other])
    run_on(world, "db", "g1")
    run_on(world, "web", "other")
    successor = a_dataset("g2", ancestors=["elsewhere.1", "g1.1", "g2.0"])
    world.send_data(datasets=[successor, other])
    assert "g2" not in world.generations
    world.exit("db", 0)
    world.settle()
    assert world.generations["g2"].is_complete


def test_task_waits_for_an_interrupted_activation(world):
    world.held = {effects.StoreManifest}
    restart_with(world, a_dataset("g1"), is_complete=False)
    world.send_data(datasets=[a_dataset("g1")])
    run_on(world, "db", "g1")
    assert not world.containers


def test_ancestors_are_listed_once_and_newest_first():
    generation = api.Generation(id="g3", ancestors=["g1.0", "g2.0", "g2.1", "g3.1"])
    assert list_ancestor_ids(generation) == ["g2", "g1"]
