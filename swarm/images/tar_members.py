"""Reads an untrusted tar archive in one pass. The jailed unpacker uses this too."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from typing import IO, cast

from swarm.images.tar_streams import COPY_BYTES


def read_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Yield the members without remembering them, so that their number costs no memory."""
    while (member := tar.next()) is not None:
        tar.members.clear()  # pyright: ignore - tarfile has no public way to forget them
        yield member


def read_content(tar: tarfile.TarFile, member: tarfile.TarInfo) -> Iterator[bytes]:
    """Yield the content of the member that was read last. Raise TarError if it is cut off."""
    # `extractfile` costs more than copying a small file, but only it fills a sparse file's holes.
    file = cast("IO[bytes]", tar.extractfile(member) if member.issparse() else tar.fileobj)
    left = member.size
    while left:
        if not (data := file.read(min(left, COPY_BYTES))):
            raise tarfile.ReadError("unexpected end of data")
        left -= len(data)
        yield data
