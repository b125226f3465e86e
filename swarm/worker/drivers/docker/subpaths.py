"""Checks and creates subpaths of volumes, and mounts them for engines before Docker 26.

These engines would mount the whole volume. So we mount the subpath on the node, and give only that
to the task's container. The container also names the whole volume, so that the engine doesn't prune
it as unused.
"""

from __future__ import annotations

import asyncio
import os
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, TypeVar, cast

from aiodocker import Docker

from swarm import api
from swarm.model.messages import copy_with
from swarm.worker.drivers.docker.client import parse_version
from swarm.worker.drivers.docker.contents import DockerContents
from swarm.worker.drivers.docker.podman import is_podman
from swarm.worker.drivers.docker.volume_helper import VolumeHelper, pack_entry
from swarm.worker.drivers.oci.volume_mounts import LINK_LEADS_OUT, VolumeMounts, subpath_errors
from swarm.worker.runtime.driver import Identity, PathNotFound, RuntimeRefused, TaskRun
from swarm.worker.runtime.mounts import read_host_mounts

_T = TypeVar("_T")
_FIRST_API_WITH_SUBPATHS = (1, 45)


class Subpaths:
    def __init__(
        self, docker: Callable[[], Docker], identity: Identity, helper: VolumeHelper
    ) -> None:
        self._docker = docker
        self._helper = helper
        self._mounts = VolumeMounts(identity)

    async def provide(self, run: TaskRun, image: str) -> list[api.Mount]:
        """Return the task's mounts in a form that the engine knows, or raise RuntimeRefused."""
        mounts = list(map(copy_with, run.container.mounts))
        if not any(mount.volume_subpath for mount in mounts):
            return mounts
        if await is_podman(self._docker()):
            raise RuntimeRefused(
                "Podman's Docker API can't mount a subpath of a volume. Use a volume of its own, "
                "or start swarmd with `--runtime oci`.",
                "mounts",
            )
        await self._look_up(run.task_id, mounts, image)
        if self._engine_has_subpaths():
            return mounts
        return [
            *[await self._replace(run.task_id, m) if m.volume_subpath else m for m in mounts],
            *_list_references(mounts),
        ]

    async def release(self, task_id: str) -> None:
        """Undo `provide` for a task that has no container."""
        if self._mounts.is_user(task_id):
            await self._run_in_thread(self._mounts.release, task_id)
        await self._helper.remove_container(task_id)

    def _engine_has_subpaths(self) -> bool:
        return parse_version(self._docker().api_version) >= _FIRST_API_WITH_SUBPATHS

    async def _look_up(self, task_id: str, mounts: list[api.Mount], image: str) -> None:
        """Check or create the subpaths, and set `volume_no_copy` for those that are files."""
        parts = [mount for mount in mounts if mount.volume_subpath]
        names = {part.source for part in parts}
        # A subpath may be among the files that a mount of the whole volume gets from the image.
        if filled := [m for m in mounts if m.source in names and not m.volume_subpath]:
            await self._helper.fill_volumes(task_id, filled, image)
        volumes = [copy_with(part, volume_subpath="") for part in parts]
        async with self._helper.open_volumes(task_id, volumes) as (contents, paths):
            for part, path in zip(parts, paths, strict=True):
                with subpath_errors(part):
                    found = await _stat_subpath(contents, Path(path), part)
                # The engine fails if it tries to copy the image's file into a file.
                part.volume_no_copy |= not stat.S_ISDIR(found.mode)

    async def _replace(self, task_id: str, mount: api.Mount) -> api.Mount:
        volume = await self._docker().volumes.get(mount.source)
        shown = cast("dict[str, Any]", await volume.show())
        return await self._run_in_thread(self._mount_subpath, task_id, mount, shown)

    def _mount_subpath(self, task_id: str, mount: api.Mount, shown: dict[str, Any]) -> api.Mount:
        root = Path(shown["Mountpoint"])
        if shown["Driver"] != "local" or os.geteuid() != 0 or not root.is_dir():
            raise RuntimeRefused(
                f"The subpath of volume {mount.source} needs Docker 26 or later. With an older "
                "engine, the volume's driver must be local, and swarmd must run as root beside it.",
                "mounts",
            )
        options: dict[str, str] = shown.get("Options") or {}
        # The engine mounts a volume's device only while a container runs with it.
        if "device" in options and root not in read_host_mounts():
            device = api.Mount(source=mount.source, volume_options=options)
            root = self._mounts.mount(task_id, device, None)
        path = self._mounts.mount_subpath(task_id, mount, root, None)
        replaced = api.Mount(target=mount.target, read_only=mount.read_only)
        if path.is_dir() and not mount.read_only:
            # An unnamed volume gets the image's files if it is empty, but it can't be read-only.
            replaced.type, replaced.volume_no_copy = api.MOUNT_TYPE_VOLUME, mount.volume_no_copy
            replaced.volume_options.update(type="none", o="rbind", device=str(path))
        else:
            replaced.type, replaced.source = api.MOUNT_TYPE_BIND, str(path)
        return replaced

    async def _run_in_thread(self, function: Callable[..., _T], *arguments: object) -> _T:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._mounts.threads, function, *arguments)


async def _stat_subpath(helper: DockerContents, volume: Path, mount: api.Mount) -> api.PathStat:
    """Return a subpath's metadata, and create its missing folders if the mount asks for that.

    The engine resolves links inside the container, so they can't lead to the node's files. Raise
    FileNotFoundError if the subpath is missing, and ValueError if it is outside the volume.
    """
    path = volume
    try:
        for name in Path(mount.volume_subpath).parts:
            try:
                path = Path((await helper.stat_path(str(path / name))).link_target or path / name)
            except PathNotFound:
                if mount.bind_create_source:
                    await helper.write_files(str(path), pack_entry(name, tarfile.DIRTYPE))
                path /= name
            if not path.is_relative_to(volume):
                raise ValueError(LINK_LEADS_OUT)
        return await helper.stat_path(str(path))
    except PathNotFound:
        raise FileNotFoundError from None


def _list_references(mounts: Iterable[api.Mount]) -> Iterator[api.Mount]:
    """Yield mounts that mark the subpaths' volumes as used, and show none of their files.

    If a volume and a tmpfs with options have the same target, the engine mounts only the tmpfs.
    """
    for number, name in enumerate(dict.fromkeys(m.source for m in mounts if m.volume_subpath)):
        target = f"/dev/.swarm-volume-{number}"
        yield api.Mount(type=api.MOUNT_TYPE_VOLUME, source=name, target=target, volume_no_copy=True)
        yield api.Mount(
            type=api.MOUNT_TYPE_TMPFS, target=target, read_only=True, tmpfs_options=["noexec"]
        )
