"""Reaches the files of Docker's volumes through a temporary container, which never starts."""

from __future__ import annotations

import stat
import tarfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from aiodocker import Docker

from swarm import api
from swarm.model.messages import copy_with
from swarm.worker.drivers.docker.container_config import container_config
from swarm.worker.drivers.docker.contents import DockerContents
from swarm.worker.drivers.docker.errors import ignore_status
from swarm.worker.runtime.driver import CLUSTER_LABEL, Identity, PathNotFound, TaskRun


@dataclass(frozen=True, slots=True)
class VolumeHelper:
    """Each task has at most one such container. `provide_image` returns an image without links."""

    docker: Callable[[], Docker]
    identity: Identity
    provide_image: Callable[[], Awaitable[str]]

    @asynccontextmanager
    async def open_volumes(
        self, task_id: str, volumes: Sequence[api.Mount]
    ) -> AsyncGenerator[tuple[DockerContents, list[str]]]:
        """Yield the container and each volume's path in it. The engine creates missing volumes."""
        mounts = [
            copy_with(volume, target=f"/.swarm-volume-{number}", read_only=False)
            for number, volume in enumerate(volumes)
        ]
        await self._create_container(task_id, mounts, await self.provide_image())
        try:
            yield DockerContents(self.docker(), self._name(task_id)), [m.target for m in mounts]
        finally:
            await self.remove_container(task_id)

    async def fill_volumes(self, task_id: str, volumes: Sequence[api.Mount], image: str) -> None:
        """Make the engine copy the image's files into the volumes that are empty."""
        await self._create_container(task_id, volumes, image)
        await self.remove_container(task_id)

    async def check_dev_null(self, task_id: str, volumes: Sequence[api.Mount]) -> None:
        """Raise RuntimeRefused if one of the volumes has a link at null, dev or dev/null."""
        async with self.open_volumes(task_id, volumes) as (contents, paths):
            for path in paths:
                if await _is_folder(contents, path):
                    await contents.check_dev_null(f"{path}/null")
                    await contents.check_dev_null(f"{path}/dev")
                    if await _is_folder(contents, f"{path}/dev"):
                        await contents.check_dev_null(f"{path}/dev/null")

    async def remove_container(self, task_id: str) -> None:
        with ignore_status(404):
            await self.docker().containers.container(self._name(task_id)).delete(v=True)

    async def _create_container(
        self, task_id: str, mounts: Sequence[api.Mount], image: str
    ) -> None:
        await self.remove_container(task_id)  # An agent that crashed may have left one.
        run = TaskRun(task_id, "", api.ContainerSpec(command=["none"], mounts=mounts))
        config = container_config(run, self.identity, (), image)
        config["Labels"] = {CLUSTER_LABEL: ""}  # The runtime must not list it as a task.
        await self.docker().containers.create(config, name=self._name(task_id))

    def _name(self, task_id: str) -> str:
        return f"swarm-volumes-{self.identity.cluster_id}-{task_id}"


async def pack_entry(name: str, kind: bytes) -> AsyncIterator[bytes]:
    """Yield an archive with one empty folder or file, which root owns and all can read."""
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode, entry.mtime = kind, 0o755, int(time.time())
    yield entry.tobuf() + bytes(2 * tarfile.BLOCKSIZE)


async def _is_folder(contents: DockerContents, path: str) -> bool:
    try:
        return stat.S_ISDIR((await contents.stat_path(path)).mode)
    except PathNotFound:
        return False
