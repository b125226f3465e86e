"""The ioctls of btrfs (linux/btrfs.h). All functions block, and raise OSError.

The program `btrfs` prints the names that a task has chosen without quotes, so its lists can lie.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

_RESIZE, _SUBVOL_CREATE, _SNAP_DESTROY = 0x50009403, 0x5000940E, 0x5000940F
_SNAP_CREATE_V2, _SUBVOL_SETFLAGS = 0x50009417, 0x4008941A
_GET_SUBVOL_ROOTREF, _INO_LOOKUP_USER = 0xD000943D, 0xD000943E
_GET_SUBVOL_INFO, _SUBVOL_GETFLAGS, _FS_INFO = 0x81F8943C, 0x80089419, 0x8400941F
_TREE_SEARCH, _TREE_SEARCH_V2, _INO_LOOKUP = 0xD0009411, 0xC0709411, 0xD0009412
_SEND, _SET_RECEIVED_SUBVOL, _CLONE_RANGE = 0x40489426, 0xC0C89425, 0x4020940D
_SYNC, _START_SYNC, _DEV_INFO = 0x9408, 0x80089418, 0xD000941E
_SCRUB, _SCRUB_CANCEL, _GET_DEV_STATS = 0xC400941B, 0x941C, 0xC4089434
_READING = (
    _GET_SUBVOL_INFO, _SUBVOL_GETFLAGS, _FS_INFO, _TREE_SEARCH, _TREE_SEARCH_V2, _INO_LOOKUP,
)  # fmt: skip
# `btrfs send` and `btrfs receive` need these ioctls.
SEND_IOCTLS = (*_READING, _SEND)
RECEIVE_IOCTLS = (
    *_READING, _SUBVOL_CREATE, _SNAP_CREATE_V2, _CLONE_RANGE, _SET_RECEIVED_SUBVOL,
    _SUBVOL_SETFLAGS,
)  # fmt: skip
SCRUB_IOCTLS = (_FS_INFO, _SCRUB)
_SUBVOL_RDONLY = 2
_ARGUMENT_BYTES = 4096
_SUBVOLUME_INODE = 256
_SEARCH_BYTES = 1 << 20
# These numbers are from linux/btrfs_tree.h.
_INODE_ITEM_KEY, _EXTENT_DATA_KEY, _INODE_NODATASUM = 1, 108, 1
_ROOT_TREE, _ORPHANS, _ORPHAN_ITEM_KEY = 1, 2**64 - 5, 48


class Subvolume(NamedTuple):
    uuid: bytes
    # A snapshot has the `uuid` of its source here.
    parent_uuid: bytes
    # These two are numbers of the file system's transactions. Only committed changes count.
    created_in: int
    changed_in: int
    is_read_only: bool
    is_received: bool
    # `btrfs receive` finds the subvolume by this uuid. It has only zeros if there is none.
    received_uuid: bytes
    # Unlike `changed_in`, this stays when a snapshot is taken. It misses the writes that the
    # kernel has replayed after a power cut.
    written_in: int


def is_subvolume(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir() and path.stat().st_ino == _SUBVOLUME_INODE


def describe_subvolume(path: Path) -> Subvolume:
    answer = _call(path, _GET_SUBVOL_INFO, b"")
    fields = struct.unpack_from("280xQ8x16s16s16sQQ8xQ", answer)
    generation, uuid, parent_uuid, received_uuid, ctransid, otransid, rtransid = fields
    (flags,) = struct.unpack_from("Q", _call(path, _SUBVOL_GETFLAGS, b""))
    is_read_only = bool(flags & _SUBVOL_RDONLY)
    is_received = bool(rtransid) and received_uuid != uuid
    return Subvolume(
        uuid, parent_uuid, otransid, generation, is_read_only, is_received, received_uuid, ctransid
    )


def allow_cloning(snapshot: Path) -> None:
    """Let a stream clone from a snapshot that this node has taken. A crash may leave it writable.

    btrfs-progs 6.2 looks for a clone's source only among the received subvolumes.
    """
    if not any((found := describe_subvolume(snapshot)).received_uuid):
        _call(snapshot, _SUBVOL_SETFLAGS, b"")
        _call(snapshot, _SET_RECEIVED_SUBVOL, found.uuid + struct.pack("Q", found.created_in))
        _call(snapshot, _SUBVOL_SETFLAGS, struct.pack("Q", _SUBVOL_RDONLY))


def has_same_commit(source: Path, snapshot: Path) -> bool:
    """Return True if the snapshot was taken of `source`, which has no committed change since."""
    live, taken = describe_subvolume(source), describe_subvolume(snapshot)
    return taken.parent_uuid == live.uuid and live.changed_in <= taken.created_in


def has_same_changes(source: Path, snapshot: Path) -> bool:
    """Do what `has_same_commit` does, but ignore later snapshots. No reboot may lie between."""
    live, taken = describe_subvolume(source), describe_subvolume(snapshot)
    return taken.parent_uuid == live.uuid and live.written_in == taken.written_in


def list_extents(subvolume: Path, since: int) -> Iterator[tuple[int, int]]:
    """Yield the address and the bytes of the files' extents. One may come several times.

    Parts of the subvolume's tree that are older than the transaction `since` are skipped.
    """
    first, most = (0, 0, 0), 2**64 - 1
    while True:
        inode, kind, offset = first
        key = struct.pack(
            "7Q3I36x", 0, inode, most, offset, most, since, most, kind, 255, 2**32 - 1
        )
        request = (key + struct.pack("Q", _SEARCH_BYTES)).ljust(112 + _SEARCH_BYTES, b"\0")
        answer = _call(subvolume, _TREE_SEARCH_V2, request)
        (count,), position = struct.unpack_from("64xI", answer), 112
        for _ in range(count):
            inode, offset, kind, length = struct.unpack_from("8xQQII", answer, position)
            # The item's byte 20 is 0 if the data is inside the tree.
            if kind == _EXTENT_DATA_KEY and answer[position + 32 + 20]:
                yield struct.unpack_from("<21xQQ", answer, position + 32)
            position += 32 + length
        if not count:
            return
        first = (inode, kind, offset + 1) if offset < most else (inode, kind + 1, 0)


def has_checksums(subvolume: Path, inode: int) -> bool:
    """Return True if btrfs keeps checksums of a file's data. `lsattr` doesn't show that."""
    ranges = (inode, inode, 0, 0, 0, 2**64 - 1, _INODE_ITEM_KEY, _INODE_ITEM_KEY)
    answer = _call(subvolume, _TREE_SEARCH, struct.pack("7Q3I", 0, *ranges, 1))
    # The search key and one item's header come before the inode, which has its flags at byte 64.
    count, flags = struct.unpack_from("<64xI36x32x64xQ", answer)
    return bool(count) and not flags & _INODE_NODATASUM


def create_subvolume(path: Path) -> None:
    """Create a subvolume that only root can enter, unless it exists."""
    with suppress(FileExistsError):
        _call_with_name(path.parent, _SUBVOL_CREATE, path.name)
    if path.stat().st_mode & 0o7777 != 0o700:  # Otherwise each call would write to the disk.
        path.chmod(0o700)


def take_snapshot(source: Path, target: Path, *, read_only: bool) -> None:
    """Create `target`. The kernel commits the file system's transaction before it returns."""
    with _open_folder(source) as descriptor:
        head = struct.pack("qQQ32x", descriptor, 0, _SUBVOL_RDONLY if read_only else 0)
        _call(target.parent, _SNAP_CREATE_V2, head + os.fsencode(target.name))


