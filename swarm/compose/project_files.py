"""The rule that says what becomes of each relative path that a service mounts (decision 84).

Nodes don't have the project's files. So settings and code are sent, and data is stored in volumes.
docs/reference/compose.md has the rule as a table. Paths are absolute, unless they are "short".
"""

from __future__ import annotations

import posixpath
import re
import stat
from collections.abc import Collection, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm import api
from swarm.compose.disk import PLACEHOLDERS, Disk, expects_files, has_files, is_in_project
from swarm.compose.errors import ComposeError, PathsError, Place
from swarm.compose.path_volumes import PathVolume, PathVolumes
from swarm.compose.project import Note
from swarm.compose.sent_files import Listing, find_excess, list_files
from swarm.compose.stack import Stack
from swarm.model.autoscaling import most_replicas
from swarm.model.limits import SENT_BYTES_MAX, SENT_FILES_MAX
from swarm.model.modes import is_per_node
from swarm.model.project_files import IMPORTED_LABEL, move_path
from swarm.model.stacks import ONE_OFF_OF_LABEL
from swarm.model.units import bytes_size
from swarm.model.volumes import clean_path, is_inside

# A missing path with such a name was meant to be a file. Folders are often named like conf.d.
_FILE_NAME = re.compile(r".+\.(?!d$)[A-Za-z][A-Za-z0-9]*|\.env|\.htpasswd|[A-Z][a-z]+file")
# A node gives a new volume this mode, owner and group.
_NEW_VOLUME = (stat.S_IFDIR | 0o755, 0, 0)
_TOO_LARGE = (
    f"is too large, because a stack can send {SENT_FILES_MAX} files and "
    f"{bytes_size(SENT_BYTES_MAX)}. You can build it into an image with COPY in a Dockerfile."
)
_NOT_SENT = "Changes in these paths aren't sent, because they are stored in volumes"
_ON_ONE_NODE = "Only one node gets these imported paths. Tasks on other nodes find them empty"
_EMPTY = "These read-only folders are empty or missing"


class ClusterData(NamedTuple):
    """The stack's deployed services, all volumes, and the records of the nodes' folders."""

    services: Sequence[api.ServiceSpec] = ()
    volumes: Sequence[api.Volume] = ()
    folders: Sequence[api.VolumeRecord] = ()


class NodePath(NamedTuple):
    """A file or folder of the node, which stays a bind mount."""

    source: str


class Import(NamedTuple):
    """A new volume that is filled from the client's path before any service starts."""

    volume: PathVolume
    path: str
    # If False, the volume gets only the folders, with their owners and modes.
    has_files: bool


@dataclass(slots=True)
class ProjectFiles:
    """What becomes of a stack's relative paths."""

    # Each of these paths holds data, and decides for the paths inside it. The innermost one wins.
    root_by_path: dict[str, NodePath | PathVolume] = field(
        default_factory=dict[str, NodePath | PathVolume]
    )
    # This has each mounted path. A listing is sent.
    source_by_path: dict[str, NodePath | PathVolume | Listing] = field(
        default_factory=dict[str, NodePath | PathVolume | Listing]
    )
    # The volumes that don't exist yet, by their paths.
    new_volumes: dict[str, PathVolume] = field(default_factory=dict[str, PathVolume])
    imports: list[Import] = field(default_factory=list[Import])
    notes: list[Note] = field(default_factory=list[Note])

    @property
    def listing_by_path(self) -> dict[str, Listing]:
        return {path: one for path, one in self.source_by_path.items() if isinstance(one, Listing)}


def place_files(
    stack: Stack,
    disk: Disk,
    cluster: ClusterData,
    imports: Collection[str] = (),
    *,
    keeps_binds: bool = False,
) -> ProjectFiles:
    """Apply the rule to the stack's relative paths. Raise PathsError with all that it refuses.

    `imports` are the paths that the user has given to `--import`. With `keeps_binds`, each path
    that has no volume stays a bind mount.
    """
    return _Rule(stack, disk, cluster, imports, keeps_binds).apply()


