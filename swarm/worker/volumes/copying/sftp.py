"""Runs beside sftp-server, and protects a repository from power failures and a full disk.

The packets are described in draft-ietf-secsh-filexfer-02, section 3.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

from swarm.images.room import is_disk_full, room_bytes
from swarm.model.limits import FULL_TARGET_BYTES_MAX
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes.sandbox import disk_full

# restic needs no links, and plain restic would follow them on this machine.
SFTP_SERVER = ("sftp-server", "-e", "-u", "077", "-P", "symlink,hardlink")

# The length counts the packet's type and its data.
_HEADER = struct.Struct(">IB")
_WRITE, _REMOVE, _MKDIR = 6, 13, 14
_BLOCK_BYTES = 4096
# restic can't delete anything without writing a lock and an index. A file of this size keeps the
# room for them, in case another program fills the disk to its last byte.
_SPARE_BYTES = 16 << 20
_UNFINISHED_MARK = "-restic-temp-"


def find_allowance(backups: Path, *, frees_space: bool) -> int | None:
    """Return how much a client may write, or None for all but the reserve. This call blocks."""
    spare, room = backups / ".spare", room_bytes(backups)
    free_bytes = shutil.disk_usage(backups).free
    if frees_space:
        if free_bytes < _SPARE_BYTES and spare.exists():
            os.truncate(spare, 0)
        return max(FULL_TARGET_BYTES_MAX, (room + shutil.disk_usage(backups).free) // 2)
    # An emptied file takes its room back before an upload can.
    may_refill = spare.exists() and free_bytes > _SPARE_BYTES + FULL_TARGET_BYTES_MAX
    if may_refill or room > 2 * _SPARE_BYTES:
        with suppress(OSError), spare.open("ab") as file:
            os.posix_fallocate(file.fileno(), 0, _SPARE_BYTES)
    # A restore must work from a full disk, although restic writes a lock file.
    return FULL_TARGET_BYTES_MAX if is_disk_full(backups) else None


def delete_unfinished(repository: Path) -> None:
    """Delete the files of interrupted uploads, which restic never prunes. This call blocks."""
    for folder, _, names in os.walk(repository):
        for name in (name for name in names if _UNFINISHED_MARK in name):
            Path(folder, name).unlink(missing_ok=True)


def delete_empty_folders(repository: Path) -> None:
    """Delete the empty ones of the 256 folders for data. This call blocks.

    Each folder costs a check or a prune four round trips. restic creates one when it needs it.
    """
    for folder in repository.glob("data/??"):
        with suppress(OSError):
            folder.rmdir()


class SftpWatcher:
    """Watches the packets of one client."""

    def __init__(self, folder: Path, allowed_bytes: int | None) -> None:
        self._folder = folder
        self._allowed_bytes = allowed_bytes
        self.written_bytes = 0
        self._header = b""
        self._skipped_bytes = 0

    async def watch(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Pass the client's bytes on. Raise StepFailed if it writes more than is allowed."""
        is_synced = True
        async for data in chunks:
            for length, kind in self._parse_headers(data):
                if kind in (_WRITE, _MKDIR):
                    self.written_bytes += max(length, _BLOCK_BYTES)
                    is_synced = False
                elif kind == _REMOVE and not is_synced:
                    # restic never syncs, and deletes old files once it has copied their data.
                    await asyncio.to_thread(sync_file_system, self._folder)
                    is_synced = True
            if self._allowed_bytes is not None and self.written_bytes > self._allowed_bytes:
                raise disk_full(self._folder)
            yield data

    def _parse_headers(self, data: bytes) -> Iterator[tuple[int, int]]:
        """Yield the length and the type of each packet whose header ends in this chunk."""
        data, offset = self._header + data, self._skipped_bytes
        while offset + _HEADER.size <= len(data):
            length, kind = _HEADER.unpack_from(data, offset)
            yield length, kind
            offset += _HEADER.size + max(0, length - 1)
        self._header, self._skipped_bytes = data[offset:], max(0, offset - len(data))
