"""Attribute a node's measured disk space to its images, containers and volumes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

from swarm import api
from swarm.model.services.containers import container_id_of_task, container_name_of, is_container
from swarm.model.services.tasks import data_of, is_terminal
from swarm.model.stacks.stacks import stack_of
from swarm.worker.core.machine.cleanup import keys_of, originals_of, task_image_key
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import LocalImage, TaskSpace

# Maps each image's ID to the sizes of its parts, such as layers. Images can share a part.
PartsByImage = Mapping[str, Mapping[str, int]]


def image_items(
    images: Sequence[LocalImage],
    measured: Iterable[PartsByImage],
    machines: Iterable[TaskStateMachine],
) -> list[api.DiskItem]:
    """Return one item for each image, which includes its unpacked layers or its engine's copy."""
    users = _group_stacks((task_image_key(m), m) for m in machines if not m.is_discarded)
    original_ids = {one.id: (originals_of(one, images) or [one])[0].id for one in images}
    parts: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for parts_by_image in measured:
        for image_id, bytes_by_part in parts_by_image.items():
            parts[original_ids.get(image_id, image_id)] |= bytes_by_part
    owners = Counter(part for bytes_by_part in parts.values() for part in bytes_by_part)
    items = {
        image_id: api.DiskItem(
            kind=api.DISK_ITEM_KIND_IMAGE,
            id=image_id,
            size_bytes=sum(size // owners[part] for part, size in sizes.items()),
            shared_bytes=sum(size // owners[p] for p, size in sizes.items() if owners[p] > 1),
            # Layers outlive their image only if a container uses them.
            in_use=image_id not in original_ids,
        )
        for image_id, sizes in parts.items()
    }
    for image in images:
        if item := items.get(original_ids[image.id]):
            item.name = item.name or next(iter(image.references), "")
            _add_users(item, keys_of(image, images), users)
    return list(items.values())


def container_items(
    machines: Iterable[TaskStateMachine], space_by_task: Mapping[str, TaskSpace]
) -> list[api.DiskItem]:
    """Return one item for each container. All tasks of a standalone container count as one."""
    items: dict[str, api.DiskItem] = {}
    for machine in machines:
        task, spec = machine.task, machine.spec
        if spec is not None and task.id in space_by_task:
            new = api.DiskItem(
                kind=api.DISK_ITEM_KIND_CONTAINER,
                id=container_id_of_task(task, spec),
                name=task.service_name if is_container(spec) else container_name_of(task),
                stacks=filter(None, [stack_of(spec.annotations.labels)]),
            )
            item = items.setdefault(new.id, new)
            item.size_bytes += space_by_task[task.id].size_bytes
            item.in_use |= not is_terminal(task)
    return list(items.values())


def volume_items(
    volumes: Iterable[api.Volume],
    bytes_by_volume: Mapping[str, int],
    machines: Collection[TaskStateMachine],
) -> list[api.DiskItem]:
    """Return one item for each measured volume. It belongs to the stacks that made or mount it."""
    volume_by_name = {volume.name: volume for volume in volumes}
    # An anonymous volume isn't in the spec under its name, but its task reports it.
    users = _group_stacks(
        (key, machine)
        for machine in machines
        if machine.spec is not None and not machine.is_discarded
        for key in (
            *data_of(machine.task),
            *(mount.source for mount in machine.spec.task.container.mounts if mount.source),
        )
    )
    items: list[api.DiskItem] = []
    for name, size_bytes in bytes_by_volume.items():
        labels = volume_by_name.get(name, api.Volume()).labels
        item = api.DiskItem(kind=api.DISK_ITEM_KIND_VOLUME, name=name, size_bytes=size_bytes)
        # Pruning skips the volumes that this cluster didn't create.
        item.in_use = name not in volume_by_name or volume_by_name[name].in_use
        item.stacks.extend(filter(None, [stack_of(labels)]))
        _add_users(item, [name], users)
        items.append(item)
    return items


def _group_stacks(pairs: Iterable[tuple[str, TaskStateMachine]]) -> dict[str, set[str]]:
    """Map each key to the stacks of its tasks. A task without a stack counts as ""."""
    stacks: dict[str, set[str]] = {}
    for key, machine in pairs:
        if machine.spec is not None:
            stacks.setdefault(key, set()).add(stack_of(machine.spec.annotations.labels))
    return stacks


def _add_users(item: api.DiskItem, keys: Iterable[str], users: Mapping[str, set[str]]) -> None:
    stacks = {stack for key in keys for stack in users.get(key, ())}
    item.in_use |= bool(stacks)
    item.stacks[:] = sorted({*item.stacks, *stacks} - {""})
