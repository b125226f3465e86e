"""Unpacks and writes tar archives that can't be trusted. This module runs in the sandbox.

    unpack                            unpack stdin into TARGET
    restore ID PATH RESTIC...         unpack a path of a backup to the same path below TARGET
    dump ID PATH RESTIC...            write a path of a backup to stdout

Runs of zeros become holes, which restic 0.14 can't make. The sandbox lets this program write only
to TARGET, so a link in an archive leads nowhere else.
"""

# ruff: noqa: PTH101, PTH103, PTH108, PTH119, PTH120, PTH123, PTH211 - pathlib is slow to import

from __future__ import annotations

import json
import os
import resource
import stat
import subprocess
import sys
import tarfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from typing import IO, Any, Self, cast

TARGET = "/.swarm/target"
NO_SUCH_PATH = "no such path in the backup"

# A header can claim any size, and the attributes of all folders are kept until the end.
_MEMORY_BYTES_MAX = 2 << 30
_BLOCK_BYTES = 64 << 10
_ATTRIBUTE = "SCHILY.xattr."
_KIND_BY_TYPE = {
    tarfile.FIFOTYPE: stat.S_IFIFO,
    tarfile.CHRTYPE: stat.S_IFCHR,
    tarfile.BLKTYPE: stat.S_IFBLK,
}
# restic shows modes as Go does, which has its own bits for these three.
_BIT_BY_GO_BIT = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}

# Each name is relative to the archive's top, which is ".". Only regular files have contents.
_Entry = tuple[tarfile.TarInfo, IO[bytes] | None]


def main() -> None:
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES_MAX, resource.RLIM_INFINITY))
    try:
        if sys.argv[1] == "unpack":
            _unpack(_read_archive(sys.stdin.buffer, "."))
            return
        command, backup_id, path, *restic = sys.argv[1:]
        entries = _read_backup(restic, backup_id, path)
        if command == "dump":
            _pack(entries, os.path.basename(path))
        else:
            _unpack(_move_entries(entries, path.lstrip("/")))
    except (OSError, ValueError, OverflowError, EOFError, tarfile.TarError) as error:
        sys.exit(str(error))
    except (MemoryError, RecursionError):
        sys.exit("the archive's headers are too large")


class _StrictHeader(tarfile.TarInfo):
    @classmethod
    def fromtarfile(cls, tarfile: tarfile.TarFile) -> Self:
        """Refuse an archive without an end marker. Python would take a part for the whole."""
        try:
            return super().fromtarfile(tarfile)
        except Exception as error:
            if type(error).__name__ in ("EOFHeaderError", "MemoryError", "RecursionError"):
                raise
            raise ValueError(f"it is cut off, or is no tar archive ({error})") from None


def _read_archive(stream: IO[bytes], top: str) -> Iterator[_Entry]:
    def make_relative(name: str) -> str:
        if ".." in name.split("/"):
            raise ValueError(f"the name {name[:100]} leads out of the volume")
        return os.path.relpath(f"/{name}", f"/{top}")

    with tarfile.open(fileobj=stream, mode="r|*", tarinfo=_StrictHeader) as archive:
        while member := archive.next():
            cast("Any", archive).members.clear()  # Python would remember every header.
            contents = archive.extractfile(member) if member.isreg() else None
            member.name = make_relative(member.name)
            if member.name.partition("/")[0] == "..":
                raise ValueError(f"the archive has files outside {top}")
            if member.islnk():
                member.linkname = make_relative(member.linkname)
            yield member, contents


def _read_backup(restic: list[str], backup_id: str, path: str) -> Iterator[_Entry]:
    """Yield a file or folder of a backup. restic's own archive lacks the entry for the top."""
    top = None
    # Both commands need half a second to open the repository, so they start together.
    with _start(*restic, "dump", backup_id, path) as dumping:
        with _start(*restic, "ls", "--json", backup_id, path) as listing:
            for node in map(json.loads, listing.stdout or ()):
                if node.get("path") == path and node.get("type") in ("dir", "file"):
                    top = _describe_node(node)
        _check_exit(listing)
        if top is None:
            raise ValueError(NO_SUCH_PATH)
        assert dumping.stdout
        yield top, None if top.isdir() else dumping.stdout
        if top.isdir():
            yield from _read_archive(dumping.stdout, path.lstrip("/"))
            # restic would die of SIGPIPE if it couldn't write the rest of its end marker.
            dumping.stdout.read(_BLOCK_BYTES)
    _check_exit(dumping)


