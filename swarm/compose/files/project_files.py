"""The rule that says what becomes of each relative path that a service mounts.

Nodes don't have the project's files. So a path with `ro` is sent (sent_files.py). Any other path is
stored in a volume (persistent_paths.py), into which the nodes copy the project's files. Paths are
absolute, unless they are "short".
See docs/design/deployments.md.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from swarm import api
from swarm.compose.errors import (
    WINDOWS_PATH_REASON,
    ComposeError,
    PathsError,
    Place,
    is_windows_path,
)
from swarm.compose.files.disk import (
    SUDO_HINT,
    Disk,
    has_files,
    is_in_project,
    is_missing_file,
    list_tracked,
)
from swarm.compose.files.path_volumes import PathVolume
from swarm.compose.files.persistent_paths import (
    ClusterData,
    Import,
    NodePath,
    PersistentPaths,
    check_no_placeholder,
)
from swarm.compose.files.sent_files import Listing, TooLargeError, choose_secrets, list_files
from swarm.compose.files.tracked_files import list_untracked, mark_tracked
from swarm.compose.project import Note
from swarm.compose.specs.sent_patterns import NEVER_SEND_KEY, suggest_line
from swarm.compose.stack import Stack
from swarm.model.images.file_trees import TOP
from swarm.model.limits import SENT_SECRET_BYTES_MAX, SENT_SECRETS_MAX
from swarm.model.quantities import bytes_size
from swarm.model.quoting import quote_path
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.stacks.project_files import FOLLOWS_LABEL, IMPORTED_LABEL
from swarm.model.text import join_names
from swarm.model.volumes import is_inside

_TOO_MANY_KEYS = (
    f"has too many keys and private files, because a stack can send {SENT_SECRETS_MAX} of them "
    f"with {bytes_size(SENT_SECRET_BYTES_MAX)}."
)
_ON_ONE_NODE = "Only one node gets these imported paths. Tasks on other nodes find them empty"
_NOT_ON_NODE = "These paths are in volumes, so mounts of the folders around them don't show them"
_EMPTY = "These read-only folders are empty or missing"

# A listing is sent.
Source = NodePath | PathVolume | Listing


@dataclass(frozen=True, slots=True)
class ProjectFiles:
    """What becomes of a stack's relative paths."""

    # This has each mounted path.
    source_by_path: Mapping[str, Source]
    # These two fields and `imports` are the results of `PersistentPaths`.
    data_by_path: Mapping[str, NodePath | PathVolume]
    new_volumes: Mapping[str, PathVolume]
    # This has the sent paths, and the paths whose volumes follow the project.
    listing_by_path: Mapping[str, Listing]
    imports: Sequence[Import] = ()
    notes: Sequence[Note] = ()
    # These warnings name edits that no volume gets. Each deployment prints them.
    unapplied: Sequence[str] = ()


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
            sources[path] = data or _list_path(stack, disk, paths, path)
    listings = {path: one for path, one in sources.items() if isinstance(one, Listing)}
    for path in sorted(paths.followed):
        with refusals.catch(path):
            if listing := _list_followed(stack, disk, paths, path):
                listings[path] = listing
    for path in choose_secrets(listings):
        refusals.add(path, f"{_TOO_MANY_KEYS} {_offer_import(stack, path)}")
    refusals.raise_all()
    notes = [
        *_note_node_paths(stack, paths),
        *_note_volumes(stack, paths),
        *_note_empty(stack, disk, paths, listings),
    ]
    unapplied = [
        *_describe_unapplied(stack, disk, paths, listings),
        *_describe_emptied(stack, paths),
    ]
    return ProjectFiles(
        sources, paths.by_path, paths.new_volumes, listings, paths.imports, notes, unapplied
    )


def _check_exists(stack: Stack, disk: Disk, paths: PersistentPaths, path: str) -> None:
    """Raise ValueError for a missing file or Windows path, unless the cluster may have it."""
    outer = paths.find_enclosing(path)
    if outer and outer not in paths.new_volumes:
        return
    if is_windows_path(path) and not disk.read_status(path).mode:
        raise ValueError(WINDOWS_PATH_REASON)
    if outer == path or not is_missing_file(disk, path):
        return
    flag = f"--import {quote_path(stack.short_path(path))}"
    if is_in_project(disk, disk.read_status(path)):
        raise ValueError(f"doesn't exist. Create the file. If it is a folder, pass {flag}.")
    raise ValueError(
        f"doesn't exist, and is outside the project. Create the file in {disk.root}, and mount it "
        f"from there. If it is a folder, pass {flag}."
    )


def _list_path(stack: Stack, disk: Disk, paths: PersistentPaths, path: str) -> Listing:
    check_no_placeholder(stack.short_path(path))
    if (is_unsent := stack.select_unsent(path))(TOP):
        raise ValueError(
            f"is in {NEVER_SEND_KEY}, so its read-only mount would be empty. Remove it from that "
            "list, or remove the mount."
        )
    try:
        listing = list_files(disk, path, paths.by_path, is_copied=False, is_unsent=is_unsent)
    except ValueError as error:
        raise ValueError(f"{error} {_offer_import(stack, path)}") from None
    listing.untracked = list_untracked(disk, listing)
    return listing


