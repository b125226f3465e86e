"""Judge each change of a project's files against the volume that follows them.

The record of the last copy tells the project's changes from those of containers. The check before a
deployment and the copy itself both decide here. See docs/design/deployments.md.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from swarm import api
from swarm.model.images.file_trees import BAD_NAME_CHARACTER, TOP, Entry
from swarm.model.stacks.path_patterns import is_covered, select_matching
from swarm.model.stacks.project_files import RECORD_FOLDER
from swarm.worker.volumes.file_records import KEPT, OVERWRITTEN, SENT, SKIPPED, UNSENT, FileRecord
from swarm.worker.volumes.live_folder import LiveFolder

# The record has this content for a file that is about to be written, and may be incomplete.
UNFINISHED = "unfinished"
# In the other lists, this content stands for the removal of a path.
_REMOVED = "removed"
# An answer names this many paths of each kind, so that it fits into a message.
_NAMED_MAX = 100
# A forged record must not make each file cost more than this many comparisons.
_PATTERNS_MAX = 200


class Outcome(Enum):
    """CompareFilesResponse describes those that aren't simply applied."""

    APPLIED = auto()
    OVERWRITTEN = auto()
    CONFLICT = auto()
    KEPT = auto()
    REMAINING = auto()


class Change(NamedTuple):
    """The version of a path that was copied last, and the one that the project has now."""

    path: str
    old: Entry | None
    new: Entry | None
    # True for a removal that may only mean that this checkout has never had the file.
    is_absent: bool = False

    @property
    def key(self) -> Entry:
        """Stands for the change in a list. All checkouts agree on it, whatever their owners."""
        kind, content = content_of(self.new) if self.new else (stat.S_IFREG, _REMOVED)
        size_bytes = self.new.size_bytes if self.new else 0
        return Entry(self.path, kind, size_bytes=size_bytes, content=content)


