"""Decide what a node removes when its disk fills up (docs/design/nodes.md).

An image is identified by its keys, which are digests and names (see `image_key`). The managers say
which keys no service or rollback needs. No function here ever chooses a volume.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from swarm.model.images.reference import image_key
from swarm.model.services.containers import has_started
from swarm.model.services.tasks import slot_key
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import LocalImage, TaskSpace

# A smaller task frees almost nothing, and its log may be the only record of why it failed.
TASK_BYTES_MIN = 1 << 20


def choose_tasks(
    machines: Iterable[TaskStateMachine],
    space_by_task: Mapping[str, TaskSpace],
    unneeded: Collection[str],
) -> list[str]:
    """Return the IDs of the stopped tasks that are large, or that hold on to an unneeded image.

    A task stays if it has the files with which its replica would start again.
    """
    machines = list(machines)
    oldest_first = sorted(machines, key=lambda one: (one.may_run, one.status.timestamp_ns))
    last_by_slot = {slot_key(one.task): one for one in oldest_first if has_started(one.task)}
    holder_ids = {one.id for one in last_by_slot.values() if one.task.files_id}
    return [
        machine.id
        for machine in machines
        for space in [space_by_task.get(machine.id, TaskSpace())]
        if machine.is_disposable
        and not space.owns_volume
        and machine.id not in holder_ids
        and (space.size_bytes >= TASK_BYTES_MIN or task_image_key(machine) in unneeded)
    ]


def choose_images(
    images: Sequence[LocalImage], unneeded: Collection[str], spare: Collection[str]
) -> list[LocalImage]:
    """Return the images that nothing needs. A cluster's image must also have a `spare` digest."""
    former_ids = {image.id for image in images if image.is_former}
    return [
        image
        for image in images
        if all(key in unneeded for key in keys_of(image, images))
        and (image.id in spare or not image.is_cluster_copy)
        and image.id not in former_ids
    ]


def choose_leftovers(images: Sequence[LocalImage], *, pulled: bool) -> list[LocalImage]:
    """Return the images that are no copy of a cluster image, as `image prune` removes them.

    Images from a registry, and their copies in the engine, are left out unless `pulled` is set.
    """
    return [
        image
        for image in images
        for copies in [[image, *originals_of(image, images)]]
        if not any(one.is_cluster_copy or (one.is_pulled and not pulled) for one in copies)
    ]


def keys_of(image: LocalImage, images: Sequence[LocalImage]) -> set[str]:
    """Return every key under which a service could need the image."""
    originals = (original.id for original in originals_of(image, images))
    return {image.id, *map(image_key, image.references), *originals}


def originals_of(image: LocalImage, images: Sequence[LocalImage]) -> list[LocalImage]:
    """Return the images of the node's store from which this image was loaded into the engine."""
    if not image.in_engine:
        return []
    return [one for one in images if not one.in_engine and image.id in (one.id, one.config_digest)]


def held_keys(machines: Iterable[TaskStateMachine]) -> set[str]:
    """Return the keys of the images that the tasks have a container of, or are about to use."""
    return {task_image_key(machine) for machine in machines if not machine.is_discarded} - {""}


def task_image_key(machine: TaskStateMachine) -> str:
    return image_key(machine.spec.task.container.image) if machine.spec is not None else ""
