"""Files that a user names: read at once and whole, or not at all; written in their place."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import BinaryIO

from swarm.cli.framework.errors import CliError

# Far above what a compose file, a Dockerfile, a secret or a config may have.
BYTES_MAX = 8 << 20
_OWN_DESCRIPTORS = ("/dev/fd/", "/proc/self/fd/", "/dev/stdin")


def read(path: str | Path) -> bytes:
    """Raises OSError, also for a device, a pipe that nobody may ever write to, and too much.
    /dev/null is how one says that there is to be nothing in a file."""
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
        status = os.fstat(file.fileno())
        mode = status.st_mode
        # What a shell makes of <(COMMAND) is one of this process's own descriptors.
        if str(path).startswith(_OWN_DESCRIPTORS):
            os.set_blocking(file.fileno(), True)
        elif stat.S_ISDIR(mode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
        elif not stat.S_ISREG(mode) and not os.path.samestat(status, Path(os.devnull).stat()):
            raise OSError(errno.EINVAL, "it is not a regular file")
        return read_all(file)


def resolve_target(path: str | Path) -> Path:
    """Where a new file has to go to be found at `path`. Raises OSError for a device and the like,
    which are not to be replaced: /dev/null is everybody's."""
    named = Path(path)
    if named.exists() and not named.is_file():
        raise OSError(errno.EINVAL, "it is not a regular file")
    return named.resolve()


def read_all(file: BinaryIO) -> bytes:
    """Raises OSError where that is too much."""
    content = file.read(BYTES_MAX + 1)
    if len(content) > BYTES_MAX:
        raise OSError(errno.EFBIG, f"it is larger than {BYTES_MAX} bytes")
    return content


def write_atomically(path: Path, content: bytes, mode: int) -> None:
    """Whole or not at all, never readable by more than `mode` says. Raises CliError."""
    fresh = path.with_name(f".{path.name}.new")
    try:
        fresh.unlink(missing_ok=True)
        descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
        fresh.rename(path)
    except OSError as error:
        raise CliError(f"cannot write {path}: {error.strerror}") from error
