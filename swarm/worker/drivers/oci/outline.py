"""A helper that rebuilds a layer's tar archive from its unpacked files, in a jail (see jail.py).

A layer's outline is its archive without the contents that the unpacked folder has. Docker keeps its
layers in the same way, with tar-split. The outline is a series of records, compressed with gzip.
A record has a size and a path. If the path is empty, the archive's own bytes follow.

The arguments are a folder and an action. "split" turns the uncompressed archive on stdin into an
outline on stdout, and "join" does the reverse.
"""

from __future__ import annotations

import gzip
import os
import stat
import struct
import sys
from collections.abc import Iterator
from typing import BinaryIO, cast

from swarm.images.bounded_tar import LayerTarFile
from swarm.worker.runtime import jail

_RECORD = struct.Struct(">QI")
_COPY_BYTES = 1024 * 1024


def split_archive(archive: BinaryIO, outline: BinaryIO) -> None:
    """Write the outline of an archive that is unpacked in the current folder."""
    done = 0

    def copy_until(end: int) -> None:
        outline.write(_RECORD.pack(end - done, 0))
        outline.writelines(_read_range(archive, done, end - done))

    with LayerTarFile.open(fileobj=archive, mode="r:") as tar:
        while (member := tar.next()) is not None:
            tar.members.clear()  # pyright: ignore - tarfile would remember every member
            path, start, size = os.fsencode(member.name), member.offset_data, member.size
            if member.isreg() and size and _has_content(path, size, archive, start):
                copy_until(start)
                outline.write(_RECORD.pack(size, len(path)) + path)
                done = start + size
    copy_until(os.fstat(archive.fileno()).st_size)


def _has_content(path: bytes, size: int, archive: BinaryIO, start: int) -> bool:
    """Compare a file with the archive, in which a later member may have replaced it."""
    try:
        found = os.lstat(path)
    except OSError:
        return False
    if not stat.S_ISREG(found.st_mode) or found.st_size != size:
        return False
    with open(path, "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        same = sum(len(d) for d in _read_range(archive, start, size) if d == file.read(len(d)))
    return same == size


def _read_range(file: BinaryIO, start: int, size: int) -> Iterator[bytes]:
    for done in range(0, size, _COPY_BYTES):
        yield os.pread(file.fileno(), min(_COPY_BYTES, size - done), start + done)


def join_archive(outline: BinaryIO, archive: BinaryIO) -> None:
    """Write the archive of an outline. The caller must check its digest."""
    while record := outline.read(_RECORD.size):
        size, path_bytes = _RECORD.unpack(record)
        if path_bytes:
            with open(outline.read(path_bytes), "rb") as file:  # noqa: PTH123
                archive.writelines(_read_range(file, 0, size))
        else:
            sizes = (min(_COPY_BYTES, size - done) for done in range(0, size, _COPY_BYTES))
            archive.writelines(map(outline.read, sizes))


def main() -> None:
    folder, action = sys.argv[1:]
    jail.enter(folder, jail.READ_FILES)
    if action == "split":
        with gzip.GzipFile(fileobj=sys.stdout.buffer, mode="wb", compresslevel=1) as outline:
            split_archive(sys.stdin.buffer, cast("BinaryIO", outline))
    else:
        join_archive(cast("BinaryIO", gzip.GzipFile(fileobj=sys.stdin.buffer)), sys.stdout.buffer)
