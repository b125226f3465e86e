"""Absolute paths in the user's home or in the project, such as ~/data and ${PWD}/data.

They mean a node's paths. But a file that was written for one machine means the user's own files.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import PurePosixPath

from swarm import api
from swarm.compose.disk import Disk
from swarm.compose.errors import ComposeError
from swarm.compose.path_volumes import PathVolumes
from swarm.compose.persistent_paths import ClusterData
from swarm.compose.stack import Stack
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.units import join_names


def adopt_imported_paths(stack: Stack, cluster: ClusterData, imports: Collection[str]) -> None:
    """Treat the own paths like relative ones if they are imported now, or were earlier."""
    stored = PathVolumes(stack, cluster.services, cluster.volumes)
    for path, use in stack.own_paths.items():
        tops = (path, *map(str, PurePosixPath(path).parents))
        if any(top in imports or stored.is_imported(stack.short_path(top)) for top in tops):
            stack.relative_paths.setdefault(path, use)


def refuse_own_paths(stack: Stack, disk: Disk, cluster: ClusterData) -> Iterator[ComposeError]:
    """Yield an error if a client outside the cluster has paths that the services would miss.

    A path is accepted if the cluster knows it already, or if the file has chosen its nodes.
    """
    known = set(cluster.hostname_by_folder)
    known.update(mount.source for spec in cluster.services for mount in spec.task.container.mounts)
    paths = [
        path
        for spec in stack.services
        for path in _list_unplaced(stack, spec)
        if path not in known and _is_file_or_folder(disk, path)
    ]
    if paths:
        tops = [stack.short_path(top) for top in stack.find_tops(paths)]
        yield ComposeError(
            stack.own_paths[paths[0]].place,
            f"Containers wouldn't get this machine's {join_names(tops)}, because an absolute path "
            f"means a node's path. To copy the files into a volume once, pass --import "
            f"{' --import '.join(tops)}. To use a node's path, add a constraint to the service.",
        )


def _list_unplaced(stack: Stack, spec: api.ServiceSpec) -> list[str]:
    """Return the own paths that the service would look for on whichever node it gets."""
    if spec.task.placement.constraints or is_per_node(spec):
        return []
    sources = (mount.source for mount in spec.task.container.mounts if not stack.is_relative(mount))
    return [s for s in sources if s in stack.own_paths and s not in SHARED_VOLUMES.value_in(spec)]


def _is_file_or_folder(disk: Disk, path: str) -> bool:
    try:
        status = disk.read_status(path)
    except PermissionError:
        return False
    return status.is_file or status.is_folder