def delete_subvolume(path: Path) -> None:
    """Delete a subvolume and those in it, unless it is missing. No task may be using it."""
    if not os.path.lexists(path):
        return
    while nested := list_nested(path):
        _call(path, _SUBVOL_SETFLAGS, b"")  # Nothing can be deleted in a read-only subvolume.
        for inner in nested:
            inner.lstat()  # A wrong path must not cause an endless loop.
            delete_subvolume(inner)
    _call_with_name(path.parent, _SNAP_DESTROY, path.name)


def list_nested(subvolume: Path) -> list[Path]:
    """Return up to 255 of the subvolumes whose parent is this one, without reading its folders."""
    found = _call(subvolume, _GET_SUBVOL_ROOTREF, b"", tolerated=errno.EOVERFLOW)
    count = found[_ARGUMENT_BYTES - 8]
    paths: list[Path] = []
    for tree_id, folder_id in struct.iter_unpack("QQ", found[8 : 8 + 16 * count]):
        # A task may delete its subvolume meanwhile, or give it a path that is too long.
        with suppress(FileNotFoundError):
            lookup = struct.pack("QQ", folder_id, tree_id)
            answer = _call(subvolume, _INO_LOOKUP_USER, lookup, tolerated=errno.ENAMETOOLONG)
            name, folder = (
                os.fsdecode(text.partition(b"\0")[0])
                for text in struct.unpack("16x256s3824s", answer)
            )
            paths.append(subvolume / folder / (name or "..."))
    return paths


