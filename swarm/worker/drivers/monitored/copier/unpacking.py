"""The copier's action "write"."""

from __future__ import annotations

import importlib
import io
import json
import os
import signal
import stat
import sys
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from swarm.host.whole_files import Jail, link_atomic
from swarm.images.bounded_tar import StrictTarFile
from swarm.images.tar_streams import describe_unreadable, read_tar
from swarm.images.whole_tar import WholeFilesTar
from swarm.worker.drivers.monitored.copier.file_system import enter_files, open_own_descriptors
from swarm.worker.runtime import jail

# One system call reads many small files. Larger reads bypass the buffer.
_BUFFER_BYTES = 64 << 10


# tarfile imports these when it meets a compressed archive, which is too late.
for _decompressor in ("zlib", "bz2", "lzma"):
    with suppress(ImportError):
        importlib.import_module(_decompressor)


class _Archive(StrictTarFile, WholeFilesTar):
    pass


def main() -> None:
    job: dict[str, Any] = json.loads(sys.argv[1])
    # Only the end of stdin stops the copier, so that it leaves no part of a file.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    opened = _prepare_jail() if job.get("root") or job.get("volume") else None
    enter_files(job, jail.WRITE_FILES)
    try:
        _unpack(job, opened)
    except tarfile.ReadError as error:
        raise ValueError(describe_unreadable(error)) from None


def _prepare_jail() -> Jail:
    """Open what `open_atomic` needs in the chroot."""
    spare = None
    with suppress(OSError):
        spare = os.fdopen(os.open("/var/tmp", os.O_TMPFILE | os.O_RDWR, 0o600), "w+b")  # noqa: S108
    return Jail(open_own_descriptors(), spare)


def _unpack(job: Mapping[str, Any], opened: Jail | None) -> None:
    keep_owner, mounted_names = job.get("keep_owner", False), job.get("mounted_names", ())
    prepare = partial(_fit_into_volume, keep_owner=keep_owner) if job.get("volume") else _make_way

    def is_mounted(path: str) -> bool:
        # A name with a placeholder may stand for any file.
        return any(name == os.path.basename(path) or "{{" in name for name in mounted_names)

    os.chdir(job["path"])
    source = io.BufferedReader(io.FileIO(sys.stdin.fileno(), closefd=False), _BUFFER_BYTES)
    with read_tar(_Archive, source) as archive:
        archive.jail, archive.is_mounted = opened, is_mounted
        archive.keeps_attributes = bool(job.get("volume"))
        archive.extraction_filter = lambda member, _: member  # The chroot confines all paths.
        members = _make_hard_links(map(prepare, map(_normalize_names, archive)))
        archive.extractall(members=members, numeric_owner=True)  # noqa: S202


def _normalize_names(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.name = _normalize_path(member.name)
    if member.islnk():
        member.linkname = _normalize_path(member.linkname)
    return member


def _normalize_path(name: str) -> str:
    return os.path.normpath(f"/{name}").lstrip("/") or "."


def _make_hard_links(members: Iterable[tarfile.TarInfo]) -> Iterator[tarfile.TarInfo]:
    """Create the hard links, and yield all other entries. tarfile would lose an old file."""
    for member in members:
        if not member.islnk():
            yield member
            continue
        if not os.path.lexists(member.linkname):
            raise ValueError(f'cannot link "{member.name}" to the missing file "{member.linkname}"')
        try:
            Path(member.name).parent.mkdir(parents=True, exist_ok=True)
            link_atomic(member.linkname, member.name)
        except OSError as error:
            why = f'cannot link "{member.name}" to "{member.linkname}": {error.strerror}'
            raise OSError(error.errno, why) from None


def _make_way(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Unlink any existing file at a tar entry's path, unless the entry replaces it in one step.

    Raise ValueError if the entry would replace a directory with a file.
    """
    if not os.path.lexists(member.name):
        return member
    path = Path(member.name)
    if path.is_dir() and not path.is_symlink() and not member.isdir():
        raise ValueError(f'cannot overwrite directory "{member.name}" with a file')
    if member.issym() and not member.linkname:
        raise ValueError(f'the link "{member.name}" has no target')
    is_replaced = member.islnk() or (member.isreg() and path.is_file())
    if not (is_replaced or (member.isdir() and path.is_dir())):
        with suppress(OSError):
            path.unlink()
    return member


def _fit_into_volume(member: tarfile.TarInfo, *, keep_owner: bool) -> tarfile.TarInfo:
    """Give an entry the owner and mode of the file that it replaces, or else its folder's owner."""
    path = Path(member.name)
    if not keep_owner:
        if path.is_dir() if member.isdir() else member.isreg() and path.is_file():
            member.mode = stat.S_IMODE(path.stat().st_mode)
        owner = path.stat() if path.exists() else _make_folder(path.parent)
        member.uid, member.gid = owner.st_uid, owner.st_gid
    _make_way(member)
    if member.isdir() and not keep_owner:
        _make_folder(path)  # tarfile would set its owner only after its files are written.
    return member


def _make_folder(path: Path) -> os.stat_result:
    """Create a missing folder and its parents, with the owner of the folder above."""
    if not path.is_dir():
        above = _make_folder(path.parent)
        path.mkdir(0o755)
        os.chown(path, above.st_uid, above.st_gid)
    return path.stat()
