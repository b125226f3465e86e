"""Finds the paths of a project that hold data, and the volume or node's folder that has each.

Such a path is persistent. It decides for the paths inside it, and the innermost one wins.
"""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm import api
from swarm.compose.files.disk import (
    Disk,
    has_files,
    has_folders,
    is_missing_file,
    list_tracked,
)
from swarm.compose.files.path_volumes import PathVolume, PathVolumes
from swarm.compose.files.sent_files import list_files
from swarm.compose.specs.sent_patterns import NEVER_SEND_KEY
from swarm.compose.stack import Stack
from swarm.model.images.file_trees import TOP
from swarm.model.quoting import quote_path, quote_word
from swarm.model.stacks.project_files import (
    ADOPTED_LABEL,
    FOLLOWS_LABEL,
    IMPORTED_LABEL,
    list_sent_paths,
    move_path,
)
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL
from swarm.model.volumes import clean_path, is_inside

# A node gives a new volume this mode, owner and group.
_NEW_VOLUME = (stat.S_IFDIR | 0o755, 0, 0)


class ClusterData(NamedTuple):
    """The stack's deployed services, all volumes, and the hostname of each folder with data."""

    services: Sequence[api.ServiceSpec] = ()
    volumes: Sequence[api.Volume] = ()
    hostname_by_folder: Mapping[str, str] = {}
    # This says whether a node has ever copied a project's files into the named volume.
    has_record: Callable[[str], bool] = lambda _: False

    @property
    def bound_paths(self) -> set[str]:
        """The nodes' paths that the deployed services mount."""
        mounts = (mount for spec in self.services for mount in spec.task.container.mounts)
        return {mount.source for mount in mounts if mount.type == api.MOUNT_TYPE_BIND}


class NodePath(NamedTuple):
    """A file or folder of the node, which stays a bind mount."""

    source: str


class Import(NamedTuple):
    """A new volume that is filled from the client's path before any service starts."""

    volume: PathVolume
    path: str
    # If False, the volume gets only the folders, with their owners and modes.
    has_files: bool