def _start(*argv: str) -> subprocess.Popen[bytes]:
    def lift_limit() -> None:
        resource.setrlimit(resource.RLIMIT_DATA, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))

    return subprocess.Popen(argv, stdout=subprocess.PIPE, preexec_fn=lift_limit)


def _check_exit(process: subprocess.Popen[bytes]) -> None:
    if process.returncode:
        sys.exit(1)  # restic has written its own error.


def _describe_node(node: dict[str, Any]) -> tarfile.TarInfo:
    member, mode = tarfile.TarInfo("."), node.get("mode", 0)
    member.type = tarfile.DIRTYPE if node["type"] == "dir" else tarfile.REGTYPE
    member.mode = mode & 0o777 | sum(bit for go, bit in _BIT_BY_GO_BIT.items() if mode & go)
    member.uid, member.gid, member.size = (node.get(key, 0) for key in ("uid", "gid", "size"))
    member.mtime = datetime.fromisoformat(node["mtime"]).timestamp()
    return member


def _pack(entries: Iterable[_Entry], top: str) -> None:
    # After an error, the archive gets no end marker.
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
        for member, contents in _move_entries(entries, top):
            member.pax_headers = {k: v for k, v in member.pax_headers.items() if k != "path"}
            archive.addfile(member, contents)
            cast("Any", archive).members.clear()


def _move_entries(entries: Iterable[_Entry], top: str) -> Iterator[_Entry]:
    for member, contents in entries:
        member.name = os.path.normpath(f"{top}/{member.name}")
        if member.islnk():
            member.linkname = os.path.normpath(f"{top}/{member.linkname}")
        yield member, contents


def _unpack(entries: Iterable[_Entry]) -> None:
    os.chdir(TARGET)
    folders: list[tarfile.TarInfo] = []
    for member, contents in entries:
        os.makedirs(os.path.dirname(member.name) or ".", 0o755, exist_ok=True)
        if member.isdir():
            os.makedirs(member.name, exist_ok=True)
            folders.append(member)
            continue
        with suppress(FileNotFoundError):
            os.unlink(member.name)  # As in tar, a later entry replaces an earlier one.
        if contents is not None:
            _write_file(member, contents)
        elif member.issym():
            os.symlink(member.linkname, member.name)
        elif member.islnk():
            os.link(member.linkname, member.name, follow_symlinks=False)
        elif kind := _KIND_BY_TYPE.get(member.type):
            os.mknod(member.name, kind, os.makedev(member.devmajor, member.devminor))
        else:
            raise ValueError(f"{member.name[:100]} has an unknown type")
        if not member.islnk():
            _set_attributes(member)
    for member in reversed(folders):
        _set_attributes(member)


def _write_file(member: tarfile.TarInfo, contents: IO[bytes]) -> None:
    # The holes that an archive lists aren't read, because they may have terabytes.
    parts = cast("list[tuple[int, int]] | None", member.sparse)
    if parts is not None:
        contents = cast("Any", contents).raw  # Its buffer can't seek in a stream.
    with open(member.name, "xb") as file:
        for start, size in [(0, member.size)] if parts is None else parts:
            if parts is not None and size:
                contents.seek(start)
            for offset in range(start, start + size, _BLOCK_BYTES):
                block = contents.read(min(_BLOCK_BYTES, start + size - offset))
                if block != bytes(len(block)):
                    file.seek(offset)
                    file.write(block)
        file.truncate(member.size)


def _set_attributes(member: tarfile.TarInfo) -> None:
    os.chown(member.name, member.uid, member.gid, follow_symlinks=False)
    if not member.issym():
        os.chmod(member.name, member.mode & 0o7777)
    for key, value in member.pax_headers.items():
        if key.startswith(_ATTRIBUTE):
            with suppress(OSError):  # As in tar, an attribute that the disk refuses is skipped.
                name = key.removeprefix(_ATTRIBUTE)
                os.setxattr(member.name, name, os.fsencode(value), follow_symlinks=False)
    os.utime(member.name, (member.mtime, member.mtime), follow_symlinks=False)
