"""Refuses containers whose /etc/passwd or /etc/group would make runc wait forever.

runc reads both files while it starts a container, and only a few containers start at the same time.
"""

from __future__ import annotations

import stat

from swarm.worker.runtime.driver import RuntimeRefused

ACCOUNT_FILES = ("/etc/passwd", "/etc/group")


def check_account_file(name: str, real_path: str, mode: int) -> None:
    """Raise RuntimeRefused if the file is a FIFO, a device, or one of the kernel's files.

    `real_path` is the file's path in the container without links. `mode` is 0 if it doesn't exist.
    """
    is_special = stat.S_ISFIFO(mode) or stat.S_ISCHR(mode) or stat.S_ISBLK(mode)
    if (is_special or real_path.startswith(("/dev/", "/proc/"))) and real_path != "/dev/null":
        raise RuntimeRefused(f"The container's {name} is not a regular file.", "image")
