"""Which mounts a task's container gets, those that only its image declares among them. Pure.

A volume without a name belongs to the task's slot: all tasks of the slot on this node get the same
one. So a database that declares no volume keeps its data when its task is replaced, as it does in
`docker compose` when a container is recreated.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarm.worker.runtime.port import Mount, TaskRun
from swarm.worker.runtime.volumes import ANONYMOUS_LABEL, SERVICE_LABEL, SLOT_LABEL


def container_mounts(run: TaskRun, image: Mapping[str, Any], node: str = "") -> tuple[Mount, ...]:
    """Return the task's mounts, then a volume for each further VOLUME of its image.

    `image` is the "config" object of the image's configuration. `node` tells nodes apart that share
    one store of volumes: the tasks of a global service have no other number.
    """
    taken = {_clean_path(place.target) for place in (*run.mounts, *run.files)}
    declared = dict.fromkeys(map(_clean_path, image.get("Volumes") or ()))
    own = [Mount("volume", target) for target in declared if target not in taken]
    return tuple(_name_anonymous(mount, run, node) for mount in (*run.mounts, *own))


def _clean_path(target: str) -> str:
    return posixpath.normpath("/" + target.lstrip("/"))


def _name_anonymous(mount: Mount, run: TaskRun, node: str) -> Mount:
    """Name an anonymous volume. One with options is left as it is: its data is elsewhere."""
    has_name = mount.kind != "volume" or mount.source
    if has_name or run.slot is None or mount.volume_driver or mount.volume_options:
        return mount
    service_id = run.labels.get(SERVICE_LABEL, "")
    place = (service_id, str(run.slot or node), _clean_path(mount.target))
    return replace(
        mount,
        source=hashlib.sha256("\0".join(place).encode()).hexdigest(),
        volume_labels={
            **mount.volume_labels,
            ANONYMOUS_LABEL: "",
            SERVICE_LABEL: service_id,
            SLOT_LABEL: str(run.slot),
        },
    )


def volume_names(mounts: Sequence[Mount]) -> list[str]:
    """Return the names of the volumes that have one."""
    return [mount.source for mount in mounts if mount.kind == "volume" and mount.source]
