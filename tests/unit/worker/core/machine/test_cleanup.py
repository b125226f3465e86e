"""Tests for what a node removes from a full disk, and for how it attributes the used space."""

from unittest.mock import Mock

from swarm import api
from swarm.model.services.containers import new_container_spec
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.worker.core import effects, events
from swarm.worker.core.machine import cleanup, disk_items
from swarm.worker.runtime.driver import LocalImage, TaskSpace
from swarm.worker.volumes.inventory import Inventory

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64
LARGE, SMALL = TaskSpace(cleanup.TASK_BYTES_MIN), TaskSpace(4096)
STORED = LocalImage(OLD, config_digest="sha256:config")
IN_ENGINE = LocalImage("sha256:config", ("web:1",), in_engine=True)
PULLED = LocalImage("sha256:local", (f"redis:7@{NEW}",), is_pulled=True, in_engine=True)


def run_task(world, task_id: str, digest: str = NEW, spec=None, *, ends: bool = True) -> None:
    spec = spec or api.ServiceSpec(annotations=api.Annotations(labels={STACK_LABEL: "shop"}))
    spec.task.container.image = f"web:1@{digest}"
    world.assign(task_id, spec)
    world.settle()
    if ends:
        world.exit(task_id, 1)
        world.settle()


def test_only_stopped_tasks_that_free_space_are_chosen(world) -> None:
    for task_id in ("large", "small", "job"):
        run_task(world, task_id)
    run_task(world, "outdated", OLD)
    run_task(world, "running", ends=False)
    run_task(world, "standalone", spec=new_container_spec())
    spaces = dict.fromkeys(world.containers, LARGE) | {"small": SMALL, "outdated": SMALL}
    spaces["job"] = TaskSpace(LARGE.size_bytes, owns_volume=True)
    assert cleanup.choose_tasks(world.core.tasks.values(), spaces, {OLD}) == ["large", "outdated"]


def test_ended_task_of_a_service_holds_no_volume(world, tmp_path) -> None:
    run_task(world, "ended")
    run_task(world, "running", ends=False)
    run_task(world, "standalone", spec=new_container_spec())
    for machine in world.core.tasks.values():
        machine.task.volumes.add(name="data", generation_id="g")
    inventory = Inventory(Mock(), Mock(), world.core, tmp_path)
    assert inventory._list_users("g", "data") == ["running", "standalone"]
    world.give(events.DiscardTasks(["ended"]))
    assert world.core.tasks["ended"].is_being_removed
    assert inventory._list_users("g", "data") == ["running", "standalone"]


def test_discarded_task_keeps_its_status_but_no_image(world) -> None:
    run_task(world, "stopped", OLD)
    run_task(world, "running", ends=False)
    world.give(events.DiscardTasks(["stopped", "running", "unknown"]))
    world.settle()
    for _ in ("before a restart", "after it"):
        assert list(world.containers) == ["running"]
        assert world.core.tasks["stopped"].status.container.exit_code == 1
        assert not world.core.tasks["stopped"].has_output
        assert cleanup.held_keys(world.core.tasks.values()) == {NEW}
        world.crash()
        world.start()
        world.settle()
    world.withdraw("stopped")
    world.settle()
    assert list(world.core.tasks) == ["running"]


def test_task_that_is_withdrawn_while_discarded_is_forgotten(world) -> None:
    run_task(world, "stopped")
    world.held = {effects.Remove}
    world.give(events.DiscardTasks(["stopped"]))
    world.withdraw("stopped")
    world.release(effects.Remove)
    assert not world.core.tasks


def test_cluster_image_goes_only_if_the_copy_is_spare() -> None:
    assert cleanup.choose_images([STORED], {OLD}, ()) == []
    assert cleanup.choose_images([STORED], {OLD}, {OLD}) == [STORED]


def test_image_stays_while_any_of_its_keys_is_needed() -> None:
    images = [STORED, IN_ENGINE, PULLED]
    keys = {key for image in images for key in cleanup.keys_of(image, images)}
    assert cleanup.choose_images(images, keys, ()) == [IN_ENGINE, PULLED]
    assert cleanup.choose_images(images, keys - {OLD}, ()) == [PULLED]
    assert cleanup.choose_images(images, keys - {"web:1", NEW}, ()) == []


