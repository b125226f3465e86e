"""Creates and checks unix sockets in the file system."""

import grp
import os
import socket
import stat
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from swarm.host.sockets.listener import BACKLOG
from swarm.model.docker.access import Access
from swarm.model.quoting import quote_operand

# A socket path is limited to 104 bytes on macOS and 108 on Linux, including the trailing NUL.
PATH_BYTES_MAX = 100


def docker_socket_of(swarmd_socket: Path, access: Access = Access.FULL) -> Path:
    """Return the default path of one of the node's Docker sockets, given swarmd's own socket.

    For example, DIR/swarmd.sock gives DIR/docker.sock, and DIR/other.sock gives DIR/other.docker.
    """
    if swarmd_socket.name == "swarmd.sock":
        return swarmd_socket.with_name(access.file_name)
    return swarmd_socket.with_suffix(f".{access}")


def check_path(path: Path, group: str = "", *, advice: str) -> None:
    """Raise OSError if a socket can't be created at the path.

    This happens if the path is too long, is in use or holds another type of file, or if the group
    is unknown. `advice` is appended to errors about the path.
    """
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        raise OSError(
            f"The path {path} is too long for a socket (at most {PATH_BYTES_MAX} bytes), so "
            f"{advice}."
        )
    _group_id(group)
    try:
        mode = path.stat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise OSError(f"{path} exists and is not a socket, so {advice}.")
    if is_listening(path):
        raise OSError(f"Another process uses the socket {path}. Stop it, or {advice}.")


def listen_at(path: Path, group: str = "", *, mode: int = 0o660) -> socket.socket:
    """Return a non-blocking unix listening socket, replacing any stale socket file.

    The file belongs to `group`, or by default to the group of this process.
    """
    if not path.parent.exists():
        path.parent.mkdir(parents=True)
        # Override the umask, because the socket's own mode controls access.
        path.parent.chmod(0o755)
    path.unlink(missing_ok=True)
    listening = socket.socket(socket.AF_UNIX)
    old_mask = os.umask(0o777 & ~mode)
    try:
        listening.setblocking(False)
        listening.bind(str(path))
        os.chown(path, -1, _group_id(group))
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    finally:
        os.umask(old_mask)
    return listening


@contextmanager
def short_path(path: Path) -> Generator[Path]:
    """Yield another path to the same file, which is short enough for a socket's address.

    Raise OSError if the file's folder doesn't exist.
    """
    folder = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield Path(f"/proc/self/fd/{folder}/{path.name}")
    finally:
        os.close(folder)


def is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except BlockingIOError:
            return True  # the listener's backlog is full
        except OSError:
            return False
        return True


def _group_id(name: str) -> int:
    """Return a group's id. For an empty name return -1, which makes chown keep the group."""
    if not name:
        return -1
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise OSError(
            f"Group {name} doesn't exist. Create it with `groupadd --system "
            f"{quote_operand(name)}`, or choose another with --group."
        ) from None
