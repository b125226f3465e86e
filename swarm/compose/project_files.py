"""The rule that says what becomes of each relative path that a service mounts.

Nodes don't have the project's files. So data is stored (persistent_paths.py), and the rest is sent.
docs/reference/compose.md has the rule as a table. Paths are absolute, unless they are "short".
See docs/design/deployments.md.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from swarm import api
from swarm.compose.disk import (
    SUDO_HINT,
    Disk,
    expects_files,
    has_files,
    is_in_project,
    is_missing_file,
    is_tracked,
)
from swarm.compose.errors import ComposeError, PathsError, Place
from swarm.compose.path_volumes import PathVolume
from swarm.compose.persistent_paths import (
    ClusterData,
    Import,
    NodePath,
    PersistentPaths,
    check_no_placeholder,
)
from swarm.compose.project import Note
from swarm.compose.sent_files import Listing, find_excess, list_files
from swarm.compose.stack import Stack
from swarm.model.limits import SENT_BYTES_MAX, SENT_FILES_MAX
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.stacks.project_files import IMPORTED_LABEL
from swarm.model.units import bytes_size
from swarm.model.volumes import is_inside

_TOO_LARGE = (
    f"is too large, because a stack can send {SENT_FILES_MAX} files and "
    f"{bytes_size(SENT_BYTES_MAX)}. You can build it into an image with COPY in a Dockerfile."
)
_GENERATED = "may be written to, because .gitignore expects new files in it. To send it, add :ro."
_NOT_SENT = "Changes in these paths aren't sent, because they are stored in volumes"
_ON_ONE_NODE = "Only one node gets these imported paths. Tasks on other nodes find them empty"
_EMPTY = "These read-only folders are empty or missing"

# A listing is sent.
Source = NodePath | PathVolume | Listing


@dataclass(frozen=True, slots=True)
class ProjectFiles:
    """What becomes of a stack's relative paths."""

    # This has each mounted path.
    source_by_path: Mapping[str, Source]
    # These three fields are the results of `PersistentPaths`.
    data_by_path: Mapping[str, NodePath | PathVolume]
    new_volumes: Mapping[str, PathVolume]
    imports: Sequence[Import] = ()
    notes: Sequence[Note] = ()

    @property
    def listing_by_path(self) -> dict[str, Listing]:
        return _select_sent(self.source_by_path)


def place_files(
    stack: Stack, disk: Disk, cluster: ClusterData, imports: Collection[str] = ()
) -> ProjectFiles:
    """Apply the rule to the stack's relative paths. Raise PathsError with all that it refuses.

    `imports` are the paths that the user has given to `--import`.
    """
    paths, refusals = PersistentPaths(stack, disk, cluster, imports), _Refusals(stack)
    for path in paths.list_candidates():
        with refusals.catch(path):
            paths.consider(path)
    sources: dict[str, Source] = {}
    for path in sorted({mount.source for _, mount in stack.list_relative_mounts()}):
        with refusals.catch(path):
            data = paths.locate_data(path)
            _check_exists(stack, disk, paths, path)
            sources[path] = data or _list_sent(stack, disk, paths, path)
    listings = _select_sent(sources)
    writable = filter(stack.find_writer, listings)
    for path in stack.find_tops([p for p in writable if expects_files(disk, p, paths.by_path)]):
        refusals.add(path, f"{_GENERATED} {_offer_import(stack, path)}")
    for path in find_excess(listings):
        refusals.add(path, f"{_TOO_LARGE} {_offer_import(stack, path)}")
    refusals.raise_all()
    notes = [
        *_note_node_paths(stack, paths),
        *_note_volumes(stack, disk, paths),
        *_note_empty(stack, disk, paths, listings),
    ]
    return ProjectFiles(sources, paths.by_path, paths.new_volumes, paths.imports, notes)


def _select_sent(sources: Mapping[str, Source]) -> dict[str, Listing]:
    return {path: source for path, source in sources.items() if isinstance(source, Listing)}


