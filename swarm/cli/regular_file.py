"""Safely reads and atomically writes files named on the command line."""

from __future__ import annotations

import errno
import os
import pathlib
import stat
from collections.abc import Generator
from contextlib import contextmanager
from typing import BinaryIO

from swarm.cli.framework.errors import CliError

# This limit is far larger than any valid Compose file, Dockerfile, secret or config.
BYTES_MAX = 8 << 20
_OWN_DESCRIPTORS = ("/dev/fd/", "/proc/self/fd/", "/dev/stdin")


def read(path: str | pathlib.Path) -> bytes:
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
        elif not stat.S_ISREG(mode) and not os.path.samestat(
            status, pathlib.Path(os.devnull).stat()
        ):
            raise OSError(errno.EINVAL, "it is not a regular file")
        return read_all(file)


def resolve_target(path: str | pathlib.Path) -> pathlib.Path:
    """Resolve symlinks in an output path.

    Raise OSError if the path exists and isn't a regular file, so that /dev/null is never replaced.
    """
    named = pathlib.Path(path)
    if named.exists() and not named.is_file():
        raise OSError(errno.EINVAL, "it is not a regular file")
    return named.resolve()


def read_all(file: BinaryIO) -> bytes:
    """Read a file to its end. Raise OSError if it is larger than BYTES_MAX."""
    content = file.read(BYTES_MAX + 1)
    if len(content) > BYTES_MAX:
        raise OSError(errno.EFBIG, f"it is larger than {BYTES_MAX} bytes")
    return content


def write_atomically(path: pathlib.Path, content: bytes, mode: int) -> None:
    """Replace a file atomically. The new file gets the permissions in `mode`."""
    try:
        with open_atomic(path, mode) as file:
            file.write(content)
    except OSError as error:
        raise CliError(f"cannot write {path}: {error.strerror}") from error


@contextmanager
def open_atomic(path: pathlib.Path, mode: int = 0o666) -> Generator[BinaryIO]:
    """Open a temporary file for writing, and rename it to `path` on success."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    temporary.unlink(missing_ok=True)
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(descriptor, "wb") as file:
            yield file
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
