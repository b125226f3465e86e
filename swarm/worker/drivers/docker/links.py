"""Refuses the links of an archive that Docker would fail to create after deleting the old file.

Source: `Unpack` and `createTarFile` in github.com/moby/go-archive.
"""

from __future__ import annotations

import posixpath
import stat
import tarfile
from collections.abc import Awaitable, Callable, Collection

from swarm.model.volumes import clean_path, is_inside
from swarm.worker.runtime.driver import RuntimeRefused


class Links:
    """The links of an archive for the container's `folder`, which must be a resolved path."""

    def __init__(self, folder: str) -> None:
        self._folder = clean_path(folder)
        self._is_folder_by_path: dict[str, bool] = {}
        # Each hard link has its path, its target, and whether the archive has that target before.
        self._hard_links: list[tuple[str, str, bool]] = []
        self._outward_symlinks: list[str] = []

    def add_member(self, member: tarfile.TarInfo) -> None:
        """Record the archive's next entry. Raise RuntimeRefused if it can never be created."""
        path = _join(self._folder, member.name)
        if member.islnk():
            target = _join(self._folder, member.linkname)
            if target == path:
                raise RuntimeRefused(
                    f'Docker can\'t unpack an archive that has "{member.name}" twice. Give tar '
                    "each file only once."
                )
            if self._is_folder_by_path.get(target) or not is_inside(target, self._folder):
                raise _refuse_link(path, target, f"which is no file in {self._folder}")
            self._hard_links.append((path, target, target in self._is_folder_by_path))
        elif member.issym():
            if not member.linkname:
                raise _refuse_link(path, "", "which is no path")
            if not _join(posixpath.dirname(path), member.linkname).startswith(self._folder):
                self._outward_symlinks.append(path)
        self._is_folder_by_path[path] = member.isdir()

    async def check_container(
        self,
        find_mode: Callable[[str], Awaitable[int | None]],
        list_mounts: Callable[[], Awaitable[Collection[str]]],
    ) -> None:
        """Raise RuntimeRefused if the container's files or mount points would fail a link.

        `find_mode` returns a path's `st_mode`, or None if the path is missing.
        """
        mounts = await list_mounts() if self._hard_links else ()
        for path, target, is_in_archive in self._hard_links:
            if any(is_inside(path, mount) != is_inside(target, mount) for mount in mounts):
                raise _refuse_link(path, target, "which is on another mount")
            if not is_in_archive and (
                (mode := await find_mode(target)) is None or stat.S_ISDIR(mode)
            ):
                raise _refuse_link(path, target, "which is missing or a folder")
        # Docker 28 and older refuse these links. Without an old file, the engine may decide.
        for path in self._outward_symlinks:
            if await find_mode(path) is not None:
                raise RuntimeRefused(
                    f'Docker can\'t replace "{path}" with a link that leaves {self._folder}. Copy '
                    "from a higher folder, which also has the link's target."
                )


def _join(folder: str, name: str) -> str:
    """Join paths as Go does, which takes an absolute name for a relative one."""
    return clean_path(f"{folder}/{name}")


def _refuse_link(path: str, target: str, reason: str) -> RuntimeRefused:
    return RuntimeRefused(f'Docker can\'t link "{path}" to "{target}", {reason}.')
