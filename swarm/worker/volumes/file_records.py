"""Lists of files that a node keeps inside a volume that follows a project.

They travel with the data in each move, backup and failover. Containers can forge them, so they are
checked like any other input.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import stat
from collections.abc import Sequence
from contextlib import suppress

from swarm.model.images.file_trees import Entry, parse_entries
from swarm.model.limits import TREE_ENTRIES_MAX, TREE_INDEX_BYTES_MAX
from swarm.model.stacks.project_files import RECORD_FOLDER
from swarm.worker.images.file_trees import set_metadata
from swarm.worker.volumes.live_folder import LiveFolder

# The version of each file that was copied last.
SENT = "sent"
# The changes that the latest copy has left out.
SKIPPED = "skipped"
# The changes that the user has declined, and those that may replace a container's file once.
KEPT, OVERWRITTEN = "kept", "overwritten"
# The latest deployment's path in the project, and then its patterns for files that aren't sent.
UNSENT = "unsent"
# A web server shows this page in place of a folder's listing, which would have the lists' names.
_INDEX_PAGE = f"{RECORD_FOLDER}/index.html"


def hide_records(folder: LiveFolder) -> None:
    """Put an empty page next to the lists, which name files that no visitor may know of."""
    # The page usually exists. A container may also have removed or replaced the folder.
    with suppress(OSError), folder.locate(_INDEX_PAGE) as path:
        path.touch(exist_ok=False)
        _give_to_owner(folder, _INDEX_PAGE, stat.S_IFREG | 0o644)


class FileRecord:
    """One of the lists. `entries` is None if it is missing or invalid."""

    def __init__(self, folder: LiveFolder, kind: str) -> None:
        self._folder = folder
        with folder.pin(RECORD_FOLDER) as own:
            name = next((path.name for path in own.glob(f"{kind}-*.json")), "") if own else ""
        # A web server may serve the volume, so nobody must guess this name.
        self._name = f"{RECORD_FOLDER}/{name or f'{kind}-{secrets.token_hex(8)}.json'}"
        self.entries = self._read()

    def _read(self) -> list[Entry] | None:
        with suppress(OSError, ValueError), self._folder.open_file(self._name, "rb") as file:
            entries = parse_entries(file.read(TREE_INDEX_BYTES_MAX))
            # A forged record could have us hash a huge sparse file again and again.
            if sum(one.size_bytes for one in entries) <= shutil.disk_usage(self._folder.root).total:
                return entries
        return None

    def update(self, entries: Sequence[Entry]) -> None:
        """Write the list if it has changed. A missing list counts as empty."""
        if list(entries) != (self.entries or []):
            self.write(entries)

    def write(self, entries: Sequence[Entry]) -> None:
        """Replace the list durably, or raise OSError."""
        self.entries = list(entries[:TREE_ENTRIES_MAX])
        if not self._folder.is_folder(RECORD_FOLDER):
            with self._folder.locate(RECORD_FOLDER) as path:
                path.unlink(missing_ok=True)
                path.mkdir()
            _give_to_owner(self._folder, RECORD_FOLDER, stat.S_IFDIR | 0o755)
            hide_records(self._folder)
        with self._folder.locate(fresh := f"{self._name}.new") as path:
            path.unlink(missing_ok=True)
            with path.open("xb") as file:
                _give_to_owner(self._folder, fresh, stat.S_IFREG | 0o600)
                file.write(json.dumps(self.entries).encode())
                file.flush()
                os.fsync(file.fileno())
            path.rename(path.with_suffix(""))


def _give_to_owner(folder: LiveFolder, name: str, mode: int) -> None:
    """Give a path to the volume's owner, whose program may copy its whole folder."""
    top = folder.root.stat()
    with folder.pin(name) as pinned:
        if pinned is not None and stat.S_IFMT(pinned.stat().st_mode) == stat.S_IFMT(mode):
            set_metadata(pinned, Entry(name, mode, top.st_uid, top.st_gid))
