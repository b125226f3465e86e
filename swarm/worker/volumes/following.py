"""Apply the changes of a project's files to the volume that follows them.

Whatever containers have written, changed or deleted stays, unless the user has chosen the project's
version. The copy lists the changes that it leaves out, and never fails because of them. A file that
is in the volume keeps its owner, because programs set the owners that they need.

See docs/design/deployments.md.
"""

from __future__ import annotations

import io
import os
import posixpath
import shutil
import stat
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from swarm.images.room import check_room
from swarm.model.images.file_trees import TOP, Entry, hash_content
from swarm.worker.images.file_trees import Tree, set_metadata
from swarm.worker.runtime.rootfs import is_empty, sync_file_system
from swarm.worker.volumes.file_changes import (
    UNFINISHED,
    Change,
    FollowedVolume,
    Outcome,
    content_of,
    is_reserved,
)
from swarm.worker.volumes.file_records import OVERWRITTEN, SKIPPED, FileRecord, hide_records

_FOLDER_MODE = stat.S_IFDIR | 0o755
_DONE = (Outcome.APPLIED, Outcome.OVERWRITTEN)


def copy_changes(root: Path, tree: Tree, data_by_path: Mapping[str, bytes]) -> FollowedVolume:
    """Make a volume follow the tree, and return it.

    `data_by_path` has the contents of the files that the tree lacks. This call blocks, and can be
    repeated after a crash. Raise OSError.
    """
    sources: dict[Entry, Path | bytes] = {}
    for entry, path in tree.items():
        if is_reserved(entry):
            continue
        if stat.S_ISREG(entry.mode) and not entry.size_bytes:
            data = data_by_path.get(entry.path, b"")
            sources[entry._replace(size_bytes=len(data), content=hash_content(data))] = data
        else:
            sources[entry] = path
    _Copy(volume := FollowedVolume(root), sources).run()
    return volume


