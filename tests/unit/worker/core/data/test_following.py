"""A volume that follows a project returns to the version of its newest task."""

from swarm import api
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.stacks.project_files import COPY_FOLDER, PATH_LABEL, files_image_name
from swarm.worker.core import effects


def assign(
    world, task_id: str, created_at_ns: int, volume: str = "app", run: int = 0, **fields
) -> None:
    spec = api.ServiceSpec()
    spec.annotations.labels[MULTI_WRITER.label] = "true"
    mounts, image = spec.task.container.mounts, f"{files_image_name('shop', '.')}@{task_id}"
    labels = {PATH_LABEL: "."}
    mounts.add(type=api.MOUNT_TYPE_VOLUME, source=volume, target="/app", volume_labels=labels)
    mounts.add(type=api.MOUNT_TYPE_IMAGE, source=image, target=f"{COPY_FOLDER}/app")
    session, world.manager.session = world.manager.session, None
    task = world.assign(task_id, spec, **fields)  # Without a session, nothing is sent yet.
    task.volumes.add(name=volume, writable=True)
    task.meta.created_at_ns, task.run = created_at_ns, run
    world.manager.session = session
    world.send_change([task])
    world.pass_time(1)


def stop(world, task_id: str) -> list[tuple[str, str]]:
    """Stop a task, and return the tasks and volumes of the copies that follow."""
    before = len(world.of(effects.CopyFiles))
    world.want(task_id, api.TASK_STATE_SHUTDOWN)
    world.pass_time(10)
    return [(one.run.task_id, one.volume) for one in world.of(effects.CopyFiles)[before:]]


def test_newest_remaining_task_gets_its_files_back(world):
    for number, task_id in enumerate(("z-oldest", "old", "failed")):
        assign(world, task_id, number)
    assign(world, "unrelated", 9, volume="other")
    assert stop(world, "failed") == [("old", "app")]
    assert stop(world, "old") == [("z-oldest", "app")]
    assert stop(world, "z-oldest") == []


def test_task_that_is_being_prepared_keeps_its_files(world):
    assign(world, "old", 1)
    assign(world, "colocated", 2)
    world.held = {effects.Prepare}
    assign(world, "new", 3)
    assert stop(world, "old") == [("new", "app")]


def test_scheduled_job_takes_the_files_of_the_services(world):
    assign(world, "alone", 1, run=1)
    assign(world, "web", 2)
    assign(world, "new-web", 3)
    assign(world, "elsewhere", 4, volume="other", run=1)
    assign(world, "job", 5, run=2)
    kept = {one.run.task_id: one.run.kept_volumes for one in world.of(effects.Prepare)}
    assert {key: names for key, names in kept.items() if names} == {"job": {"app"}}
    assert stop(world, "new-web") == [("web", "app")]
    assert stop(world, "web") == [("job", "app")]


def test_restarted_agent_repeats_a_copy_that_it_may_have_missed(world):
    assign(world, "old", 1)
    assert not world.of(effects.CopyFiles)
    world.crash()
    world.start()
    world.pass_time(1)
    assert [one.run.task_id for one in world.of(effects.CopyFiles)] == ["old"]


def test_restarted_agent_copies_once_a_task_has_its_links(new_world):
    world = new_world(1)
    world.data_path = api.DataPath(address="192.0.2.1", port=2377, mtu=1500)
    world.manager.nodes = [api.PeerNode(node_id="node1", number=1, data_path=world.data_path)]
    world.manager.networks = [api.Network(id="n1", subnet="10.0.1.0/24", gateway="10.0.1.254")]
    world.start()
    world.settle()
    assign(world, "old", 1, addresses=[api.NetworkAddress(network_id="n1", address="10.0.1.2/24")])
    world.crash()
    world.held = {effects.ReadRouter}
    world.start()
    world.pass_time(1)
    world.release(effects.ReadRouter)
    world.pass_time(1)
    assert [one.run.task_id for one in world.of(effects.CopyFiles)] == ["old"]