class FollowedVolume:
    """Reads a volume while containers may write to it. The methods block, and raise OSError."""

    def __init__(self, root: Path) -> None:
        self.folder = LiveFolder(root)
        self.record = FileRecord(self.folder, SENT)
        self.old_by_path = {entry.path: entry for entry in self.record.entries or ()}
        # An empty record means that the first copy was interrupted, so no container has run.
        self.is_interrupted = self.record.entries == []
        self.kept = set(FileRecord(self.folder, KEPT).entries or ())
        self.overwritten = set[Entry]()
        self.unsent = [one.content for one in FileRecord(self.folder, UNSENT).entries or ()]

    def list_changes(
        self, entries: Iterable[Entry], is_restored: Callable[[Change], bool]
    ) -> Iterator[Change]:
        """Yield the changes that the volume lacks, in the order in which they can be applied.

        `is_restored` says whether the user wants a file back that the project hasn't changed.
        """
        new_by_path = {entry.path: entry for entry in entries if not is_reserved(entry)}
        for path in sorted(self.old_by_path.keys() - new_by_path.keys() - {TOP}, reverse=True):
            if self.exists(path):
                old = self.old_by_path[path]
                yield Change(path, old, None, _may_be_absent(old, new_by_path))
        for path, new in sorted(new_by_path.items()):
            old = self.old_by_path.get(path)
            change, is_edited = (
                Change(path, old, new),
                not old or content_of(old) != content_of(new),
            )
            if (is_edited or is_restored(change)) and not self.has(new):
                yield change

    def list_absent(self, entries: Iterable[Entry]) -> list[Entry]:
        """Return the copied entries that only some checkouts have, and that these entries lack."""
        new_by_path = {entry.path: entry for entry in entries}
        return [
            old
            for path, old in self.old_by_path.items()
            if path not in new_by_path and _may_be_absent(old, new_by_path)
            if not self._is_unsent_path(path)
        ]

    def is_recorded(self, entries: Sequence[Entry], ignored: Set[str]) -> bool:
        """Return True if the latest copy had these entries, apart from the `ignored` paths.

        Owners don't count, because a copy never changes them.
        """
        if any(one.path not in ignored for one in FileRecord(self.folder, SKIPPED).entries or ()):
            return False
        ignored = {*ignored, *(one.path for one in self.list_absent(entries))}
        old, new = (
            {
                one._replace(uid=0, gid=0)
                for one in listed
                if not (one.path in ignored or is_reserved(one))
            }
            for listed in (self.old_by_path.values(), entries)
        )
        return old == new

    def judge(self, change: Change) -> Outcome:
        if change.key in self.overwritten:
            return Outcome.OVERWRITTEN
        if change.key in self.kept or self._is_unsent(change):
            return Outcome.KEPT
        if change.is_absent:
            return Outcome.REMAINING
        return Outcome.CONFLICT if self._is_theirs(change) else Outcome.APPLIED

    def _is_unsent(self, change: Change) -> bool:
        """Return True if an earlier release brings a file that the project no longer sends."""
        # A mount point has no content, and is sent in spite of the patterns.
        return bool(change.new and change.new.content) and self._is_unsent_path(change.path)

    def _is_unsent_path(self, path: str) -> bool:
        if not self.unsent:
            return False
        folder, *patterns = self.unsent[: 1 + _PATTERNS_MAX]
        return is_covered(posixpath.join(folder, path), patterns)

    def _is_theirs(self, change: Change) -> bool:
        """Return True if the change would undo something that a container has done."""
        path, old, new, _ = change
        if self.is_interrupted or (old and old.content == UNFINISHED):
            return False
        if blocker := self.find_blocker(path):
            return not self._is_unchanged(blocker)
        if old is None:
            return self.exists(path)
        if not stat.S_ISDIR(old.mode):
            return not self.has(old)
        # A removed folder stays while it has files, so only a replaced one can lose them.
        return new is not None and not self._is_unchanged(path)

    def _is_unchanged(self, top: str) -> bool:
        """Return True if a path holds only what was copied, and what a copy may delete."""
        pending = [top]
        while pending:
            old = self.old_by_path.get(path := pending.pop())
            if old is None or not self.has(old) or (old.is_untracked and path != top):
                return False
            with self.folder.pin(path) as pinned:
                if pinned is not None and stat.S_ISDIR(old.mode):
                    pending += (f"{path}/{one.name}" for one in pinned.iterdir())
        return True

    def find_blocker(self, path: str) -> str:
        """Return the file or link that is in the place of a folder above the path, or ""."""
        for parent in map(str, PurePosixPath(path).parents):
            if self.folder.is_folder(parent):
                break
            if self.exists(parent):
                return parent
        return ""

    def exists(self, name: str) -> bool:
        with suppress(OSError), self.folder.locate(name) as path:
            return os.path.lexists(path)
        return False

    def has(self, entry: Entry) -> bool:
        """Return True if the volume has the entry's type and content at its path."""
        if stat.S_ISDIR(entry.mode):
            return self.folder.is_folder(entry.path)
        with suppress(OSError):
            if stat.S_ISLNK(entry.mode):
                with self.folder.locate(entry.path) as path:
                    return os.readlink(path) == entry.content  # noqa: PTH115 - Path would edit it
            with self.folder.open_file(entry.path, "rb") as file:
                if os.fstat(file.fileno()).st_size == entry.size_bytes:
                    return not entry.size_bytes or _hash_file(file) == entry.content
        return False


