"""A unix socket in the file system, which others find by its path."""

import grp
import os
import socket
import stat
from pathlib import Path

from swarm.daemon.sockets.listener import BACKLOG

# sockaddr_un takes 104 bytes on macOS, 108 on Linux, with the zero at the end.
PATH_BYTES_MAX = 100


def check_path(path: Path, group: str = "", *, advice: str) -> None:
    """OSError, in words that end with `advice`, when the path is another process's, or no
    socket's, or nobody is in the group because there is none."""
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
    """0660: `group` may use it, or whose group this process is in. What a killed process left there
    is replaced. Not blocking. Raises OSError."""
    if not path.parent.exists():
        path.parent.mkdir(parents=True)
        # Whatever root's umask is: the socket itself says who may come.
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


def is_listening(path: Path) -> bool:
    """Whether somebody listens there. Blocking, for a moment."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except BlockingIOError:
            return True  # its backlog is full
        except OSError:
            return False
        return True


def _group_id(name: str) -> int:
    """-1, which chown takes for "as it is", without a name."""
    if not name:
        return -1
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise OSError(
            f"Group {name} doesn't exist. Create it with `groupadd --system {name}`, or "
            "choose another with --group."
        ) from None