def test_prune_takes_engine_images_without_an_original() -> None:
    assert cleanup.choose_leftovers([STORED, IN_ENGINE, PULLED], pulled=True) == [PULLED]
    assert cleanup.choose_leftovers([IN_ENGINE, PULLED], pulled=False) == [IN_ENGINE]


def test_sizes_of_images_add_up_although_they_share_layers(world) -> None:
    run_task(world, "web", OLD)
    blobs = {OLD: {"base": 100, "old": 10}, NEW: {"base": 100, "new": 20}}
    engine = {IN_ENGINE.id: {"unpacked": 300}}
    images = [STORED, IN_ENGINE, LocalImage(NEW)]
    items = disk_items.image_items(images, [blobs, engine], world.core.tasks.values())
    assert [(i.id, i.size_bytes, i.shared_bytes, i.in_use, list(i.stacks)) for i in items] == [
        (OLD, 360, 50, True, ["shop"]),
        (NEW, 70, 50, False, []),
    ]


def test_image_of_a_former_cluster_goes_only_with_prune_all() -> None:
    former = LocalImage(OLD, ("web:1",), "sha256:config", is_pulled=True, is_former=True)
    images = [former, IN_ENGINE]
    assert former not in cleanup.choose_images(images, {OLD, "web:1", "sha256:config"}, ())
    assert cleanup.choose_leftovers(images, pulled=False) == []
    assert cleanup.choose_leftovers(images, pulled=True) == images


def test_containers_and_volumes_count_for_their_stacks(world) -> None:
    world.declares_volume = True
    for task_id in ("discarded", "stopped", "running"):
        run_task(world, task_id, ends=task_id != "running")
    world.give(events.DiscardTasks(["discarded"]))
    world.settle()
    machines = world.core.tasks.values()
    volumes = [
        api.Volume(name="discarded", labels={STACK_LABEL: "blog"}),
        api.Volume(name="stopped"),
        api.Volume(name="mounted outside", in_use=True),
    ]
    sizes = dict.fromkeys([*(volume.name for volume in volumes), "foreign"], 1)
    items = disk_items.container_items(machines, {"stopped": SMALL, "running": SMALL})
    items += disk_items.volume_items(volumes, sizes, machines)
    assert [(item.name, item.in_use, *item.stacks) for item in items] == [
        ("web.1.stopped", False, "shop"),
        ("web.1.running", True, "shop"),
        ("discarded", False, "blog"),
        ("stopped", True, "shop"),
        ("mounted outside", True),
        ("foreign", True),
    ]


def test_orphaned_container_doesnt_stop_the_cleanup(world) -> None:
    run_task(world, "orphan", ends=False)
    world.crash()
    world.rows.clear()
    world.manager.tasks.clear()
    world.held = {effects.Stop}
    world.start()
    world.settle()
    assert not cleanup.held_keys([world.core.tasks["orphan"]])


def test_volume_that_a_task_only_reads_is_in_use(world) -> None:
    mount = {"type": api.MOUNT_TYPE_VOLUME, "source": "site", "target": "/s", "read_only": True}
    world.assign("reader", api.ServiceSpec(task={"container": {"mounts": [mount]}}))
    world.settle()
    machines = world.core.tasks.values()
    (item,) = disk_items.volume_items([api.Volume(name="site")], {"site": 1}, machines)
    assert item.in_use


def test_last_task_of_a_stopped_replica_keeps_its_files(world) -> None:
    for number, task_id in enumerate(("first", "last")):
        run_task(world, task_id)
        machine = world.core.tasks[task_id]
        machine.task.service_id, machine.task.slot, machine.task.files_id = "web", 1, "first"
        machine.status.timestamp_ns = number
    spaces = dict.fromkeys(world.containers, LARGE)
    assert cleanup.choose_tasks(world.core.tasks.values(), spaces, ()) == ["first"]
