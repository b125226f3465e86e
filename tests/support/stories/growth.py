"""Checks that repeated work leaves no growing number of volumes, containers or rows behind."""

from collections import Counter
from collections.abc import Callable

from swarm import api
from swarm.model.services.settings import SCHEDULE
from tests.support.stories.cluster import StoryCluster
from tests.support.stories.commands import new_spec


def check_bounded(
    world: StoryCluster, work: Callable[[], None], *, warm_up: int, rounds: int
) -> None:
    """Fail if any later round leaves more behind than the rounds of the warm-up did."""
    most = Counter[str]()
    for number in range(rounds):
        work()
        left = count_leftovers(world)
        if number < warm_up:
            most |= left
        assert left <= most, f"round {number} leaves {left}"


def count_leftovers(world: StoryCluster) -> Counter[str]:
    tables = (api.Dataset, api.Service, api.ServiceRevision, api.Task)
    left = Counter({table.__name__: len(world.store.rows(table)) for table in tables})
    volumes = (volume for row in world.store.rows(api.Dataset) for volume in row.volumes)
    left["users"] = sum(len(volume.users) for volume in volumes)
    for machine in world.machines.values():
        disk = machine.containers
        left.update(generations=len(disk.store.folders), containers=len(disk.by_task))
        left.update(volumes=len([*disk.store.list_volumes()]))
    return left


def finish_task(world: StoryCluster) -> None:
    """Wait until a container runs, and let it write to its volumes and succeed."""
    for _ in range(50):
        world.wait(0.2)
        for disk in map(world.disk_of, world.machines):
            for task_id in disk.running_ids():
                disk.end_container(task_id, 0)
                world.wait(0.6)
                return
    raise AssertionError("no container starts")


def check_job_is_bounded(minutes: int) -> None:
    """Run a job every minute. It has a named volume, and its image declares another."""
    world, spec = StoryCluster(workers=0), new_spec("report", "job")
    spec.annotations.labels[SCHEDULE.label] = "* * * * *"
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="out", target="/out")
    world.client.services.create(spec)
    world.wait_for_rest()
    began = world.now

    def run_once() -> None:
        world.skip_time(60 - (world.now - began) % 60)
        finish_task(world)

    check_bounded(world, run_once, warm_up=30, rounds=minutes)
    assert len(world.starts) == minutes
