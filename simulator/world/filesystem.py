"""An in-memory file system that simulates power cuts.

Synced data always survives. A power cut keeps a random subset of the unsynced sectors and a random
prefix of the unsynced directory changes. The real log and snapshot code uses this file system
through `swarm.host.disk.Disk`.
"""

from __future__ import annotations

import errno
import io
import os
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO

from swarm.host.disk import Disk

SECTOR = 512


class PowerCut(BaseException):
    """Aborts a disk operation when the power fails.

    It derives from BaseException so that the code under test doesn't catch it.
    """


@dataclass(slots=True)
class _File:
    cached: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    # The (start, end) byte ranges that have been written but not synced.
    dirty: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])

    def sync(self) -> None:
        for start, end in self.dirty:
            self._persist_range(start, end)
        self.dirty.clear()

    def lose_unsynced(self, rng: random.Random, kept: float) -> None:
        """Simulate a power cut in which each unsynced sector survives with probability `kept`."""
        for start, end in self.dirty:
            while start < end:
                stop = min(end, (start // SECTOR + 1) * SECTOR)
                if rng.random() < kept:
                    self._persist_range(start, stop)
                start = stop
        self.dirty.clear()
        self.cached = bytearray(self.durable)

    def _persist_range(self, start: int, end: int) -> None:
        missing = end - len(self.durable)
        if missing > 0:
            self.durable += bytes(missing)
        self.durable[start:end] = self.cached[start:end]


# A directory change as (removed name, added name, file). Either name may be empty.
_Naming = tuple[str, str, _File]


@dataclass(slots=True)
class _Folder:
    names: dict[str, _File] = field(default_factory=dict[str, _File])
    durable: dict[str, _File] = field(default_factory=dict[str, _File])
    pending: list[_Naming] = field(default_factory=list[_Naming])

    def change_entry(self, gone: str, come: str, file: _File) -> None:
        naming = (gone, come, file)
        _rename(self.names, naming)
        self.pending.append(naming)

    def sync(self) -> None:
        for naming in self.pending:
            _rename(self.durable, naming)
        self.pending.clear()

    def lose_unsynced(self, rng: random.Random) -> None:
        """Simulate a power cut that loses the unsynced directory changes after a random point."""
        del self.pending[rng.randint(0, len(self.pending)) :]
        self.sync()
        self.names = dict(self.durable)


def _rename(names: dict[str, _File], naming: _Naming) -> None:
    gone, come, file = naming
    names.pop(gone, None)
    if come:
        names[come] = file


class FileSystem:
    """A file system with flags for injecting faults.

    - `full`: files can't grow until the flag is cleared.
    - `sync_fails`: the next sync fails with EIO and drops the unsynced data, as on Linux.
    - `write_fails`: the next write stops halfway with ENOSPC.
    """

    def __init__(self, rng: random.Random) -> None:
        self.full = False
        self.sync_fails = False
        self.write_fails = False
        self._rng = rng
        self._folders: dict[str, _Folder] = {}
        self._open: dict[int, _File | _Folder] = {}
        self._next_fd = 3
        # The number of system calls left before the power is cut, or None if no cut is planned.
        self._calls_left: int | None = None

    def as_disk(self) -> Disk:
        return Disk(
            fdatasync=self._fsync,
            fsync=self._fsync,
            allocate=self._allocate,
            pwrite=self._pwrite,
            cut=self._truncate_file,
            open=self._open_file,
            close=self._close,
            size=lambda fd: len(self._get_file(fd).cached),
            reader=self._open_reader,
            names=lambda folder: sorted(self._folders[str(folder)].names),
            rename=self._rename,
            unlink=self._unlink,
            is_folder=lambda folder: str(folder) in self._folders or folder == folder.parent,
            make_folder=lambda folder, _: self._make_folder(folder),
        )

    def cut_power_after(self, calls: int) -> None:
        """Schedule a power cut after `calls` more system calls that modify the file system."""
        self._calls_left = calls

    def power_is_back(self) -> None:
        """Simulate a reboot by closing all files and losing some of the unsynced data."""
        self._calls_left = None
        self._open.clear()
        kept = self._rng.choice((0.0, 0.5, 0.9, 1.0))
        for folder in self._folders.values():
            for file in {id(f): f for f in folder.names.values()}.values():
                file.lose_unsynced(self._rng, kept)
            folder.lose_unsynced(self._rng)

    def process_ended(self) -> None:
        """Close all files but keep unsynced data, which stays in the kernel's page cache."""
        self._calls_left = None
        self._open.clear()

    def erase(self) -> None:
        self.process_ended()
        self._folders.clear()

    def durable_files(self, folder: Path) -> dict[str, bytearray]:
        """Return the synced content of each file in `folder`, by file name."""
        found = self._folders.get(str(folder))
        if found is None:
            return {}
        return {name: file.durable for name, file in sorted(found.names.items())}

    def flip_bit(self, path: Path, offset: int) -> None:
        file = self._folders[str(path.parent)].names[path.name]
        for content in (file.cached, file.durable):
            content[offset] ^= 1 << self._rng.randrange(8)

    def _fsync(self, fd: int) -> None:
        self._count_call()
        opened = self._open[fd]
        if self.sync_fails:
            self.sync_fails = False
            if isinstance(opened, _File):
                opened.dirty.clear()
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        opened.sync()

    def _allocate(self, fd: int, offset: int, size: int) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._count_call()
        file = self._get_file(fd)
        for content in (file.cached, file.durable):
            content += bytes(max(0, offset + size - len(content)))

    def _pwrite(self, fd: int, data: bytes, offset: int) -> int:
        self._count_call()
        file = self._get_file(fd)
        grows = offset + len(data) > len(file.cached)
        if (self.full and grows) or self.write_fails:
            self.write_fails = False
            self._write_cached(file, data[: len(data) // 2], offset)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._write_cached(file, data, offset)
        return len(data)

    def _write_cached(self, file: _File, data: bytes, offset: int) -> None:
        end = offset + len(data)
        if end > len(file.cached):
            file.cached += bytes(end - len(file.cached))
        file.cached[offset:end] = data
        file.dirty.append((offset, end))

    def _truncate_file(self, fd: int, size: int) -> None:
        """Truncate a file in the page cache only, so that a power cut can undo the truncation."""
        self._count_call()
        file = self._get_file(fd)
        del file.cached[size:]
        file.dirty = [(start, min(end, size)) for start, end in file.dirty if start < size]

    def _open_file(self, path: Path, flags: int, mode: int) -> int:
        del mode
        fd, self._next_fd = self._next_fd, self._next_fd + 1
        if flags & os.O_DIRECTORY:
            self._open[fd] = self._get_folder(path)
            return fd
        folder = self._get_folder(path.parent)
        file = folder.names.get(path.name)
        if file is not None and flags & os.O_EXCL:
            raise FileExistsError(errno.EEXIST, "it exists", str(path))
        if file is None:
            if not flags & os.O_CREAT:
                raise FileNotFoundError(errno.ENOENT, "it does not exist", str(path))
            file = _File()
            folder.change_entry("", path.name, file)
        elif flags & os.O_TRUNC:
            file.cached.clear()
            file.durable.clear()
            file.dirty.clear()
        self._open[fd] = file
        return fd

    def _close(self, fd: int) -> None:
        del self._open[fd]

    def _open_reader(self, path: Path) -> BinaryIO:
        file = self._get_folder(path.parent).names.get(path.name)
        if file is None:
            raise FileNotFoundError(errno.ENOENT, "it does not exist", str(path))
        return io.BytesIO(file.cached)

    def _rename(self, path: Path, target: Path) -> None:
        self._count_call()
        folder = self._get_folder(path.parent)
        folder.change_entry(path.name, target.name, folder.names[path.name])

    def _unlink(self, path: Path) -> None:
        self._count_call()
        folder = self._get_folder(path.parent)
        file = folder.names.get(path.name)
        if file is None:
            raise FileNotFoundError(errno.ENOENT, "it does not exist", str(path))
        folder.change_entry(path.name, "", file)

    def _make_folder(self, path: Path) -> None:
        self._folders[str(path)] = _Folder()

    def _get_folder(self, path: Path) -> _Folder:
        """Return the directory at `path`, creating it if it doesn't exist."""
        return self._folders.setdefault(str(path), _Folder())

    def _get_file(self, fd: int) -> _File:
        opened = self._open[fd]
        assert isinstance(opened, _File), "a folder is not written to"
        return opened

    def _count_call(self) -> None:
        if self._calls_left is None:
            return
        if self._calls_left <= 0:
            raise PowerCut
        self._calls_left -= 1