class _Copy:
    def __init__(self, volume: FollowedVolume, sources: Mapping[Entry, Path | bytes]) -> None:
        self._volume, self._folder, self._sources = volume, volume.folder, sources
        self._consents = FileRecord(volume.folder, OVERWRITTEN)
        volume.overwritten.update(self._consents.entries or ())
        is_untouched = is_empty(volume.folder.root) and self._read_owner(TOP)[0] == os.geteuid()
        self._is_new = volume.is_interrupted or is_untouched

    def run(self) -> None:
        volume = self._volume
        changes = volume.list_changes(self._sources, lambda one: one.key in volume.overwritten)
        outcomes = {change: volume.judge(change) for change in changes}
        due = [change for change, outcome in outcomes.items() if outcome in _DONE]
        due_paths = {change.path for change in due}
        # This reads the volume's owners, so it comes before the first write.
        wanted = {
            entry.path: self._merge_metadata(entry)
            for entry in self._sources
            if entry != volume.old_by_path.get(entry.path) or entry.path in due_paths
        }
        self._prepare([wanted[change.path] for change in due if change.new])
        for change in due:
            outcomes[change] = self._apply(change)
            if change.new and outcomes[change] in _DONE:
                self._set_metadata(wanted[change.path])
        unedited = wanted.keys() - {change.path for change in outcomes}
        for path in unedited if self._is_new else unedited & volume.old_by_path.keys():
            self._set_metadata(wanted[path])
        if due or unedited:
            sync_file_system(self._folder.root)
        self._record_outcomes(outcomes)
        hide_records(self._folder)

    def _prepare(self, written: list[Entry]) -> None:
        """Mark the files that we will write, so that none passes for a container's later."""
        marks = {
            entry.path: entry._replace(content=UNFINISHED, size_bytes=1)
            for entry in written
            if stat.S_ISREG(entry.mode)
        }
        if written:
            check_room(self._folder.root, sum(one.size_bytes for one in written), "the project")
        if self._is_new:
            self._volume.record.write([])
        elif marks:
            self._volume.record.write([*(self._volume.old_by_path | marks).values()])

    def _record_outcomes(self, outcomes: Mapping[Change, Outcome]) -> None:
        entry_by_path = {entry.path: entry for entry in self._sources}
        skipped: list[Entry] = []
        for change, outcome in outcomes.items():
            if outcome in _DONE or (outcome is Outcome.KEPT and change.new is None):
                continue
            # A later edit must be compared with the version that was copied.
            entry_by_path.pop(change.path, None)
            entry_by_path |= {change.path: change.old} if change.old else {}
            skipped += () if outcome is Outcome.REMAINING else [change.key]
        # Without these entries, a rollback would bring back files that a container has deleted.
        removed = {change.path for change, outcome in outcomes.items() if outcome in _DONE}
        for old in self._volume.list_absent(self._sources):
            entry_by_path |= {} if old.path in removed else {old.path: old}
        FileRecord(self._folder, SKIPPED).update(skipped)
        self._volume.record.update([*entry_by_path.values()])
        if consents := self._consents.entries:
            # After a crash, the volume may have a file already whose consent is still listed.
            present = (Change(entry.path, None, entry) for entry in self._sources)
            used = {change.key for change in (*outcomes, *present)}
            self._consents.update([one for one in consents if one not in used])

    def _merge_metadata(self, entry: Entry) -> Entry:
        """Return the entry with the volume's owner, and its mode unless the user has changed it."""
        old, top = self._volume.old_by_path.get(entry.path), next(iter(self._sources))
        if self._is_new:
            return entry
        if old and content_of(old) == (stat.S_IFMT(entry.mode), UNFINISHED):
            return entry._replace(mode=old.mode, uid=old.uid, gid=old.gid)
        with self._folder.pin(entry.path) as pinned:
            found = pinned.stat() if pinned else None
        owner = entry.uid, entry.gid
        if found and stat.S_IFMT(found.st_mode) == stat.S_IFMT(entry.mode):
            owner = found.st_uid, found.st_gid
            if old and entry.mode == old.mode:
                entry = entry._replace(mode=entry.mode & ~0o777 | found.st_mode & 0o777)
        elif owner == (top.uid, top.gid):
            owner = self._read_owner(top.path)
        return entry._replace(uid=owner[0], gid=owner[1])

    def _apply(self, change: Change) -> Outcome:
        """Judge the change once more, because containers keep running, and then apply it."""
        volume = self._volume
        if (outcome := volume.judge(change)) not in _DONE:
            return outcome
        is_forced = outcome is Outcome.OVERWRITTEN
        if blocker := volume.find_blocker(change.path):
            if not is_forced:
                return Outcome.CONFLICT
            self._remove(blocker, is_forced=True)
        if change.new is None:
            # A folder stays if it has files that a container has written.
            if change.old and stat.S_ISDIR(change.old.mode):
                with suppress(OSError), self._folder.locate(change.path) as path:
                    path.rmdir()
            else:
                self._remove(change.path, is_forced=is_forced)
            return outcome
        if self._folder.is_folder(change.path) and not self._remove(
            change.path, is_forced=is_forced
        ):
            return Outcome.CONFLICT
        self._write(change.new, self._sources[change.new])
        return outcome

    def _remove(self, name: str, *, is_forced: bool) -> bool:
        """Delete a path, and return True if it is gone. A folder with files needs `is_forced`."""
        with suppress(OSError, RecursionError), self._folder.locate(name) as path:
            if not self._folder.is_folder(name):
                path.unlink()
            elif is_forced:
                shutil.rmtree(path)
            else:
                path.rmdir()
        return not self._volume.exists(name)

    def _write(self, entry: Entry, source: Path | bytes) -> None:
        self._make_folder(posixpath.dirname(entry.path))
        with self._folder.locate(entry.path) as path, ExitStack() as opened:
            file = None
            if stat.S_ISREG(entry.mode):
                # A container that mounts only this file would never see a new one. But a program
                # that runs can't be opened.
                with suppress(OSError):
                    file = opened.enter_context(self._folder.open_file(entry.path, "wb"))
            if file is None:
                path.unlink(missing_ok=True)
            if stat.S_ISDIR(entry.mode):
                path.mkdir()
            elif stat.S_ISLNK(entry.mode):
                path.symlink_to(entry.content)
            else:
                with source.open("rb") if isinstance(source, Path) else io.BytesIO(source) as data:
                    shutil.copyfileobj(data, file or opened.enter_context(path.open("xb")))

    def _make_folder(self, name: str) -> None:
        """Create a missing folder and its parents, with the owner of the folder above."""
        if self._folder.is_folder(name):
            return
        self._make_folder(parent := posixpath.dirname(name))
        with self._folder.locate(name) as path:
            path.mkdir()
        self._set_metadata(Entry(name, _FOLDER_MODE, *self._read_owner(parent)))

    def _read_owner(self, name: str) -> tuple[int, int]:
        with self._folder.pin(name) as pinned:
            found = (pinned or self._folder.root).stat()
        return found.st_uid, found.st_gid

    def _set_metadata(self, entry: Entry) -> None:
        with self._folder.pin(entry.path) as pinned:
            if pinned is not None and stat.S_IFMT(pinned.stat().st_mode) == stat.S_IFMT(entry.mode):
                set_metadata(pinned, entry)
