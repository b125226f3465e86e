"""Tar archives from elsewhere, unpacked into a folder that nothing of them leaves."""

from __future__ import annotations

import lzma
import tarfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

_DAMAGED = (
    tarfile.TarError,
    zlib.error,
    lzma.LZMAError,
    EOFError,
    ValueError,
    OverflowError,
    RecursionError,
)


class UnusableArchive(Exception):  # noqa: N818 - a verdict on what was sent
    """It is damaged, or would write elsewhere."""


def unpack(archive: IO[bytes], folder: Path) -> None:
    """Files as they are in it. Raises UnusableArchive, or OSError."""

    def checked_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
        # Each one just before it is written: an earlier one may be a link.
        for member in tar:
            _check_member(member, folder)
            yield member

    # Debian 12 has Python 3.11.2, where nothing is filtered and there is no word for it.
    trusting: dict[str, Any] = {"filter": "fully_trusted"}
    if not hasattr(tarfile, "fully_trusted_filter"):
        trusting = {}
    try:
        with tarfile.open(fileobj=archive) as tar:
            tar.extractall(folder, members=checked_members(tar), **trusting)  # noqa: S202 - looked at
    except _DAMAGED as error:
        raise UnusableArchive(str(error)) from None


def _check_member(member: tarfile.TarInfo, folder: Path) -> None:
    names = [member.name, *([member.linkname] if member.islnk() else [])]
    if any(_escapes_folder(folder, name) for name in names):
        raise UnusableArchive(f"{member.name} points outside the archive")
    if member.ischr() or member.isblk():
        raise UnusableArchive(f"{member.name} is a device")
    # What is written to, or has its mode set, is never what an earlier link points to.
    if not member.issym() and any((folder / name).is_symlink() for name in names):
        raise UnusableArchive(f"{member.name} appears twice")


def _escapes_folder(folder: Path, name: str) -> bool:
    """Also by way of a link: `tarfile`'s own look at it gives up on names that are long enough."""
    parts = name.split("/")
    above = ("/".join(parts[:count]) for count in range(1, len(parts)))
    return (
        name.startswith("/") or ".." in parts or any((folder / part).is_symlink() for part in above)
    )