class PersistentPaths:
    """Collects a stack's persistent paths. The parameters are those of `place_files`."""

    def __init__(
        self,
        stack: Stack,
        disk: Disk,
        cluster: ClusterData,
        wanted_imports: Collection[str],
    ) -> None:
        self._stack, self._disk, self._cluster = stack, disk, cluster
        self._wanted_imports = wanted_imports
        self._mounts = stack.list_relative_mounts()
        self._volumes = PathVolumes(stack, cluster.services, cluster.volumes)
        self.by_path: dict[str, NodePath | PathVolume] = {}
        # The paths whose volumes don't exist yet.
        self.new_volumes: dict[str, PathVolume] = {}
        self.imports: list[Import] = []
        # The paths whose volumes get the project's files, now and after each edit.
        self.followed: set[str] = set()

    def list_candidates(self) -> list[str]:
        """Return the paths that may be persistent and that a mount would show, outer ones first."""
        # Unselected services count too, so that `compose up db` decides as `compose up` does.
        stored = map(self._stack.full_path, self._volumes.paths)
        mounted = {mount.source for _, mount in self._mounts}
        named = [
            path
            for path in {*self._stack.relative_paths, *self._wanted_imports, *stored}
            if any(is_inside(path, one) or is_inside(one, path) for one in mounted)
        ]
        above = (str(parent) for path in named for parent in PurePosixPath(path).parents)
        return sorted({*named, *above})

    def consider(self, path: str) -> None:
        """Add the next candidate if it is persistent.

        Raise ValueError with the rest of a sentence about the path, or OSError.
        """
        data = self._find_volume(path)
        if data is None and path in self._wanted_imports:
            data = self._import(path)
        elif data is None:
            data = self._find_on_node(path) or self._store(path)
        if data is not None:
            self.by_path[path] = data

    def find_enclosing(self, path: str) -> str:
        """Return the innermost persistent path at or above the path, or ""."""
        return max((outer for outer in self.by_path if is_inside(path, outer)), key=len, default="")

    def locate_data(self, path: str) -> NodePath | PathVolume | None:
        """Return where the path's data is, or None if it is in no persistent path."""
        outer = self.find_enclosing(path)
        is_read_part = (
            outer != path and outer in self.followed and not self._stack.find_writer(path)
        )
        # A file with `ro` mustn't tie its service to the volume of the folder around it.
        if is_read_part and self._disk.read_status(path).is_file:
            return None
        match self.by_path.get(outer):
            case NodePath(source):
                return NodePath(move_path(path, outer, source))
            case PathVolume() as volume:
                return volume._replace(subpath=move_path(path, outer, volume.subpath))
            case None:
                return None

    def describe_on_node(self, path: str, on_node: NodePath) -> str:
        """Return the rest of a sentence that says how a path can stop being a node's."""
        if not (hostname := self._cluster.hostname_by_folder.get(on_node.source)):
            return f"stays the node's path {on_node.source}. To send it instead, add :ro."
        name = self._volumes.choose_name(self._stack.short_path(path))
        source = quote_word(f"{hostname}:{on_node.source}")
        return (
            f"stays a folder of {hostname}. To store it in a volume, run `swarmctl volume "
            f"create --from {source} {name}`, and deploy again. If it "
            f"has no data, run `swarmctl volume abandon {quote_word(on_node.source)}` instead."
        )

    def _find_volume(self, path: str) -> PathVolume | None:
        short, is_wanted = self._stack.short_path(path), path in self._wanted_imports
        if (volume := self._volumes.find(short)) is None:
            return None
        if self._volumes.is_partly_imported(volume.name):
            if is_wanted and has_files(self._disk, path):
                return None
            raise ValueError(
                f"has only partly been imported. Pass --import {quote_path(short)} again, on the "
                "machine that has the files. To give up, run "
                f"`swarmctl volume rm {volume.name}`."
            )
        if not is_wanted:
            return self._resume(path, volume)
        # The same command may be repeated, but only while it would copy the same files.
        if volume.labels.get(IMPORTED_LABEL) != self._disk.stamp_tree(path):
            raise ValueError(
                f"is already stored in the volume {volume.name}, which is never overwritten. "
                f"Leave out --import, or delete its data with `swarmctl volume rm {volume.name}`."
            )
        return volume

    def _resume(self, path: str, volume: PathVolume) -> PathVolume | None:
        """Let an existing volume follow the project, unless it holds a copy of other data."""
        is_following = FOLLOWS_LABEL in volume.labels
        if IMPORTED_LABEL in volume.labels or not self.has_own_files(path):
            return volume
        inside = (one for one in self._stack.relative_paths if is_inside(one, path))
        is_written = any(map(self._stack.find_writer, inside))
        if not is_written and (is_following or self._is_still_sent(path, volume)):
            return None
        if is_following or self._may_follow(path, volume):
            self.followed.add(path)
            return volume._replace(labels={**volume.labels, FOLLOWS_LABEL: "true"})
        return volume

    def has_own_files(self, path: str) -> bool:
        """Return True if the project has files at the path, and may send them."""
        return not self._stack.select_unsent(path)(TOP) and has_files(self._disk, path)

    def _may_follow(self, path: str, volume: PathVolume) -> bool:
        """Return False if the path may hold an old copy of the volume's data, or only a database.

        A database's services would otherwise get another spec, and restart for nothing.
        """
        disk, is_unsent = self._disk, self._stack.select_unsent(path)
        try:
            if disk.read_status(path).is_folder and list_tracked(disk, path):
                return True
            # Such a volume may have been imported before it lost its labels.
            if ADOPTED_LABEL in volume.labels and not self._cluster.has_record(volume.name):
                return False
            return list_files(disk, path, (), is_copied=True, is_unsent=is_unsent).has_files
        except (PermissionError, ValueError):  # A database has sockets, and keeps other users out.
            return False

    def _is_still_sent(self, path: str, volume: PathVolume) -> bool:
        """Return True if the stack runs with sent files, and a restore has brought the volume."""
        specs = self._cluster.services
        sent = map(self._stack.full_path, list_sent_paths(specs))
        mounted = (mount.source for spec in specs for mount in spec.task.container.mounts)
        return volume.name not in mounted and any(is_inside(one, path) for one in sent)

    def _import(self, path: str) -> PathVolume | None:
        outer = self.find_enclosing(path)
        if outer in self._wanted_imports:
            return None
        data = None if outer in self.new_volumes else self.by_path.get(outer)
        if isinstance(data, PathVolume):
            raise ValueError(f"is already stored in the volume {data.name}. Leave out --import.")
        if on_node := self._find_on_node(path) or data:
            raise ValueError(f"can't be imported, as it {self.describe_on_node(path, on_node)}")
        status = self._disk.read_status(path)
        if status.mode and not (status.is_file or status.is_folder):
            raise ValueError("is a socket, FIFO or device. Mount it by its path on the node.")
        labels = {IMPORTED_LABEL: self._disk.stamp_tree(path)}
        volume = self._add_volume(path, labels, is_file=status.is_file)
        self.imports.append(Import(volume, path, has_files(self._disk, path)))
        return volume

    def _store(self, path: str) -> PathVolume | None:
        """Return a new volume for a path that a service writes to."""
        disk, outer = self._disk, self.find_enclosing(path)
        if not self._stack.find_writer(path) or is_missing_file(disk, path):
            return None
        status, is_filled = disk.read_status(path), self.has_own_files(path)
        is_unsent = self._stack.select_unsent(path)(TOP)
        if is_unsent and status.is_file:
            raise ValueError(
                f"is in {NEVER_SEND_KEY}, so the service would lack this file. Remove it from "
                "that list, or remove the mount."
            )
        # A database's empty folder gets a volume of its own, because its files never follow.
        if outer and (is_filled or outer not in self.followed & self.new_volumes.keys()):
            return None
        labels = {FOLLOWS_LABEL: "true"} if is_filled else {}
        volume = self._add_volume(path, labels, is_file=status.is_file)
        is_usual = (status.mode, status.uid, status.gid) == _NEW_VOLUME
        if is_filled:
            self.followed.add(path)
        elif status.mode and not is_unsent and (has_folders(disk, path) or not is_usual):
            # A program may rely on the folders inside, and on an owner or mode.
            self.imports.append(Import(volume, path, has_files=False))
        return volume

    def _add_volume(
        self, path: str, labels: dict[str, str], *, is_file: bool = False
    ) -> PathVolume:
        check_no_placeholder(short := self._stack.short_path(path))
        volume = self.new_volumes[path] = self._volumes.add(short, labels, is_file=is_file)
        return volume

    def _find_on_node(self, path: str) -> NodePath | None:
        """Return the node's folder if a service has written to it."""
        deployed = {
            (spec.annotations.name, clean_path(mount.target)): mount.source
            for spec in self._cluster.services
            for mount in spec.task.container.mounts
            if mount.type == api.MOUNT_TYPE_BIND and not mount.read_only
        }
        # A path in a project or a home may have been deployed from another place.
        is_absolute = self._stack.short_path(path) == path
        for name, target in () if is_absolute else self._list_writers(path):
            if source := deployed.get((name, clean_path(target))):
                return NodePath(source)
        if path in self._cluster.hostname_by_folder and path in self._stack.relative_paths:
            return NodePath(path)
        return None

    def _list_writers(self, path: str) -> Iterator[tuple[str, str]]:
        """Yield the service and the target of the path's writable mounts."""
        for spec, mount in self._mounts:
            if mount.source == path and not mount.read_only:
                name = spec.annotations.labels.get(ONE_OFF_OF_LABEL, spec.annotations.name)
                yield name, mount.target
        if writer := self._stack.find_writer(path):  # This service may be unselected.
            yield f"{self._stack.name}_{writer}", self._stack.relative_paths[path].target


def check_no_placeholder(short_path: str) -> None:
    """Raise ValueError if the path differs between tasks. Only a volume's subpath can do so."""
    folder, placeholder, _ = short_path.partition("{{")
    if placeholder:
        raise ValueError(
            "has a placeholder. Use a named volume, or store the folder above it with "
            f"--import {quote_path(posixpath.dirname(folder))}."
        )