def _list_followed(stack: Stack, disk: Disk, paths: PersistentPaths, path: str) -> Listing | None:
    """Return what a volume gets of the project, if anything.

    Raise ValueError if a new volume's path may hold data. That must be copied only once.
    """
    is_new = path in paths.new_volumes
    is_folder = disk.read_status(path).is_folder
    tracked = list_tracked(disk, path) if is_folder else disk.list_tracked(posixpath.dirname(path))
    is_tracked = bool(tracked) if is_folder else posixpath.basename(path) in tracked
    remedy = f"If {stack.find_writer(path)} only reads it, add :ro."
    try:
        must_be_small = is_new and not is_tracked
        listing = list_files(
            disk,
            path,
            paths.by_path,
            is_copied=True,
            must_be_small=must_be_small,
            is_unsent=stack.select_unsent(path),
        )
    except TooLargeError as error:
        raise ValueError(f"{error} {remedy} {_offer_import(stack, path)}") from None
    except ValueError as error:
        hint = (
            _offer_import(stack, path) if is_new else f"List what stays here in {NEVER_SEND_KEY}."
        )
        raise ValueError(f"{error} {hint}") from None
    if listing.databases and is_new:
        found = posixpath.normpath(f"{path}/{listing.databases[0]}") if is_folder else path
        mounted = max((one for one in stack.relative_paths if is_inside(found, one)), key=len)
        place = "" if found == path else f" in {stack.short_path(found)}"
        raise ValueError(f"holds a database{place}. {remedy} {_offer_import(stack, mounted)}")
    mark_tracked(disk, listing, tracked)
    return listing if listing.entries else None


def _offer_import(stack: Stack, path: str) -> str:
    return f"To copy it into a volume once, pass --import {quote_path(stack.short_path(path))}."


def _note_node_paths(stack: Stack, paths: PersistentPaths) -> Iterator[Note]:
    for path, data in paths.by_path.items():
        if isinstance(data, NodePath):
            text = f"{stack.short_path(path)} {paths.describe_on_node(path, data)}"
            yield Note(_locate(stack, path), text)


def _describe_unapplied(
    stack: Stack, disk: Disk, paths: PersistentPaths, sent: Mapping[str, Listing]
) -> Iterator[str]:
    left_out: list[str] = []
    for path, data in paths.by_path.items():
        short = stack.short_path(path)
        if path in sent:
            left_out += (sent[path].move(name, short) for name in sent[path].databases)
        elif isinstance(data, PathVolume) and path not in paths.new_volumes:
            left_out += (
                [short] if paths.has_own_files(path) and _is_edited(disk, path, data) else []
            )
    if left_out:
        line = suggest_line(NEVER_SEND_KEY, stack.unsent_patterns, left_out)
        yield (
            f"Your version of {join_names(left_out)} isn't applied, because a database or imported "
            "data is never overwritten. To send a file, use `swarmctl volume cp FILE VOLUME:`. If "
            f"the data belongs to this machine, {line}."
        )


def _describe_emptied(stack: Stack, paths: PersistentPaths) -> Iterator[str]:
    """Yield a warning for the paths that have filled their volumes, and have no files now."""
    emptied = [
        stack.short_path(path)
        for path, data in paths.by_path.items()
        if isinstance(data, PathVolume) and FOLLOWS_LABEL in data.labels
        if not (stack.select_unsent(path)(TOP) or paths.has_own_files(path))
    ]
    if emptied:
        line = suggest_line(NEVER_SEND_KEY, stack.unsent_patterns, emptied)
        yield (
            f"Your project has no files in {join_names(emptied)}, so the volume keeps the deployed "
            f"ones. To delete them, use a container. If they belong to the cluster, {line}."
        )


def _is_edited(disk: Disk, path: str, volume: PathVolume) -> bool:
    """Return False if the path is still as it was imported."""
    stamp = volume.labels.get(IMPORTED_LABEL)
    with suppress(OSError):
        return stamp is None or stamp != disk.stamp_tree(path)
    return True


def _note_volumes(stack: Stack, paths: PersistentPaths) -> Iterator[Note]:
    mounts = stack.list_relative_mounts()
    spread = {paths.find_enclosing(mount.source) for spec, mount in mounts if _must_spread(spec)}
    on_nodes = stack.absolute_paths.keys() - {*stack.relative_paths, "/"}
    for path, data in paths.by_path.items():
        if isinstance(data, PathVolume):
            if path in stack.absolute_paths and any(is_inside(path, one) for one in on_nodes):
                yield _note(stack, path, _NOT_ON_NODE)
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
            reason = f"{error.strerror}: {error.filename}"
            self.add(path, f"can't be read. {reason}. Correct that, or remove the mount.")

    def add(self, path: str, reason: str) -> None:
        # A refused path decides nothing, so errors about the paths inside it would mislead.
        if not any(is_inside(path, other) for other in self._error_by_path):
            text = f"{self._stack.short_path(path)} {reason}"
            self._error_by_path[path] = ComposeError(_locate(self._stack, path), text)

    def raise_all(self) -> None:
        if errors := sorted(self._error_by_path.values(), key=lambda error: error.place.line):
            raise PathsError(errors)
