"""This machine's files, as the rule for a Compose project's relative paths sees them."""

from __future__ import annotations

import errno
import os
import subprocess
from pathlib import Path

from swarm.client.operations.tree_archives import stamp_tree
from swarm.compose.disk import GIT_FOLDER, Status
from swarm.host import regular_file

# In CI a checkout often belongs to another user. Its settings must not make Git run a program.
_LIST_TRACKED = ("git", "-c", "safe.directory=*", "-c", "core.fsmonitor=", "ls-files", "-z")
# In a partial clone, Git would fetch missing objects with a command from those settings.
_NO_FETCH = {"GIT_ALLOW_PROTOCOL": ""}


class LocalDisk:
    """Implements `Disk` for the project in a folder."""

    def __init__(self, folder: str) -> None:
        real = Path(folder).resolve()
        # Some people keep their home folder in Git. That doesn't make their keys part of a project.
        candidates = (one for one in (real, *real.parents) if not Path.home().is_relative_to(one))
        self._checkout = next((one for one in candidates if (one / GIT_FOLDER).exists()), None)
        self.root = str(self._checkout or real)

    def read_status(self, path: str) -> Status:
        real_path = os.path.realpath(path)
        try:
            found = Path(real_path).stat()
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise
            return Status(real_path)
        return Status(real_path, found.st_mode, found.st_size, found.st_uid, found.st_gid)

    def list_names(self, folder: str) -> list[str]:
        return [path.name for path in Path(folder).iterdir()]

    def read_file(self, path: str) -> bytes:
        return regular_file.read(path)

    def stamp_tree(self, path: str) -> str:
        return stamp_tree(path)

    def list_tracked(self, folder: str) -> list[str]:
        if self._checkout is None or not os.access(folder, os.X_OK):
            return []
        # A hook has GIT_DIR, with which Git would take each folder for the top of the checkout.
        env = {key: value for key, value in os.environ.items() if not key.startswith("GIT_")}
        try:
            listed = subprocess.run(
                _LIST_TRACKED, cwd=folder, env=env | _NO_FETCH, capture_output=True, check=False
            )
        except FileNotFoundError:
            raise OSError(errno.ENOENT, "Install Git to tell settings from data", folder) from None
        return os.fsdecode(listed.stdout).split("\0")[:-1]
