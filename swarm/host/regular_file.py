"""Safely opens the files named on the command line."""

from __future__ import annotations

import errno
import os
import stat
import sys
from pathlib import Path
from typing import BinaryIO

# This limit is far larger than any valid Compose file, Dockerfile, secret or config.
BYTES_MAX = 8 << 20
_OWN_DESCRIPTORS = ("/dev/fd/", "/proc/self/fd/", "/dev/stdin")


def read(path: str | Path) -> bytes:
    """Return the content of a regular file or /dev/null.

    Raise OSError for oversized files, and for devices and named pipes, which could block forever.
    """
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
        status = os.fstat(file.fileno())
        mode = status.st_mode
        # Allow pipes from the shell's process substitution, <(COMMAND).
        if str(path).startswith(_OWN_DESCRIPTORS):
            os.set_blocking(file.fileno(), True)
        elif stat.S_ISDIR(mode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
        elif not stat.S_ISREG(mode) and not os.path.samestat(status, Path(os.devnull).stat()):
            raise OSError(errno.EINVAL, "it is not a regular file")
        return read_all(file)


def open_stdin() -> BinaryIO:
    """Return a reader of stdin for a thread that may still be reading when the program exits.

    Python aborts at its exit if such a thread holds the lock of `sys.stdin`.
    """
    return os.fdopen(sys.stdin.fileno(), "rb", closefd=False)


def resolve_target(path: str | Path) -> Path:
    """Resolve symlinks in an output path.

    Raise OSError if the path exists and isn't a regular file, so that /dev/null is never replaced.
    """
    named = Path(path)
    if named.exists() and not named.is_file():
        raise OSError(errno.EINVAL, "it is not a regular file")
    return named.resolve()


def read_all(file: BinaryIO) -> bytes:
    """Read a file to its end. Raise OSError if it is larger than BYTES_MAX."""
    content = file.read(BYTES_MAX + 1)
    if len(content) > BYTES_MAX:
        raise OSError(errno.EFBIG, f"it is larger than {BYTES_MAX >> 20} MiB")
    return content