def _must_spread(spec: api.ServiceSpec) -> bool:
    """Return True if the service's tasks can't all follow a volume to its node."""
    return is_per_node(spec) or 0 < spec.task.placement.max_replicas_per_node < most_replicas(spec)


class _Rule:
    def __init__(
        self,
        stack: Stack,
        disk: Disk,
        cluster: ClusterData,
        imports: Collection[str],
        keeps_binds: bool,
    ) -> None:
        self._stack, self._disk, self._cluster = stack, disk, cluster
        self._imports, self._keeps_binds = imports, keeps_binds
        self._mounts = stack.list_relative_mounts()
        self._mounted = sorted({mount.source for _, mount in self._mounts})
        self._volumes = PathVolumes(stack, cluster.services, cluster.volumes)
        self._errors: dict[str, ComposeError] = {}
        self._files = ProjectFiles()
        self._roots = self._files.root_by_path

    def apply(self) -> ProjectFiles:
        # Unselected services count too, so that `compose up db` decides as `compose up` does.
        stored = map(self._stack.full_path, self._volumes.paths)
        named = [
            path
            for path in {*self._stack.relative_paths, *self._imports, *stored}
            if any(is_inside(path, one) or is_inside(one, path) for one in self._mounted)
        ]
        above = (str(parent) for path in named for parent in PurePosixPath(path).parents)
        for path in sorted({*named, *above}):
            with self._catch_refusal(path):
                if root := self._find_root(path):
                    self._roots[path] = root
        for path in self._mounted:
            with self._catch_refusal(path):
                self._files.source_by_path[path] = self._find_source(path)
        self._refuse_generated()
        for path in find_excess(self._files.listing_by_path):
            self._refuse(path, f"{_TOO_LARGE} {self._offer_import(path)}")
        if self._errors:
            raise PathsError(sorted(self._errors.values(), key=lambda error: error.place.line))
        self._files.notes += self._write_notes()
        return self._files

    def _find_root(self, path: str) -> NodePath | PathVolume | None:
        """Return the volume or the node's folder that begins at this path, if there is one."""
        if volume := self._find_volume(path):
            return volume
        if path in self._imports:
            return self._import(path)
        if on_node := self._find_on_node(path):
            return on_node
        if self._keeps_binds or self._find_enclosing(path) or not self._find_writer(path):
            return None
        status = self._disk.read_status(path)
        if has_files(self._disk, path) or self._is_missing_file(path):
            return None
        if not is_in_project(self._disk, status):
            return None
        volume = self._add_volume(path, {})
        # A program that doesn't run as root may rely on the folder's owner or mode.
        if status.mode and (status.mode, status.uid, status.gid) != _NEW_VOLUME:
            self._files.imports.append(Import(volume, path, has_files=False))
        return volume

    def _find_volume(self, path: str) -> PathVolume | None:
        if (volume := self._volumes.find(self._short(path))) is None:
            return None
        if self._volumes.is_partly_imported(volume.name):
            if path in self._imports and has_files(self._disk, path):
                return None
            raise ValueError(
                f"has only partly been imported. Pass --import {self._short(path)} again, on the "
                f"machine that has the files. To give up, run `swarmctl volume rm {volume.name}`."
            )
        if path in self._imports and IMPORTED_LABEL not in volume.labels:
            raise ValueError(
                f"is already stored in the volume {volume.name}, which is never overwritten. "
                f"Leave out --import, or delete its data with `swarmctl volume rm {volume.name}`."
            )
        return volume

    def _import(self, path: str) -> PathVolume | None:
        outer = self._find_enclosing(path)
        if outer in self._imports and outer in self._files.new_volumes:
            return None
        root = self._roots.get(outer) if outer not in self._files.new_volumes else None
        if isinstance(root, PathVolume):
            if outer in self._imports:
                return None
            raise ValueError(f"is already stored in the volume {root.name}. Leave out --import.")
        if isinstance(root := self._find_on_node(path) or root, NodePath):
            raise ValueError(f"can't be imported, because it {self._describe_on_node(path, root)}")
        status = self._disk.read_status(path)
        if status.mode and not (status.is_file or status.is_folder):
            raise ValueError("is a socket, FIFO or device. Mount it by its path on the node.")
        volume = self._add_volume(path, {IMPORTED_LABEL: "true"}, is_file=status.is_file)
        self._files.imports.append(Import(volume, path, has_files(self._disk, path)))
        return volume

    def _add_volume(
        self, path: str, labels: dict[str, str], *, is_file: bool = False
    ) -> PathVolume:
        self._check_no_placeholder(path)
        volume = self._volumes.add(self._short(path), labels, is_file=is_file)
        self._files.new_volumes[path] = volume
        return volume

    def _check_no_placeholder(self, path: str) -> None:
        """Raise ValueError if the path differs between tasks. Only a volume's subpath can do so."""
        folder, placeholder, _ = self._short(path).partition("{{")
        if placeholder:
            raise ValueError(
                "has a placeholder. Use a named volume, or store the folder above it with "
                f"--import {posixpath.dirname(folder)}."
            )

    def _find_on_node(self, path: str) -> NodePath | None:
        """Return the node's folder if a service has written to it, as all did with 0.2.0."""
        deployed = {
            (spec.annotations.name, clean_path(mount.target)): mount.source
            for spec in self._cluster.services
            for mount in spec.task.container.mounts
            if mount.type == api.MOUNT_TYPE_BIND and not mount.read_only
        }
        for name, target in self._list_writers(path):
            if source := deployed.get((name, clean_path(target))):
                return NodePath(path if self._keeps_binds else source)
        is_recorded = any(record.name == path for record in self._cluster.folders)
        if is_recorded and path in self._stack.relative_paths:
            # A node of 0.2.0 has created a folder in the place of each file that it lacked.
            return None if self._disk.read_status(path).is_file else NodePath(path)
        return None

    def _list_writers(self, path: str) -> Iterator[tuple[str, str]]:
        """Yield the service and the target of the path's writable mounts."""
        for spec, mount in self._mounts:
            if mount.source == path and not mount.read_only:
                name = spec.annotations.labels.get(ONE_OFF_OF_LABEL, spec.annotations.name)
                yield name, mount.target
        if writer := self._find_writer(path):  # This service may be unselected.
            yield f"{self._stack.name}_{writer}", self._stack.relative_paths[path].target

    def _find_source(self, path: str) -> NodePath | PathVolume | Listing:
        outer = self._find_enclosing(path)
        is_known = outer == path or (outer and outer not in self._files.new_volumes)
        if not (is_known or self._keeps_binds) and self._is_missing_file(path):
            raise ValueError(
                f"doesn't exist. Create the file. If it is a folder, pass --import "
                f"{self._short(path)}."
            )
        match self._roots.get(outer):
            case NodePath(source):
                return NodePath(move_path(path, outer, source))
            case PathVolume() as volume:
                return volume._replace(subpath=move_path(path, outer, volume.subpath))
            case None:
                return NodePath(path) if self._keeps_binds else self._list_sent(path)

    def _list_sent(self, path: str) -> Listing:
        self._check_no_placeholder(path)
        status, writer = self._disk.read_status(path), self._find_writer(path)
        is_ours = is_in_project(self._disk, status)
        if is_ours and not status.mode:
            return Listing()
        if is_ours and status.is_folder and writer and not self._is_tracked(path):
            raise ValueError(
                f"has files, and {writer} may write to it. To send them, add :ro. "
                f"{self._offer_import(path)}"
            )
        try:
            return list_files(self._disk, path, self._roots)
        except ValueError as error:
            raise ValueError(f"{error} {self._offer_import(path)}") from None

    def _refuse_generated(self) -> None:
        """Refuse the writable folders in which the project expects files to be created."""
        writable = filter(self._find_writer, self._files.listing_by_path)
        folders = [path for path in writable if expects_files(self._disk, path, self._roots)]
        for path in self._stack.find_tops(folders):
            self._refuse(
                path,
                "may be written to, because .gitignore expects new files in it. To send it "
                f"anyway, add :ro. {self._offer_import(path)}",
            )

    def _find_enclosing(self, path: str) -> str:
        """Return the innermost root at or above the path, or ""."""
        return max((root for root in self._roots if is_inside(path, root)), key=len, default="")

    def _find_writer(self, path: str) -> str:
        use = self._stack.relative_paths.get(path)
        return use.writer if use else ""

    def _is_tracked(self, folder: str) -> bool:
        tracked = self._disk.list_tracked(folder)
        return any(posixpath.basename(name) not in PLACEHOLDERS for name in tracked)

    def _is_missing_file(self, path: str) -> bool:
        is_file_name = bool(_FILE_NAME.fullmatch(posixpath.basename(path)))
        return is_file_name and not self._disk.read_status(path).mode

    def _write_notes(self) -> Iterator[Note]:
        spread = {self._find_enclosing(m.source) for s, m in self._mounts if _must_spread(s)}
        for path, root in self._roots.items():
            if isinstance(root, NodePath):
                if not self._keeps_binds:
                    yield Note(
                        self._locate(path),
                        f"{self._short(path)} {self._describe_on_node(path, root)}",
                    )
                continue
            if path not in self._files.new_volumes and has_files(self._disk, path):
                yield self._note(path, _NOT_SENT)
            if path in spread and IMPORTED_LABEL in root.labels:
                yield self._note(path, _ON_ONE_NODE)
        for path in self._files.listing_by_path:
            has_data = any(is_inside(root, path) for root in self._roots)
            if not (has_data or has_files(self._disk, path)):
                yield self._note(path, _EMPTY)

    def _note(self, path: str, text: str) -> Note:
        return Note(self._locate(path), text, self._short(path))

    def _offer_import(self, path: str) -> str:
        return f"To copy it into a volume once, pass --import {self._short(path)}."

    def _describe_on_node(self, path: str, on_node: NodePath) -> str:
        records = (one for one in self._cluster.folders if one.name == on_node.source)
        if (record := next(records, None)) is None:
            return f"stays the node's path {on_node.source}. To send it instead, add :ro."
        name = self._volumes.name_after(self._short(path))
        return (
            f"stays a folder of {record.hostname}. To store it in a volume, run `swarmctl volume "
            f"create --from {record.hostname}:{record.name} {name}`, and deploy again. If it "
            f"has no data, run `swarmctl volume abandon {record.name}` instead."
        )

    @contextmanager
    def _catch_refusal(self, path: str) -> Generator[None]:
        """Record a ValueError, whose text continues a sentence about the path, or an OSError."""
        try:
            yield
        except ValueError as error:
            self._refuse(path, str(error))
        except OSError as error:
            self._refuse(path, f"can't be read. {error.strerror}: {error.filename}")

    def _refuse(self, path: str, reason: str) -> None:
        # A refused path decides nothing, so errors about the paths inside it would mislead.
        if not any(is_inside(path, other) for other in self._errors):
            self._errors[path] = ComposeError(self._locate(path), f"{self._short(path)} {reason}")

    def _locate(self, path: str) -> Place:
        """Return the place of a mount of this path, or else of a path inside or above it."""
        uses = self._stack.relative_paths
        inside = [one for one in uses if is_inside(one, path)]
        return uses[min(inside or (one for one in uses if is_inside(path, one)))].place

    def _short(self, path: str) -> str:
        return self._stack.short_path(path)
