"""Files that a careless copy gets wrong, and an exact description of a folder."""

from __future__ import annotations

import hashlib
import mmap
import os
import random
import stat
import struct
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

MIB = 1 << 20
# This is CAP_NET_RAW, permitted and effective, in the format of capabilities(7).
_CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)


@contextmanager
def odd_files(volume: Path) -> Generator[Callable[[], None]]:
    """Fill a volume, and yield a function that changes it in ways that are easy to miss."""
    randbytes = random.Random(1).randbytes
    size_by_kind = {"small": 100, "large": 2 * MIB}
    for kind, size in size_by_kind.items():
        for name in ("mtime", "link", "shrinks", "to-link", "deleted", "left/file", "right/file"):
            path = volume / kind / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(randbytes(size))
            os.utime(path, ns=(0, 10**18))
        os.link(volume / kind / "link", volume / kind / "other-name")
    (volume / os.fsdecode(b"not utf-8 \xff\n")).write_text("odd")
    (volume / "etc").symlink_to("/etc")
    os.mkfifo(volume / "fifo")
    os.mknod(volume / "device", stat.S_IFCHR | 0o600, os.makedev(1, 5))
    with (volume / "sparse").open("wb") as sparse:
        sparse.seek(20 * MIB)
        sparse.write(b"end")
    (program := volume / "program").write_bytes(randbytes(2 * MIB))
    os.chown(program, 1234, 5678)
    program.chmod(0o4750)
    os.setxattr(program, "security.capability", _CAPABILITY)
    os.setxattr(program, "user.note", b"\0\xff")
    os.chown(volume, 999, 998)
    volume.chmod(0o2750)
    (volume / "mapped").write_bytes(randbytes(2 * MIB))

    def change() -> None:
        mapped[:5] = b"later"
        os.setxattr(program, "user.note", b"new")
        for kind, size in size_by_kind.items():
            folder = volume / kind
            with (folder / "mtime").open("r+b") as file:
                file.write(b"new")
            (folder / "other-name").unlink()
            (folder / "other-name").write_bytes(randbytes(size))
            for name in ("mtime", "other-name"):
                os.utime(folder / name, ns=(0, 10**18))
            os.truncate(folder / "shrinks", size // 2 + 1)
            (folder / "deleted").unlink()
            (folder / "to-link").unlink()
            (folder / "to-link").symlink_to("mtime")
            for old, new in (("left", "aside"), ("right", "left"), ("aside", "right")):
                (folder / old).rename(folder / new)

    with (volume / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:5] = b"first"  # The page is dirty now, so another write wouldn't change the ctime.
        yield change


def describe_tree(root: Path) -> dict[str, tuple[object, ...]]:
    """Map each path to everything that a copy must preserve."""
    first_name_by_inode: dict[int, str] = {}
    described: dict[str, tuple[object, ...]] = {}
    for path in (root, *sorted(root.rglob("*"))):
        found, name = path.lstat(), str(path.relative_to(root))
        names = os.listxattr(path, follow_symlinks=False)
        described[name] = (
            stat.filemode(found.st_mode),
            (found.st_uid, found.st_gid, found.st_rdev, found.st_mtime_ns),
            first_name_by_inode.setdefault(found.st_ino, name),
            {each: os.getxattr(path, each, follow_symlinks=False) for each in names},
            path.is_symlink() and path.readlink(),
            stat.S_ISREG(found.st_mode) and hashlib.sha256(path.read_bytes()).hexdigest(),
        )
    return described
