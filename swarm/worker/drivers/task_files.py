"""Stores tasks' secrets and configs as in-memory files for containers to mount."""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from swarm.host.disk import write_all
from swarm.model.containers.file_target import FILE_PERMISSIONS
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused, TaskFile
from swarm.worker.runtime.mounts import file_system_type

MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


class MountedFile(NamedTuple):
    path: Path  # The file's path on the host.
    target: str  # The file's path in the container.


class TaskFiles:
    """Writes secrets and configs to a per-node directory on a tmpfs, so they stay off the disk."""

    def __init__(self, *owner: str) -> None:
        """Derive the directory name from `owner`, which must be unique to this node's runtime."""
        name = "\0".join(owner)
        self._name = f"swarm-{hashlib.sha256(name.encode()).hexdigest()[:16]}"

    def write(self, task_id: str, files: tuple[TaskFile, ...]) -> list[MountedFile]:
        """Write a task's secrets and configs, or raise RuntimeRefused if there is no tmpfs."""
        if not files:
            return []
        # A file that is mounted at several paths is written once.
        file_by_content = {_content_of(file): file for file in files}
        name_by_content = {content: str(number) for number, content in enumerate(file_by_content)}
        directory = self.write_named(
            task_id, {name_by_content[content]: file for content, file in file_by_content.items()}
        )
        return [
            MountedFile(directory / name_by_content[_content_of(file)], file.target)
            for file in files
        ]

    def write_named(
        self, task_id: str, files: Mapping[str, TaskFile], user: tuple[int, int] | None = None
    ) -> Path:
        """Write the files under the given names, and return their directory.

        `user` is the (uid, gid) that owns the directory. Raise RuntimeRefused if there is no
        writable tmpfs.
        """
        _refuse_foreign_owners(files.values())
        directory = self._find_tmpfs() / self._name / task_id
        try:
            _make_task_dir(directory)
            if user is not None:
                os.chown(directory, *user)
            for name, file in files.items():
                for folder in reversed(Path(name).parents[:-1]):
                    (directory / folder).mkdir(exist_ok=True)
                    (directory / folder).chmod(0o755)  # Set the mode regardless of the umask.
                _write_file(directory / name, file)
        except OSError as error:
            raise RuntimeFailed(f"cannot write secrets to memory: {error.strerror}") from None
        return directory

    def remove(self, task_id: str) -> None:
        """Delete a task's secrets and configs, and the node's directory if it is now empty."""
        for root in memory_folders():
            directory = root / self._name / task_id
            if directory.is_dir():
                shutil.rmtree(directory, ignore_errors=True)
                with suppress(OSError):
                    directory.parent.rmdir()

    def _find_tmpfs(self) -> Path:
        for root in memory_folders():
            if os.access(root, os.W_OK) and file_system_type(root) in MEMORY_FILE_SYSTEMS:
                return root
        raise RuntimeRefused(
            "Secrets and configs need a file system in memory. Mount a tmpfs on /run.", "files"
        )


def _content_of(file: TaskFile) -> TaskFile:
    return replace(file, target="")


def _make_task_dir(directory: Path) -> None:
    """Create a task's private directory inside the node's directory.

    Raise RuntimeRefused if another user owns the node's directory, or OSError if creation fails.
    """
    parent = directory.parent
    while True:
        parent.mkdir(mode=0o700, exist_ok=True)
        found = parent.lstat()
        # /dev/shm is world-writable, so another user could have created this path.
        if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
            raise RuntimeRefused(f"{parent} belongs to another user. Remove it.", "files")
        # Retry if a concurrent task removal has just deleted the empty parent directory.
        with suppress(FileNotFoundError):
            # Mode 711 lets users reach their own task's directory without listing the others.
            parent.chmod(0o711)
            directory.mkdir(mode=0o700, exist_ok=True)
            return


def _refuse_foreign_owners(files: Iterable[TaskFile]) -> None:
    """Raise RuntimeRefused if swarmd lacks the permission to set a file's owner.

    A UID or GID of 0 stands for swarmd's own user or group.
    """
    if os.geteuid() == 0:
        return
    for file in files:
        if file.uid not in (0, os.geteuid()) or file.gid not in (0, os.getegid()):
            raise RuntimeRefused(
                f"{file.target} can't belong to uid {file.uid}, gid {file.gid}, because "
                "swarmd is not running as root.",
                "files",
            )


def _write_file(path: Path, file: TaskFile) -> None:
    path.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    descriptor = os.open(path, flags, 0o600)
    try:
        write_all(descriptor, file.data, 0)
        if os.geteuid() == 0:
            os.fchown(descriptor, file.uid, file.gid)
        os.fchmod(descriptor, file.mode & FILE_PERMISSIONS)
    finally:
        os.close(descriptor)


def memory_folders() -> list[Path]:
    """Return candidate tmpfs directories. The caller must verify their file system type."""
    own = os.environ.get("XDG_RUNTIME_DIR", "")
    return [Path(name) for name in ("/run", own, "/dev/shm") if name]  # noqa: S108 - it is a tmpfs