def compare_files(
    root: Path, entries: Sequence[Entry], request: api.CompareFilesRequest
) -> api.CompareFilesResponse:
    """Say what a copy of these entries would do, given the request's choices. This call blocks."""
    volume, answer = FollowedVolume(root), api.CompareFilesResponse()
    position_by_path = {entry.path: position for position, entry in enumerate(entries)}
    # The project has these files again, so their next removal is a new change.
    ended = {one for one in volume.kept if one.content == _REMOVED and one.path in position_by_path}
    volume.kept -= ended
    unsent = [request.folder, *request.unsent_patterns] if request.unsent_patterns else []
    answer.has_choices = bool(ended) or unsent != volume.unsent
    volume.unsent = unsent
    known = (volume.old_by_path.keys() | {one.path for one in volume.kept}) - {TOP}
    copied = [posixpath.join(request.folder, path) for path in known]
    chosen = [*request.kept_patterns, *request.overwritten_patterns]
    answer.matched_patterns.extend(select_matching(chosen, copied))

    def is_restored(change: Change) -> bool:
        path = posixpath.join(request.folder, change.path)
        patterns, key = request.overwritten_patterns, change.key
        # An empty file often stands in for a database, so the user must name the file itself.
        # A folder returns with its files.
        is_empty = not (key.size_bytes or stat.S_ISLNK(key.mode))
        is_chosen = path in patterns if is_empty else is_covered(path, patterns)
        return is_chosen and not is_covered(
            path, [*request.kept_patterns, *request.unsent_patterns]
        )

    held, is_due = set[str](), False
    for change in volume.list_changes(entries, is_restored):
        outcome, path = volume.judge(change), posixpath.join(request.folder, change.path)
        is_open = outcome in (Outcome.CONFLICT, Outcome.KEPT, Outcome.REMAINING)
        is_unsent = change.new is None and is_covered(path, request.unsent_patterns)
        if is_unsent or (is_open and is_covered(path, request.kept_patterns)):
            answer.has_choices |= change.key not in volume.kept
            volume.kept.add(change.key)
            outcome = Outcome.KEPT
        elif is_open and is_covered(path, request.overwritten_patterns):
            answer.has_choices = True
            volume.kept.discard(change.key)
            volume.overwritten.add(change.key)
            outcome = Outcome.OVERWRITTEN
        if change.new and outcome in (Outcome.APPLIED, Outcome.OVERWRITTEN):
            answer.written.append(position := position_by_path[change.path])
            answer.added.extend(() if change.old else [position])
        _add_path(answer, change, outcome)
        # A path that is no longer sent must leave the release too.
        if outcome in (Outcome.KEPT, Outcome.REMAINING) and not is_unsent:
            held.add(change.path)
        else:
            is_due = True
    answer.changes_nothing = bool(held) and not is_due and volume.is_recorded(entries, held)
    if request.saves_choices:
        FileRecord(volume.folder, KEPT).update(sorted(volume.kept))
        FileRecord(volume.folder, OVERWRITTEN).update(sorted(volume.overwritten))
        rows = [Entry(str(n), stat.S_IFREG, content=text) for n, text in enumerate(unsent)]
        FileRecord(volume.folder, UNSENT).update(rows)
    return answer


def list_skipped(root: Path) -> api.CompareFilesResponse:
    """Name the changes that the latest copy has left out, and that the volume still lacks."""
    volume, answer = FollowedVolume(root), api.CompareFilesResponse()
    for key in FileRecord(volume.folder, SKIPPED).entries or ():
        change = Change(key.path, None, None if key.content == _REMOVED else key)
        if not volume.has(key) if change.new else volume.exists(key.path):
            _add_path(answer, change, Outcome.KEPT if key in volume.kept else Outcome.CONFLICT)
    return answer


def _add_path(answer: api.CompareFilesResponse, change: Change, outcome: Outcome) -> None:
    paths = {
        Outcome.APPLIED: None if change.new or _is_folder(change.old) else answer.removed,
        Outcome.CONFLICT: answer.conflicts,
        Outcome.OVERWRITTEN: answer.overwritten,
        # A file that the user has kept and the project lacks belongs to the containers.
        Outcome.KEPT: answer.kept if change.new else None,
        Outcome.REMAINING: None if _is_folder(change.old) else answer.remaining,
    }.get(outcome)
    if paths is not None:
        paths.count += 1
        if paths.count <= _NAMED_MAX:
            # A container can forge the record, and a terminal shows these names.
            paths.names.append(BAD_NAME_CHARACTER.sub("?", change.path))


def is_reserved(entry: Entry) -> bool:
    """Return True for a path of our own folder, which `volume cp` may have brought to a project."""
    return entry.path.partition("/")[0] == RECORD_FOLDER


def content_of(entry: Entry) -> tuple[int, str]:
    return stat.S_IFMT(entry.mode), entry.content


def _may_be_absent(old: Entry, new_by_path: Mapping[str, Entry]) -> bool:
    """Return False if Git would have given the file to the checkout that has these entries."""
    above = (new_by_path.get(str(parent)) for parent in PurePosixPath(old.path).parents)
    if old.is_in_submodule and (folder := next(filter(None, above), None)):
        return not folder.is_in_submodule
    return old.is_untracked


def _is_folder(entry: Entry | None) -> bool:
    return entry is not None and stat.S_ISDIR(entry.mode)


def _hash_file(file: Any) -> str:
    return hashlib.file_digest(file, "sha256").hexdigest()
