"""Passes a container's own files on to the container of its next task (docs/design/containers.md).

With an overlay storage driver on this machine, the two containers swap their writable folders.
Otherwise the changed files are copied through Docker's API, which can't delete an image's files.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

from aiodocker.containers import DockerContainer

from swarm.worker.drivers.docker.changed_files import copy_changes
from swarm.worker.drivers.docker.client import EngineClient
from swarm.worker.drivers.docker.container_config import FILES_LABEL
from swarm.worker.drivers.docker.contents import DockerContents
from swarm.worker.drivers.docker.errors import ignore_status
from swarm.worker.drivers.docker.logs import unix_ns
from swarm.worker.drivers.docker.writable_folders import WritableFolders

# The writable folder with the files has this attribute. It moves with the folder, so a swap is
# atomic, and is safe to repeat after a crash.
_MARK = "trusted.swarm.files"
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2

_libc = ctypes.CDLL(None, use_errno=True)


class _Container(NamedTuple):
    id: str
    image_id: str
    files_id: str
    created_at_ns: int
    # This is 0 if the container has never run.
    started_at_ns: int
    is_running: bool
    # This is None if we can't reach Docker's folders.
    folder: str | None
    is_marked: bool


class KeptFiles:
    """`list_containers` returns this node's containers with some labels. Errors propagate."""

    def __init__(
        self,
        docker: Callable[[], EngineClient],
        list_containers: Callable[[list[str]], Awaitable[list[DockerContainer]]],
        scratch: Path,
    ) -> None:
        self._docker = docker
        self._list_containers = list_containers
        self._scratch = scratch
        self._folders = WritableFolders(docker)
        self._lock_by_files_id = WeakValueDictionary[str, asyncio.Lock]()

    async def take_over(self, container: DockerContainer) -> bool:
        """Give an unstarted container its predecessor's files. Return True if it has one."""
        new = await self._inspect(container)
        if not new.files_id or new.started_at_ns:
            return False
        for other in await self._list_relatives(new):
            if other.is_running:  # It is being stopped, on a node that was taken for down.
                await self._docker().containers.container(other.id).wait()
        async with self._lock_by_files_id.setdefault(new.files_id, asyncio.Lock()):
            new = await self._inspect(container)
            old = _choose_holder([new, *await self._list_relatives(new)])
            if old is None:
                _mark(new.folder)
            elif old.id != new.id and not _swap(old, new):
                await copy_changes(self._open(old), self._open(new), self._scratch)
            return old is not None

    async def find_holder(self, container: DockerContainer) -> str:
        """Return the id of the container that has this container's files now."""
        own = await self._inspect(container)
        if not own.files_id or own.is_running:
            return own.id
        return (_choose_holder([own, *await self._list_relatives(own)]) or own).id

    async def delete(self, container: DockerContainer) -> None:
        """Delete a container. Its files stay if another container still has their id."""
        files_id = (await self._inspect(container)).files_id
        async with self._lock_by_files_id.setdefault(files_id or container.id, asyncio.Lock()):
            old = await self._inspect(container)
            if old.is_marked and not old.is_running:
                others = [one for one in await self._list_relatives(old) if not one.is_running]
                if others:
                    _swap(old, max(others, key=lambda one: one.created_at_ns))
            await container.delete(force=True, v=True)

    async def _list_relatives(self, own: _Container) -> list[_Container]:
        """Return the other containers that have the same `files_id` and the same image."""
        found: list[_Container] = []
        for container in await self._list_containers([f"{FILES_LABEL}={own.files_id}"]):
            with ignore_status(404):
                found += [await self._inspect(container)] if container.id != own.id else ()
        return [one for one in found if one.image_id == own.image_id]

    def _open(self, container: _Container) -> DockerContents:
        return DockerContents(self._docker(), container.id)

    async def _inspect(self, container: DockerContainer) -> _Container:
        shown = await container.show()
        labels: dict[str, str] = shown["Config"].get("Labels") or {}
        files_id, folder, is_marked = labels.get(FILES_LABEL, ""), None, False
        if files_id and (found := await self._folders.find(shown)):
            with suppress(OSError):
                is_marked, folder = _MARK in os.listxattr(found), found
        has_run = shown["State"]["Status"] != "created"
        return _Container(
            id=shown["Id"],
            image_id=shown["Image"],
            files_id=files_id,
            created_at_ns=unix_ns(shown["Created"]),
            started_at_ns=max(0, unix_ns(shown["State"]["StartedAt"])) if has_run else 0,
            is_running=shown["State"]["Running"],
            folder=folder,
            is_marked=is_marked,
        )


def _choose_holder(containers: list[_Container]) -> _Container | None:
    """Return the container with the marked folder, or else the one that has run last."""
    holders = (one for one in containers if one.is_marked or one.started_at_ns)
    return max(holders, key=lambda one: (one.is_marked, one.started_at_ns), default=None)


def _mark(folder: str | None) -> None:
    with suppress(OSError):  # Without the mark, the files are copied.
        if folder is not None and hasattr(_libc, "renameat2"):
            os.setxattr(folder, _MARK, b"")


def _swap(old: _Container, new: _Container) -> bool:
    """Exchange the writable folders of two stopped containers. Return False if we can't."""
    if not (old.is_marked and old.folder and new.folder):
        return False
    one, other = os.fsencode(old.folder), os.fsencode(new.folder)
    if _libc.renameat2(_AT_FDCWD, one, _AT_FDCWD, other, _RENAME_EXCHANGE) == 0:
        return True
    os.removexattr(old.folder, _MARK)  # From now on, the last start says who has the files.
    return False
