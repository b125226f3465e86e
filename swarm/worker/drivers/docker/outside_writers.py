"""Finds the containers outside the cluster that can write to a volume or folder."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any

from swarm.model.volumes import binds_folder, is_disk_file_system, is_folder, is_system_path
from swarm.worker.runtime.driver import CLUSTER_LABEL, NODE_LABEL, Identity
from swarm.worker.runtime.mounts import read_host_mounts

_Json = Mapping[str, Any]


def is_outside(container: _Json, identity: Identity) -> bool:
    """Return True if no node of this cluster manages an entry of Docker's list of containers."""
    labels: Mapping[str, str] = container.get("Labels") or {}
    has_agent = identity.shares_engine or labels.get(NODE_LABEL) == identity.node_id
    return labels.get(CLUSTER_LABEL) != identity.cluster_id or not has_agent


def match_writers(
    names: Collection[str], containers: Iterable[_Json], volumes: Iterable[_Json]
) -> dict[str, str]:
    """Map volumes and folders to a container that mounts them, or a part of them, for writing.

    A container that mounts a folder further up doesn't count. This call blocks.
    """
    folder_by_volume = {volume["Name"]: _folder_of(volume) for volume in volumes}
    remote = [
        mount.point
        for mount in read_host_mounts().values()
        if not is_disk_file_system(mount.file_system)
    ]

    def resolve(path: str) -> Path:
        # An unrelated file server that doesn't answer must not block the search.
        is_remote = any(map(Path(path).is_relative_to, remote))
        return Path(path if is_remote else os.path.realpath(path))

    container_by_path = {
        resolve(source): container["Names"][0].lstrip("/")
        for container in containers
        for mount in container.get("Mounts") or ()
        if mount.get("RW")
        if (source := folder_by_volume.get(mount.get("Name")) or mount.get("Source"))
    }
    found: dict[str, str] = {}
    for name in names:
        folder = name if is_folder(name) else folder_by_volume.get(name)
        if folder and not is_system_path(folder):
            top = resolve(folder)
            for path, container_name in container_by_path.items():
                if path.is_relative_to(top) and (path == top or os.path.isdir(path)):  # noqa: PTH112
                    found[name] = container_name
    return found


def _folder_of(volume: _Json) -> str:
    options: Mapping[str, str] = volume.get("Options") or {}
    return options.get("device", "") if binds_folder(options) else volume["Mountpoint"]
