"""The mounts of a task's container, including the volumes that its image declares.

An anonymous volume belongs to a replica, so that replica's successive tasks on this node reuse it.
A database therefore keeps its data when its task is replaced, as it does with `docker compose`.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from copy import deepcopy
from pathlib import Path
from typing import Any, NamedTuple

from swarm import api
from swarm.model.limits import IMAGE_VOLUMES_MAX
from swarm.model.stacks import SERVICE_LABEL, anonymous_volume_labels
from swarm.model.volumes import binds_folder, is_disk_file_system, is_named_volume, writable_sources
from swarm.worker.runtime.port import NODE_LABEL, RuntimeRefused, TaskRun


def container_mounts(
    run: TaskRun, image: Mapping[str, Any], node: str = ""
) -> tuple[api.Mount, ...]:
    """Return the task's mounts, plus volumes for its image's other VOLUME paths.

    `image` is the "config" object of the image's configuration. `node` keeps a global service's
    volume names unique when several nodes share a volume store.
    """
    taken = {_clean_path(place.target) for place in (*run.container.mounts, *run.files)}
    declared = dict.fromkeys(map(_clean_path, image.get("Volumes") or ()))
    if len(declared) > IMAGE_VOLUMES_MAX:
        raise RuntimeRefused(f"The image has more than {IMAGE_VOLUMES_MAX} VOLUME paths.", "image")
    for target in declared:
        if target != "/dev/shm" and is_in_dev(target):  # noqa: S108
            raise RuntimeRefused(f"An image can't have a VOLUME at {target[:100]}.", "image")
    own = [
        api.Mount(type=api.MOUNT_TYPE_VOLUME, target=target)
        for target in declared
        if target not in taken
    ]
    return tuple(_name_anonymous(mount, run, node) for mount in (*run.container.mounts, *own))


def is_in_dev(target: str) -> bool:
    """Return True if the path in a container is /dev or lies below it."""
    return f"{_clean_path(target)}/".startswith("/dev/")


def _clean_path(target: str) -> str:
    return posixpath.normpath("/" + target.lstrip("/"))


def _name_anonymous(mount: api.Mount, run: TaskRun, node: str) -> api.Mount:
    """Give an anonymous volume a stable name based on its service, replica and mount point.

    Volumes with a driver or options are unchanged, because their data is stored elsewhere.
    """
    has_name = mount.type != api.MOUNT_TYPE_VOLUME or mount.source
    if has_name or run.slot is None or mount.volume_driver or mount.volume_options:
        return mount
    service_id = run.container.labels.get(SERVICE_LABEL, "")
    place = (service_id, str(run.slot or node), _clean_path(mount.target))
    named = deepcopy(mount)
    named.source = hashlib.sha256("\0".join(place).encode()).hexdigest()
    named.volume_labels.update(anonymous_volume_labels(service_id, run.slot))
    return named


def check_inherits_nothing(run: TaskRun, mount: api.Mount, options: Mapping[str, str]) -> None:
    """Raise RuntimeRefused if a deployer's mount would get options that the node has remembered.

    An admin may have bound the volume to any of the node's folders.
    """
    if run.is_confined and options and options != dict(mount.volume_options):
        raise RuntimeRefused(
            f"The volume {mount.source} has options on this node that a deployer may not use. Ask "
            "an admin to store them with `swarmctl volume create`, or use another name.",
            "mounts",
        )


def volume_names(mounts: Sequence[api.Mount]) -> list[str]:
    return [mount.source for mount in mounts if is_named_volume(mount)]


class HostMount(NamedTuple):
    point: Path
    file_system: str
    is_shared: bool
    is_slave: bool


def read_host_mounts() -> dict[Path, HostMount]:
    """Return this machine's mounts by mount point (proc(5), mountinfo)."""
    table = Path("/proc/self/mountinfo")
    mounts: dict[Path, HostMount] = {}
    for line in table.read_text(errors="surrogateescape").splitlines() if table.exists() else ():
        # The kernel writes spaces and other special characters in paths as octal escapes.
        path = Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), line.split(" ")[4]))
        head, _, tail = line.partition(" - ")
        mounts[path] = HostMount(path, tail.split(" ")[0], " shared:" in head, " master:" in head)
    return mounts


def find_host_mount(path: Path) -> HostMount | None:
    """Return the mount that contains the path, or None if it is unknown."""
    mounts = read_host_mounts()
    return next((mounts[parent] for parent in (path, *path.parents) if parent in mounts), None)


def file_system_type(path: Path) -> str:
    """Return the type of the file system that contains the path, or "" if it is unknown."""
    mount = find_host_mount(path)
    return mount.file_system if mount else ""


def writable_volumes(run: TaskRun, volumes: Iterable[api.NodeVolume]) -> list[str]:
    """Return those of the task's local `volumes` that it can write to."""
    mounts = run.container.mounts
    read_only = set(volume_names(mounts)) - set(writable_sources(mounts, api.MOUNT_TYPE_VOLUME))
    return [volume.name for volume in volumes if volume.name not in read_only]


def local_folders(paths: Iterable[str]) -> list[str]:
    """Return the paths that are folders on a local disk. This call blocks."""
    return [
        path
        for path in paths
        if is_disk_file_system(file_system_type(Path(path).resolve())) and Path(path).is_dir()
    ]


def check_required(run: TaskRun, found: Iterable[api.NodeVolume]) -> None:
    """Raise RuntimeRefused if a volume that should have data isn't among those `found`."""
    node_id = run.container.labels.get(NODE_LABEL, "NODE")
    for name in sorted(set(run.required_volumes) - {volume.name for volume in found}):
        raise RuntimeRefused(
            f"Volume {name} had data on this node, but is missing. Restore it, or start with an "
            f"empty one with `swarmctl volume choose --node {node_id} {name}`.",
            "mounts",
        )


def is_on_local_disk(options: Mapping[str, str]) -> bool:
    """Return True if a volume with these options stores its data only on this machine's disk."""
    kind = options.get("type", "")
    if binds_folder(options):
        kind = file_system_type(Path(options.get("device", "")))
    return is_disk_file_system(kind)