def _check_exists(stack: Stack, disk: Disk, paths: PersistentPaths, path: str) -> None:
    """Raise ValueError for a missing file, unless the cluster may have it."""
    outer = paths.find_enclosing(path)
    is_known = outer == path or (outer and outer not in paths.new_volumes)
    if not is_known and is_missing_file(disk, path):
        raise ValueError(
            "doesn't exist. Create the file. If it is a folder, pass --import "
            f"{stack.short_path(path)}."
        )


def _list_sent(stack: Stack, disk: Disk, paths: PersistentPaths, path: str) -> Listing:
    check_no_placeholder(stack.short_path(path))
    status, writer = disk.read_status(path), stack.find_writer(path)
    is_ours = is_in_project(disk, status)
    if is_ours and not status.mode:
        return Listing()
    if is_ours and status.is_folder and writer and not is_tracked(disk, path):
        raise ValueError(
            f"has files, and {writer} may write to it. To send them, add :ro. "
            f"{_offer_import(stack, path)}"
        )
    try:
        return list_files(disk, path, paths.by_path)
    except ValueError as error:
        raise ValueError(f"{error} {_offer_import(stack, path)}") from None


def _offer_import(stack: Stack, path: str) -> str:
    return f"To copy it into a volume once, pass --import {stack.short_path(path)}."


def _note_node_paths(stack: Stack, paths: PersistentPaths) -> Iterator[Note]:
    for path, data in paths.by_path.items():
        if isinstance(data, NodePath):
            text = f"{stack.short_path(path)} {paths.describe_on_node(path, data)}"
            yield Note(_locate(stack, path), text)


def _note_volumes(stack: Stack, disk: Disk, paths: PersistentPaths) -> Iterator[Note]:
    mounts = stack.list_relative_mounts()
    spread = {paths.find_enclosing(mount.source) for spec, mount in mounts if _must_spread(spec)}
    for path, data in paths.by_path.items():
        if isinstance(data, PathVolume):
            if path not in paths.new_volumes and has_files(disk, path):
                yield _note(stack, path, _NOT_SENT)
            if path in spread and IMPORTED_LABEL in data.labels:
                yield _note(stack, path, _ON_ONE_NODE)


def _must_spread(spec: api.ServiceSpec) -> bool:
    """Return True if the service's tasks can't all follow a volume to its node."""
    return is_per_node(spec) or 0 < spec.task.placement.max_replicas_per_node < most_replicas(spec)


def _note_empty(
    stack: Stack, disk: Disk, paths: PersistentPaths, sent: Collection[str]
) -> Iterator[Note]:
    for path in sent:
        if not (any(is_inside(inner, path) for inner in paths.by_path) or has_files(disk, path)):
            yield _note(stack, path, _EMPTY)


def _note(stack: Stack, path: str, text: str) -> Note:
    return Note(_locate(stack, path), text, stack.short_path(path))


def _locate(stack: Stack, path: str) -> Place:
    """Return the place of a mount of this path, or else of a path inside or above it."""
    uses = stack.relative_paths
    inside = [one for one in uses if is_inside(one, path)]
    return uses[min(inside or (one for one in uses if is_inside(path, one)))].place


class _Refusals:
    """Collects the errors of all paths, so that one attempt names every flag that is needed."""

    def __init__(self, stack: Stack) -> None:
        self._stack = stack
        self._error_by_path: dict[str, ComposeError] = {}

    @contextmanager
    def catch(self, path: str) -> Generator[None]:
        """Refuse the path if the block raises OSError or ValueError.

        A ValueError's text is printed after the path, as in "./data has files".
        """
        try:
            yield
        except ValueError as error:
            self.add(path, str(error))
        except PermissionError as error:
            self.add(path, f"can't be read at {error.filename}. {SUDO_HINT}")
        except OSError as error:
            self.add(path, f"can't be read. {error.strerror}: {error.filename}")

    def add(self, path: str, reason: str) -> None:
        # A refused path decides nothing, so errors about the paths inside it would mislead.
        if not any(is_inside(path, other) for other in self._error_by_path):
            text = f"{self._stack.short_path(path)} {reason}"
            self._error_by_path[path] = ComposeError(_locate(self._stack, path), text)

    def raise_all(self) -> None:
        if errors := sorted(self._error_by_path.values(), key=lambda error: error.place.line):
            raise PathsError(errors)