def resize(mount_point: Path, size_bytes: int) -> None:
    _call_with_name(mount_point, _RESIZE, str(size_bytes))


def measure_unallocated(mount_point: Path) -> int:
    """Return the bytes of the first device that are set aside neither for data nor for metadata."""
    allocated_bytes, total_bytes = _read_device(mount_point)
    return total_bytes - allocated_bytes


def read_size(mount_point: Path) -> int:
    """Return the first device's size. While it shrinks, that is already the new one."""
    return _read_device(mount_point)[1]


def read_tree_block_bytes(mount_point: Path) -> int:
    """Return the file system's `nodesize`, which only mkfs can choose."""
    return struct.unpack_from("32xI", _call(mount_point, _FS_INFO, b""))[0]


def _read_device(mount_point: Path) -> tuple[int, int]:
    return struct.unpack_from("24xQQ", _call(mount_point, _DEV_INFO, struct.pack("Q", 1)))


def measure_uncounted(mount_point: Path) -> int:
    """Return the written bytes that statfs still counts as free. A commit corrects that."""
    (fsid,) = struct.unpack_from("16x16s", _call(mount_point, _FS_INFO, b""))
    return int(Path(f"/sys/fs/btrfs/{UUID(bytes=fsid)}/allocation/data/bytes_reserved").read_text())


def start_commit(folder: Path) -> None:
    """Start a commit, and don't wait for its end. Its first step updates the free space."""
    _call(folder, _START_SYNC, b"")


def start_cleaner(folder: Path) -> None:
    """Commit, and wake the kernel's thread that frees the blocks of deleted subvolumes."""
    _call(folder, _SYNC, b"")


def has_dying_subvolumes(mount_point: Path) -> bool:
    """Return True until the kernel has freed the blocks of all deleted subvolumes."""
    ranges = (_ORPHANS, _ORPHANS, 0, 2**64 - 1, 0, 2**64 - 1, _ORPHAN_ITEM_KEY, _ORPHAN_ITEM_KEY)
    answer = _call(mount_point, _TREE_SEARCH, struct.pack("7Q3I", _ROOT_TREE, *ranges, 1))
    return struct.unpack_from("64xI", answer)[0] > 0


def scrub(mount_point: Path) -> int:
    """Compare all blocks with their checksums. Return how many are wrong and can't be repaired."""
    answers = _call_for_devices(mount_point, _SCRUB, struct.pack("QQ", 0, 2**64 - 1))
    return sum(struct.unpack_from("120xQ", answer)[0] for answer in answers)


def cancel_scrub(mount_point: Path) -> None:
    _call(mount_point, _SCRUB_CANCEL, b"")


def count_errors(mount_point: Path) -> int:
    """Return the sum of the numbers that `btrfs device stats` prints. They survive a reboot."""
    answers = _call_for_devices(mount_point, _GET_DEV_STATS, struct.pack("Q", 5))
    return sum(sum(struct.unpack_from("24x5Q", answer)) for answer in answers)


def _call_for_devices(mount_point: Path, request: int, argument: bytes) -> list[bytearray]:
    """Return each device's answer. An admin's own pool may have several, with gaps in their ids."""
    (last_id,) = struct.unpack_from("Q", _call(mount_point, _FS_INFO, b""))
    heads = (struct.pack("Q", device_id) for device_id in range(1, last_id + 1))
    return [_call(mount_point, request, head + argument, errno.ENODEV) for head in heads]


def _call_with_name(folder: Path, request: int, name: str) -> None:
    _call(folder, request, bytes(8) + os.fsencode(name))


def _call(folder: Path, request: int, argument: bytes, tolerated: int = 0) -> bytearray:
    buffer = bytearray(argument.ljust(_ARGUMENT_BYTES, b"\0"))
    with _open_folder(folder) as descriptor:
        try:
            # A positive result of a resize means that another operation, such as a balance, is
            # running. A search has such a result when it has reached the end of its tree.
            is_positive = fcntl.ioctl(descriptor, request, buffer) > 0
            code = errno.EBUSY if is_positive and request == _RESIZE else 0
        except OSError as error:
            code = error.errno or errno.EIO
    if code not in (0, tolerated):
        raise OSError(code, os.strerror(code), str(folder))
    return buffer


@contextmanager
def _open_folder(folder: Path) -> Generator[int]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
