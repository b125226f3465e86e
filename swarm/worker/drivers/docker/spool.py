"""Holds an archive on the node until it is complete.

Docker deletes a file when it reads the file's header, so it must never get a part of an archive.
"""

from __future__ import annotations

import tarfile
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO

from swarm.host.uninterrupted import finish_in_thread
from swarm.images.bounded_tar import StrictTarFile
from swarm.images.room import NoRoom, check_room
from swarm.images.tar_members import read_members
from swarm.images.tar_streams import describe_unreadable, is_plain_tar
from swarm.model.calls.rejections import ErrorKind
from swarm.worker.drivers.docker.links import Links
from swarm.worker.runtime.driver import RuntimeRefused

_CHUNK_BYTES = 1 << 20
_TYPES_OF_DOCKER = {*tarfile.SUPPORTED_TYPES} - {tarfile.CONTTYPE, tarfile.GNUTYPE_SPARSE}


def open_spool(folder: Path) -> IO[bytes]:
    """Return a file without a name, which even a crash doesn't leave behind."""
    folder.mkdir(parents=True, exist_ok=True)
    return tempfile.TemporaryFile(dir=folder)


async def fill_spool(
    spool: IO[bytes], folder: Path, archive: AsyncIterator[bytes], links: Links
) -> None:
    """Store an archive, and add its entries to `links`.

    Raise RuntimeRefused if it is cut off, if Docker can't unpack it, or if its files wouldn't fit.
    """
    try:
        async for data in archive:
            await finish_in_thread(_append_chunk, spool, folder, data)
        await finish_in_thread(_check_complete, spool, links)
    except NoRoom as error:
        raise RuntimeRefused(error.strerror or "", kind=ErrorKind.DISK_FULL) from None
    except tarfile.ReadError as error:
        raise RuntimeRefused(f"cannot copy the files: {describe_unreadable(error)}") from None
    except tarfile.TarError as error:
        raise RuntimeRefused(f"cannot copy the files: {error}") from None


def _append_chunk(spool: IO[bytes], folder: Path, data: bytes) -> None:
    check_room(folder, spool.tell() + 2 * len(data), "the copy")
    spool.write(data)


def _check_complete(spool: IO[bytes], links: Links) -> None:
    spool.seek(0)
    # With this mode, tarfile skips the files' contents, and reads only their last bytes.
    mode = "r:" if is_plain_tar(spool.read(tarfile.BLOCKSIZE)) else "r|*"
    spool.seek(0)
    with StrictTarFile.open(fileobj=spool, mode=mode) as archive:
        for member in read_members(archive):
            _check_member(member)
            links.add_member(member)


def _check_member(member: tarfile.TarInfo) -> None:
    """Refuse an entry at which Docker would fail after it has deleted the old file."""
    if member.type == tarfile.GNUTYPE_SPARSE:
        raise tarfile.TarError(
            f'Docker can\'t unpack the sparse file "{member.name}". Run tar with --format=pax.'
        )
    if member.type not in _TYPES_OF_DOCKER:
        raise tarfile.TarError(f'Docker can\'t unpack "{member.name}", whose type is unknown.')


async def read_spool(spool: IO[bytes]) -> AsyncIterator[bytes]:
    spool.seek(0)
    while data := await finish_in_thread(spool.read, _CHUNK_BYTES):
        yield data
