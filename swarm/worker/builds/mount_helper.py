"""A helper that mounts folders of this machine into a running sandbox, read-only (see jail.py).

Its arguments are the descriptor of the sandbox's mount namespace, and pairs of a folder and its
path in the sandbox. It needs Linux 5.12. Source: open_tree(2), mount_setattr(2) and move_mount(2).
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys

# Older C libraries have no functions for these system calls. All our CPUs share the numbers.
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
_AT_FDCWD, _AT_EMPTY_PATH = -100, 0x1000
_OPEN_TREE_CLONE = 1
_MOVE_MOUNT_F_EMPTY_PATH = 4
_CLONE_NEWNS = 0x20000
_MNT_DETACH = 2
_MOUNT_ATTR_RDONLY, _MS_PRIVATE = 1, 1 << 18
# A private mount doesn't pass the sandbox's later mounts on to the machine.
_ATTRIBUTES = struct.pack("4Q", _MOUNT_ATTR_RDONLY, 0, _MS_PRIVATE, 0)
_libc = ctypes.CDLL(None, use_errno=True)


def _open_read_only(folder: str) -> int:
    """Return the descriptor of a read-only mount of the folder, which isn't attached anywhere."""
    tree = _call_kernel(_OPEN_TREE, _AT_FDCWD, os.fsencode(folder), _OPEN_TREE_CLONE)
    _call_kernel(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, _ATTRIBUTES, len(_ATTRIBUTES))
    return tree


def _call_kernel(*arguments: int | bytes) -> int:
    words = (ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)
    return _check(_libc.syscall(*words))


def _check(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def main() -> None:
    namespace, *paths = sys.argv[1:]
    trees = [_open_read_only(folder) for folder in paths[::2]]
    # The sandbox has chosen the targets, so they are resolved only inside it.
    _check(_libc.setns(int(namespace), _CLONE_NEWNS))
    for tree, target in zip(trees, map(os.fsencode, paths[1::2]), strict=True):
        # The target may show a layer that was deleted since, and nothing can be mounted on that.
        _libc.umount2(target, _MNT_DETACH)
        _call_kernel(_MOVE_MOUNT, tree, b"", _AT_FDCWD, target, _MOVE_MOUNT_F_EMPTY_PATH)
