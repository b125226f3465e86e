"""Creates missing subpaths of volumes, and mounts subpaths for engines before Docker 26.

These engines would mount the whole volume. So we mount the subpath on the node, and give only that
to the task's container. The container also names the whole volume, so that the engine doesn't prune
it as unused.
"""

from __future__ import annotations

import asyncio
import os
import tarfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar, cast

from aiodocker import Docker, DockerError

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.volumes import is_named_volume
from swarm.worker.runtime.docker.container_config import container_config
from swarm.worker.runtime.docker.contents import DockerContents
from swarm.worker.runtime.docker.errors import is_name_conflict
from swarm.worker.runtime.docker.podman import is_podman
from swarm.worker.runtime.mounts import read_host_mounts
from swarm.worker.runtime.oci.volume_mounts import VolumeMounts
from swarm.worker.runtime.port import CLUSTER_LABEL, Identity, PathNotFound, RuntimeRefused, TaskRun

_T = TypeVar("_T")
_FIRST_API_WITH_SUBPATHS = (1, 45)


class Subpaths:
    def __init__(self, docker: Callable[[], Docker], identity: Identity) -> None:
        self._docker = docker
        self._identity = identity
        self._mounts = VolumeMounts(identity)

    async def provide(self, run: TaskRun, image: str) -> list[api.Mount]:
        """Return the task's mounts in a form that the engine knows, or raise RuntimeRefused."""
        mounts = list(run.container.mounts)
        if not any(mount.volume_subpath for mount in mounts):
            return mounts
        if await is_podman(self._docker()):
            raise RuntimeRefused(
                "Podman's Docker API can't mount a subpath of a volume. Use a volume of its own, "
                "or start swarmd with `--runtime oci`.",
                "mounts",
            )
        if not self._engine_has_subpaths() or any(map(_creates_subpath, mounts)):
            await self._create_volumes(run, image)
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
        await self._remove_helper(task_id)

    async def _remove_helper(self, task_id: str) -> None:
        try:
            await self._docker().containers.container(self._helper_name(task_id)).delete(v=True)
        except DockerError as error:
            if error.status != 404:
                raise

    def _engine_has_subpaths(self) -> bool:
        version = self._docker().api_version.removeprefix("v")
        return tuple(map(int, version.split("."))) >= _FIRST_API_WITH_SUBPATHS

    def _helper_name(self, task_id: str) -> str:
        return f"swarm-volumes-{self._identity.cluster_id}-{task_id}"

    async def _create_volumes(self, run: TaskRun, image: str) -> None:
        """Make the engine create the task's volumes and subpaths, in a temporary container."""
        volumes = list(map(copy_with, filter(is_named_volume, run.container.mounts)))
        subpath_by_target: dict[str, str] = {}
        for number, volume in enumerate(volumes):
            if volume.volume_subpath:
                volume.target, volume.read_only = f"/.swarm-volume-{number}", False
                if volume.bind_create_source:
                    subpath_by_target[volume.target] = volume.volume_subpath
                volume.volume_subpath = ""
        helper = TaskRun(run.task_id, "", api.ContainerSpec(command=["none"], mounts=volumes))
        config = container_config(helper, self._identity, (), image)
        config["Labels"] = {CLUSTER_LABEL: ""}  # The runtime must not list it as a task.
        name = self._helper_name(run.task_id)
        try:
            await self._docker().containers.create(config, name=name)
        except DockerError as error:
            if not is_name_conflict(error):
                raise
        for target, subpath in subpath_by_target.items():
            with suppress(PathNotFound):  # A link leads nowhere, so mounting the subpath fails.
                await _create_subpath(DockerContents(self._docker(), name), Path(target), subpath)
        await self._remove_helper(run.task_id)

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


def _creates_subpath(mount: api.Mount) -> bool:
    return bool(mount.volume_subpath) and mount.bind_create_source


async def _create_subpath(helper: DockerContents, volume: Path, subpath: str) -> None:
    """Create the missing folders of a subpath, in a container that mounts the whole volume.

    The engine resolves links inside the container, so they can't lead to the node's files.
    """
    folder = volume
    for name in Path(subpath).parts:
        try:
            found = await helper.stat_path(str(folder / name))
        except PathNotFound:
            found = api.PathStat()
            await helper.write_files(str(folder), _pack_folder(name))
        folder = Path(found.link_target or folder / name)
        if not folder.is_relative_to(volume):
            return  # Mounting the subpath fails, and gives the reason.


async def _pack_folder(name: str) -> AsyncIterator[bytes]:
    """Yield an archive with one empty folder, which root owns and all can read."""
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.mtime = tarfile.DIRTYPE, 0o755, int(time.time())
    yield entry.tobuf() + bytes(2 * tarfile.BLOCKSIZE)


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
