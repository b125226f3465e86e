"""Safely extracts and reads untrusted tar archives."""

from __future__ import annotations

import lzma
import posixpath
import tarfile
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Literal

from swarm.images.bounded_tar import BoundedTarFile

_DAMAGED = (
    tarfile.TarError,
    zlib.error,
    lzma.LZMAError,
    EOFError,
    ValueError,
    OverflowError,
    RecursionError,
)
_PADDING_BYTES_MAX = 1 << 20  # tar pads to 10 KiB by default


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
    with open_archive(archive) as tar:
        tar.extractall(folder, members=checked_members(tar), **trusting)  # noqa: S202 - members are checked
        # gzip compares its checksum only at the end of the stream, which follows tar's padding.
        tar.fileobj.read(_PADDING_BYTES_MAX)


@contextmanager
def open_archive(archive: IO[bytes], mode: Literal["r", "r|*"] = "r") -> Generator[tarfile.TarFile]:
    """Open a tar archive, which may be compressed. Raise UnusableArchive if it is corrupt."""
    try:
        with BoundedTarFile.open(fileobj=archive, mode=mode) as tar:
            yield tar
    except _DAMAGED as error:
        raise UnusableArchive(str(error)) from None


def copy_as_root(source: IO[bytes], target: IO[bytes], bytes_max: int) -> None:
    """Stream a tar archive to `target`, decompressing it and making root own every file.

    Raise UnusableArchive if the archive is corrupt or the copy would exceed `bytes_max`.
    """
    with open_archive(source, "r|*") as tar, tarfile.open(fileobj=target, mode="w") as copy:
        for member in tar:
            if target.tell() + member.size > bytes_max:
                raise UnusableArchive(f"it is larger than {bytes_max} bytes")
            member.uid = member.gid = 0
            member.uname = member.gname = ""
            # Drop all PAX headers except extended attributes, as they could override the owner.
            headers = member.pax_headers.items()
            member.pax_headers = {k: v for k, v in headers if k.startswith("SCHILY.xattr.")}
            content = tar.extractfile(member) if member.isreg() else None
            member.type = tarfile.REGTYPE if content else member.type
            copy.addfile(member, content)


def read_file(tar: tarfile.TarFile, name: str, bytes_max: int) -> bytes | None:
    """Return the content of a file in the archive, or None if there is no such file.

    Raise UnusableArchive if it is larger than `bytes_max`.
    """
    member_by_name = {posixpath.normpath(member.name): member for member in tar}
    try:
        file = tar.extractfile(member_by_name[posixpath.normpath(name)])
    except KeyError:
        return None
    content = file.read(bytes_max + 1) if file is not None else None
    if content is not None and len(content) > bytes_max:
        raise UnusableArchive(f"{name} is larger than {bytes_max} bytes")
    return content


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
