"""Replaces a file so that an interruption leaves its old content or its new one.

The new content has no name until it is complete, so even a crash leaves nothing behind. Some file
systems lack such files (O_TMPFILE), and get a hidden one instead.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import BinaryIO, NamedTuple

_OWN_DESCRIPTORS = "/proc/self/fd"


class Jail(NamedTuple):
    """The files that a process has opened before its chroot."""

    # A descriptor of /proc/self/fd.
    descriptors: int | None = None
    # An empty file for the content of a mounted file whose folder is read-only.
    spare: BinaryIO | None = None


@contextmanager
def open_atomic(
    path: str | os.PathLike[str],
    mode: int = 0o666,
    *,
    in_place: bool = False,
    jail: Jail | None = None,
) -> Generator[BinaryIO]:
    """Yield a new file that replaces `path` if the block succeeds. Errors are OSError.

    A mount point can't be replaced, so it gets a copy of the complete content. `in_place` does
    that for a file that is mounted somewhere else.
    """
    path = os.fspath(path)
    temporary = None
    try:
        try:
            file, temporary = _create_file(path, mode, jail)
        except OSError:
            if jail is None or jail.spare is None or not _is_writable(path):
                raise
            file, in_place = os.fdopen(os.dup(jail.spare.fileno()), "w+b"), True
            file.seek(0)
            file.truncate()
        with file:
            yield file
            file.flush()
            if in_place and _is_writable(path):
                _overwrite(path, file)
                return
            if temporary is None:
                with suppress(FileExistsError):
                    _link(file.fileno(), path, jail)
                    return
            if os.path.lexists(path):
                os.fsync(file.fileno())  # Otherwise a power cut could lose both versions.
            if temporary is None:
                _link(file.fileno(), temporary := _name_temporary(path), jail)
            if not _rename(temporary, path):
                _overwrite(path, file)
    finally:
        if temporary is not None:
            with suppress(OSError):
                os.unlink(temporary)


def link_atomic(source: str, path: str) -> None:
    """Make `path` a hard link to `source`. If that raises OSError, any old file is still there."""
    temporary = _name_temporary(path)
    os.link(source, temporary, follow_symlinks=False)
    try:
        os.replace(temporary, path)
    finally:
        # The name also stays if both were already the same file.
        with suppress(FileNotFoundError):
            os.unlink(temporary)


def _name_temporary(path: str) -> str:
    return os.path.join(os.path.dirname(path), f".swarm-{os.urandom(8).hex()}.tmp")


def _create_file(path: str, mode: int, jail: Jail | None) -> tuple[BinaryIO, str | None]:
    """Return a new file beside `path`, and its own path if it needs one."""
    can_link = os.path.isdir(_OWN_DESCRIPTORS) if jail is None else jail.descriptors is not None
    with suppress(OSError, AttributeError):
        if can_link:
            folder = os.path.dirname(path) or "."
            return os.fdopen(os.open(folder, os.O_TMPFILE | os.O_RDWR, mode), "w+b"), None
    temporary = _name_temporary(path)
    return os.fdopen(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode), "w+b"), temporary


def _is_writable(path: str) -> bool:
    """Return True for a regular file that can be opened for writing. A running program can't."""
    with suppress(OSError):
        if os.path.isfile(path):
            os.close(_open_existing(path))
            return True
    return False


def _open_existing(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK)


def _rename(temporary: str, path: str) -> bool:
    """Give a file its name. Return False if `path` is a mount point."""
    try:
        os.replace(temporary, path)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def _link(descriptor: int, path: str, jail: Jail | None) -> None:
    # Only a folder's descriptor makes Python follow the link in /proc.
    shared = jail.descriptors if jail is not None else None
    folder = os.open(_OWN_DESCRIPTORS, os.O_PATH) if shared is None else os.dup(shared)
    try:
        os.link(str(descriptor), path, src_dir_fd=folder)
    finally:
        os.close(folder)


def _overwrite(path: str, source: BinaryIO) -> None:
    with os.fdopen(_open_existing(path), "wb") as target:
        old_bytes, new_bytes = (os.fstat(one.fileno()).st_size for one in (target, source))
        try:
            # The file grows first, so that a full disk ends the copy before any byte is replaced.
            if new_bytes > old_bytes:
                os.posix_fallocate(target.fileno(), old_bytes, new_bytes - old_bytes)
        except BaseException:
            target.truncate(old_bytes)
            raise
        try:
            _copy_all(source, target)
        except KeyboardInterrupt:
            _copy_all(source, target)
            raise


def _copy_all(source: BinaryIO, target: BinaryIO) -> None:
    source.seek(0)
    target.seek(0)
    shutil.copyfileobj(source, target)
    target.truncate()
    os.fsync(target.fileno())
