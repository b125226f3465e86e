"""Apply the changes of a project's files to the volume that follows them.

A record in the volume says what was copied last. Only the difference to it is applied, so whatever
containers have written, changed or deleted stays. If both sides have changed a file, the project's
wins, as an edit on one host would. The container's version is then moved aside.
So is a file that the project no longer has, unless Git can bring it back. A file that is in the
volume keeps its owner, because programs set the owners that they need.

Containers can forge the record, so it is checked like any other input.
See docs/design/deployments.md.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import posixpath
import secrets
import shutil
import stat
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from swarm.images.room import check_room
from swarm.model.images.file_trees import IN_SECRET, KEY, TOP, Entry, hash_content, parse_entries
from swarm.model.limits import TREE_ENTRIES_MAX, TREE_INDEX_BYTES_MAX
from swarm.model.stacks.project_files import RECORD_FOLDER
from swarm.worker.images.file_trees import Tree, set_metadata
from swarm.worker.runtime.rootfs import is_empty, sync_file_system
from swarm.worker.volumes.live_folder import LiveFolder

_FOLDER_MODE, _PRIVATE_MODE = stat.S_IFDIR | 0o755, stat.S_IFREG | 0o600
# The record has this content for a file that is about to be written, and may be incomplete.
_UNFINISHED = "unfinished"


def copy_changes(root: Path, tree: Tree, data_by_path: Mapping[str, bytes]) -> None:
    """Make a volume follow the tree.

    `data_by_path` has the contents of the entries that are IN_SECRET. This call blocks, and can be
    repeated after a crash. Raise OSError.
    """
    sources: dict[Entry, Path | bytes] = {}
    for entry, path in tree.items():
        if stat.S_ISREG(entry.mode) and entry.content in (IN_SECRET, KEY):
            data = data_by_path.get(entry.path, b"")
            sources[entry._replace(size_bytes=len(data), content=hash_content(data))] = data
        elif entry.path.partition("/")[0] != RECORD_FOLDER:
            sources[entry] = path
    _Volume(LiveFolder(root)).follow(sources)


class _Volume:
    def __init__(self, folder: LiveFolder) -> None:
        self._folder = folder
        with folder.pin(RECORD_FOLDER) as own:
            record = next((path.name for path in own.glob("sent-*.json")), "") if own else ""
        # A web server may serve the volume, so nobody must guess these names.
        self._record = f"{RECORD_FOLDER}/{record or f'sent-{secrets.token_hex(8)}.json'}"
        self._aside = f"{RECORD_FOLDER}/replaced-{secrets.token_hex(8)}"
        self._recorded = self._read_record()
        is_untouched = is_empty(folder.root) and self._read_owner(TOP)[0] == os.geteuid()
        # An empty record means that the first copy was interrupted, so no container has run.
        self._is_new = self._recorded == [] or is_untouched

    def follow(self, sources: Mapping[Entry, Path | bytes]) -> None:
        entries, recorded = [*sources], self._recorded or []
        paths = {entry.path for entry in entries}
        gone = [old for old in recorded if old.path not in paths]
        # Another checkout may have these files, and its edits need the version that was copied.
        kept = [old for old in gone if old.is_untracked and self._exists(old.path)]
        if recorded == (record := [*entries, *kept][:TREE_ENTRIES_MAX]):
            return
        old_by_path = {entry.path: entry for entry in recorded}
        changed = [entry for entry in entries if old_by_path.get(entry.path) != entry]
        check_room(self._folder.root, sum(one.size_bytes for one in changed), "the project")
        if self._is_new:
            self._write_record([])
        elif unfinished := self._mark_unfinished(changed, old_by_path, entries[0]):
            self._write_record([*(old_by_path | unfinished).values()][:TREE_ENTRIES_MAX])
        for old in reversed(gone):
            if not old.is_untracked:
                self._remove(old)
        for entry in changed:
            old = old_by_path.get(entry.path)
            wanted = entry if self._is_new else self._merge_metadata(entry, old, entries[0])
            self._apply(wanted, old, sources[entry])
        sync_file_system(self._folder.root)
        self._write_record(record)

    def _mark_unfinished(
        self, changed: list[Entry], old_by_path: Mapping[str, Entry], top: Entry
    ) -> dict[str, Entry]:
        """Return marks for the files that we write, so that none passes for a container's later."""
        return {
            entry.path: self._merge_metadata(entry, old, top)._replace(
                content=_UNFINISHED, size_bytes=1
            )
            for entry in changed
            if stat.S_ISREG(entry.mode) and _is_edited(entry, old := old_by_path.get(entry.path))
            if not self._is_theirs(entry, old)
        }

    def _is_theirs(self, entry: Entry, old: Entry | None) -> bool:
        """Return True if something else than our last version is at the entry's path."""
        return self._exists(entry.path) and not (self._is_new or (old and self._has(old)))

    def _merge_metadata(self, entry: Entry, old: Entry | None, top: Entry) -> Entry:
        """Return the entry with the volume's owner, and its mode unless the user has changed it."""
        if old and _content_of(old) == (stat.S_IFMT(entry.mode), _UNFINISHED):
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

    def _apply(self, entry: Entry, old: Entry | None, source: Path | bytes) -> None:
        if _is_edited(entry, old) and not self._has(entry):
            if self._is_theirs(entry, old):
                if entry.is_untracked and not (old and old.content == _UNFINISHED):
                    return
                self._save_aside(entry.path)
            self._write(entry, source)
        elif old is None and not self._is_new:
            return
        self._set_metadata(entry)

    def _remove(self, old: Entry) -> None:
        if old.path == TOP or not self._has(old):
            return
        if old.size_bytes and not old.is_tracked:
            self._save_aside(old.path, is_removed=True)
        else:
            # A folder stays if it has files that a container has written.
            with self._folder.locate(old.path) as path, suppress(OSError):
                (path.rmdir if stat.S_ISDIR(old.mode) else path.unlink)()

    def _exists(self, name: str) -> bool:
        with suppress(OSError), self._folder.locate(name) as path:
            return os.path.lexists(path)
        return False

    def _has(self, entry: Entry) -> bool:
        """Return True if the volume has the entry's type and content at its path."""
        if stat.S_ISDIR(entry.mode):
            return self._folder.is_folder(entry.path)
        with suppress(OSError):
            if stat.S_ISLNK(entry.mode):
                with self._folder.locate(entry.path) as path:
                    return os.readlink(path) == entry.content  # noqa: PTH115 - Path would edit it
            with self._folder.open_file(entry.path, "rb") as file:
                if os.fstat(file.fileno()).st_size == entry.size_bytes:
                    return not entry.size_bytes or _hash_file(file) == entry.content
        return False

    def _save_aside(self, name: str, *, is_removed: bool = False) -> None:
        """Move a path to our own folder. A regular file that we will overwrite is copied."""
        # A removed file's folder may be moved later, and needs a free name then.
        folder, target = self._folder, f"{self._aside}{'-removed' if is_removed else ''}/{name}"
        self._make_folder(posixpath.dirname(target))
        with folder.locate(name) as path, folder.locate(target) as aside:
            if not stat.S_ISREG((found := path.lstat()).st_mode) or is_removed:
                path.rename(aside)
                return
        check_room(folder.root, found.st_size, f"the old version of {name}")
        with folder.open_file(name, "rb") as file:
            self._create_private(target, file)

    def _write(self, entry: Entry, source: Path | bytes) -> None:
        self._make_folder(posixpath.dirname(entry.path))
        with self._folder.locate(entry.path) as path, ExitStack() as opened:
            file = None
            if stat.S_ISREG(entry.mode):
                # A container that mounts only this file would never see a new one. But a program
                # that runs can't be opened.
                with suppress(OSError):
                    file = opened.enter_context(self._folder.open_file(entry.path, "wb"))
            if self._folder.is_folder(entry.path):
                self._save_aside(entry.path)
            elif file is None:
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
        if name != RECORD_FOLDER and self._exists(name):
            self._save_aside(name)
        entry = Entry(name, _FOLDER_MODE, *self._read_owner(parent))
        self._write(entry, b"")
        self._set_metadata(entry)

    def _read_owner(self, name: str) -> tuple[int, int]:
        with self._folder.pin(name) as pinned:
            found = (pinned or self._folder.root).stat()
        return found.st_uid, found.st_gid

    def _set_metadata(self, entry: Entry) -> None:
        with self._folder.pin(entry.path) as pinned:
            if pinned is not None and stat.S_IFMT(pinned.stat().st_mode) == stat.S_IFMT(entry.mode):
                set_metadata(pinned, entry)

    def _read_record(self) -> list[Entry] | None:
        with suppress(OSError, ValueError), self._folder.open_file(self._record, "rb") as file:
            entries = parse_entries(file.read(TREE_INDEX_BYTES_MAX))
            # A forged record could have us hash a huge sparse file again and again.
            if sum(one.size_bytes for one in entries) <= shutil.disk_usage(self._folder.root).total:
                return entries
        return None

    def _write_record(self, entries: list[Entry]) -> None:
        self._make_folder(RECORD_FOLDER)
        fresh = f"{self._record}.new"
        self._create_private(fresh, io.BytesIO(json.dumps(entries).encode()))
        with self._folder.locate(fresh) as path:
            path.rename(path.with_suffix(""))

    def _create_private(self, name: str, content: Any) -> None:
        """Durably write a file for the volume's owner, whose program may copy its whole folder."""
        with self._folder.locate(name) as path:
            path.unlink(missing_ok=True)
            with path.open("xb") as file:
                self._set_metadata(Entry(name, _PRIVATE_MODE, *self._read_owner(TOP)))
                shutil.copyfileobj(content, file)
                file.flush()
                os.fsync(file.fileno())


def _is_edited(entry: Entry, old: Entry | None) -> bool:
    return old is None or _content_of(old) != _content_of(entry)


def _content_of(entry: Entry) -> tuple[int, str]:
    return stat.S_IFMT(entry.mode), entry.content


def _hash_file(file: Any) -> str:
    return hashlib.file_digest(file, "sha256").hexdigest()
