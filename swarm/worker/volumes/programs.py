"""The programs that a node needs to back up, restore and move volumes."""

from __future__ import annotations

import os
import shutil

from swarm.worker.volumes.outcome import StepFailed

# The packages have these names on Debian and Ubuntu.
PACKAGE_BY_PROGRAM = {
    "bwrap": "bubblewrap",
    "restic": "restic",
    "rsync": "rsync",
    "sftp-server": "openssh-sftp-server",
}
# Only a node with a btrfs pool needs these.
PACKAGE_BY_POOL_PROGRAM = {
    "btrfs": "btrfs-progs",
    "bwrap": "bubblewrap",
    "losetup": "mount",
    "mkfs.btrfs": "btrfs-progs",
}
# Distributions keep sftp-server outside the PATH, and only root's PATH has sbin.
_OTHER_FOLDERS = ("/usr/lib/openssh", "/usr/libexec/openssh", "/usr/lib/ssh", "/usr/sbin", "/sbin")


def locate_program(name: str) -> str:
    """Return the real path of a program, or "" if it isn't installed."""
    folders = os.pathsep.join((*os.get_exec_path(), *_OTHER_FOLDERS))
    path = shutil.which(name, path=folders)
    return os.path.realpath(path) if path else ""


def find_program(name: str) -> str:
    """Return the real path of a program, or raise StepFailed if it isn't installed."""
    if path := locate_program(name):
        return path
    raise StepFailed(
        f"{name} is not installed on the node. Install it there, for example with "
        f"`sudo apt-get install {(PACKAGE_BY_PROGRAM | PACKAGE_BY_POOL_PROGRAM).get(name, name)}`."
    )
