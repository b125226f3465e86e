"""Safely extracts untrusted tar archives."""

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


class UnusableArchive(Exception):  # noqa: N818
    """An archive is corrupt or would write outside of its target folder."""


def unpack(archive: IO[bytes], folder: Path) -> None:
    """Extract an archive into `folder`, preserving file modes.

    Raise UnusableArchive or OSError on failure.
    """

    def checked_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
        # Check each path right before extraction, since earlier members may have added symlinks.
        for member in tar:
            _check_member(member, folder)
            yield member

    # Debian 12 ships Python 3.11.2, whose tarfile module has no `filter` argument.
    trusting: dict[str, Any] = {"filter": "fully_trusted"}
    if not hasattr(tarfile, "fully_trusted_filter"):
        trusting = {}
    try:
        with tarfile.open(fileobj=archive) as tar:
            tar.extractall(folder, members=checked_members(tar), **trusting)  # noqa: S202 - members are checked
    except _DAMAGED as error:
        raise UnusableArchive(str(error)) from None


def _check_member(member: tarfile.TarInfo, folder: Path) -> None:
    names = [member.name, *([member.linkname] if member.islnk() else [])]
    if any(_escapes_folder(folder, name) for name in names):
        raise UnusableArchive(f"{member.name} points outside the archive")
    if member.ischr() or member.isblk():
        raise UnusableArchive(f"{member.name} is a device")
    # Never write or chmod through a symlink that was extracted earlier from the archive.
    if not member.issym() and any((folder / name).is_symlink() for name in names):
        raise UnusableArchive(f"{member.name} appears twice")


def _escapes_folder(folder: Path, name: str) -> bool:
    """Return True if the path could leave `folder`, directly or through a symlink.

    The tarfile module's own check can be bypassed with very long names.
    """
    parts = name.split("/")
    above = ("/".join(parts[:count]) for count in range(1, len(parts)))
    return (
        name.startswith("/") or ".." in parts or any((folder / part).is_symlink() for part in above)
    )
