"""What the rule for a project's files has to know about the client's disk."""

from __future__ import annotations

import posixpath
import re
import stat
from collections.abc import Collection, Iterator
from pathlib import PurePosixPath
from typing import NamedTuple, Protocol

from swarm.model.stacks.project_files import move_path
from swarm.model.volumes import is_inside

# Git can't store an empty folder, so people put one of these files into it.
_PLACEHOLDERS = (".gitkeep", ".keep", ".gitignore")
GIT_FOLDER = ".git"
# Folders are often named like conf.d, so .d doesn't count as a file's suffix.
_FILE_NAME = re.compile(r".+\.(?!d$)[A-Za-z][A-Za-z0-9]*|\.env|\.htpasswd|[A-Z][a-z]+file")
# The home has the user's contexts, and so their token.
SUDO_HINT = "Run the command as its owner, or with `sudo --preserve-env=HOME,SWARM_TOKEN`."


class Status(NamedTuple):
    """The status of the file that a path leads to. The mode is 0 if the file is missing."""

    # The path with all links resolved.
    real_path: str
    mode: int = 0
    size_bytes: int = 0
    uid: int = 0
    gid: int = 0

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.mode)


class Disk(Protocol):
    """The client's files, by their absolute paths. The methods raise OSError."""

    @property
    def root(self) -> str:
        """The real path of the project's Git checkout, or else of the Compose file's folder."""
        ...

    def read_status(self, path: str) -> Status: ...

    def list_names(self, folder: str) -> list[str]: ...

    def read_file(self, path: str) -> bytes: ...

    def stamp_tree(self, path: str) -> str:
        """Return a short text that changes with any file at or below the path."""
        ...

    def list_tracked(self, folder: str) -> list[str]:
        """Return the names of the files in and below a folder that Git tracks."""
        ...


def is_in_project(disk: Disk, status: Status) -> bool:
    """Return True if a file may be sent. Git's own folder can hold a CI job's credentials."""
    parts = status.real_path.removeprefix(disk.root).split("/")
    return is_inside(status.real_path, disk.root) and GIT_FOLDER not in parts


def has_files(disk: Disk, path: str) -> bool:
    """Return False for a missing path, and for a folder with only placeholders and such folders."""
    try:
        return any(_walk_files(disk, disk.read_status(path).real_path))
    except PermissionError:  # A database keeps other users out of its folder.
        return True


def is_missing_file(disk: Disk, path: str) -> bool:
    """Return True if the path is missing, and has the name of a file."""
    return bool(_FILE_NAME.fullmatch(posixpath.basename(path))) and not disk.read_status(path).mode


def is_tracked(disk: Disk, folder: str) -> bool:
    """Return True if Git tracks a file in the folder, other than a placeholder."""
    return any(posixpath.basename(name) not in _PLACEHOLDERS for name in disk.list_tracked(folder))


def expects_files(disk: Disk, folder: str, skipped: Collection[str]) -> bool:
    """Return True if a .gitignore above a folder names a missing file in it, outside `skipped`.

    Projects list the settings there that their programs generate. A pattern counts as missing.
    """
    real_path = disk.read_status(folder).real_path
    named = (
        posixpath.normpath(posixpath.join(parent, rule.removeprefix("/")))
        for parent in map(str, PurePosixPath(real_path).parents)
        if is_inside(parent, disk.root)
        for rule in _read_ignore_rules(disk, parent)
    )
    inside = (move_path(path, real_path, folder) for path in named if is_inside(path, real_path))
    return any(
        not (disk.read_status(path).mode or any(is_inside(path, other) for other in skipped))
        for path in inside
    )


def _read_ignore_rules(disk: Disk, folder: str) -> list[str]:
    status = disk.read_status(posixpath.join(folder, ".gitignore"))
    text = disk.read_file(status.real_path).decode(errors="replace") if status.is_file else ""
    return [rule for line in text.splitlines() if (rule := line.strip()).isprintable()]


def _walk_files(disk: Disk, real_path: str) -> Iterator[str]:
    pending = [real_path]
    while pending:
        status = disk.read_status(path := pending.pop())
        if status.real_path != path or (status.mode and not status.is_folder):
            yield path
        elif status.is_folder:
            names = (name for name in disk.list_names(path) if name not in _PLACEHOLDERS)
            pending += (posixpath.join(path, name) for name in names)
