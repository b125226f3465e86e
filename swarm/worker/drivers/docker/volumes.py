"""Lists and removes the Docker volumes that this cluster uses."""

from __future__ import annotations

import asyncio
import hashlib
import os
import tarfile
from collections.abc import AsyncGenerator, Callable, Collection, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, cast
from weakref import WeakValueDictionary

from aiodocker import Docker, DockerError

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.model.messages import copy_with
from swarm.model.volumes import is_anonymous_name, is_named_volume
from swarm.worker.drivers.docker.contents import request_engine
from swarm.worker.drivers.docker.errors import (
    describe_error,
    engine_errors,
    ignore_status,
    raise_for_status,
)
from swarm.worker.drivers.docker.logs import unix_ns
from swarm.worker.drivers.docker.outside_writers import is_outside, match_writers
from swarm.worker.drivers.docker.podman import is_podman
from swarm.worker.drivers.docker.volume_helper import VolumeHelper, pack_entry
from swarm.worker.runtime.driver import CLUSTER_LABEL, Identity, RuntimeRefused, TaskRun
from swarm.worker.runtime.mounts import check_inherits_nothing, read_host_mounts, volume_names
from swarm.worker.runtime.rootfs import is_empty
from swarm.worker.runtime.volumes import Volumes

# A Docker volume with this label only binds a folder of a generation.
_BINDING_LABEL = "swarm.binding"


class DockerVolumes(Volumes):
    """The `Volumes` interface, backed by Docker's volumes.

    A volume in a generation gets a Docker volume that binds its folder, so that Docker fills it
    with the image's files. That Docker volume lasts only as long as its containers.
    """

    def __init__(
        self, docker: Callable[[], Docker], identity: Identity, scratch: Path, helper: VolumeHelper
    ) -> None:
        self._get_docker = docker
        self._cluster_id = identity.cluster_id
        self._identity = identity
        self._helper = helper
        # Nodes may share an engine, and a node's id changes when it joins again.
        self._node_mark = _digest(scratch)
        self._lock_by_name = WeakValueDictionary[str, asyncio.Lock]()

    @property
    def _docker(self) -> Docker:
        return self._get_docker()

    @asynccontextmanager
    async def lock_volumes(self, names: Iterable[str]) -> AsyncGenerator[None]:
        """Keep other tasks from creating or removing these volumes during the block."""
        async with AsyncExitStack() as locked:
            for name in sorted(set(names)):
                await locked.enter_async_context(
                    self._lock_by_name.setdefault(name, asyncio.Lock())
                )
            yield

    def bind_generations(self, run: TaskRun) -> TaskRun:
        """Return the task with Docker's names and options for its volumes in generations."""
        mounts = list(map(copy_with, run.container.mounts))
        for mount in mounts:
            if folder := run.folder_by_volume.get(mount.source):
                # Docker keeps the options of an existing volume, so the name must imply them.
                mount.source = f"{mount.source}.{_digest(folder)}"
                mount.volume_options.update(type="none", o="bind", device=str(folder))
                mount.volume_labels[_BINDING_LABEL] = self._node_mark
        return run.with_mounts(mounts)

    async def remove_bindings(self) -> None:
        """Remove the Docker volumes of generations that no container uses. Their files stay."""
        ours = f"{_BINDING_LABEL}={self._node_mark}"
        for shown in await self._list_matching({"label": [ours], "dangling": ["true"]}):
            async with self.lock_volumes([shown["Name"]]):
                # If an engine has forgotten that it has mounted a volume, it deletes the files.
                if Path(shown["Mountpoint"]) not in await asyncio.to_thread(read_host_mounts):
                    with suppress(DockerError):
                        await (await self._docker.volumes.get(shown["Name"])).delete()

    async def list(self) -> list[api.Volume]:
        ours = f"{CLUSTER_LABEL}={self._cluster_id}"
        async with engine_errors("list volumes"):
            found = await self._list_matching({"label": [ours]})
            unused = await self._list_matching({"label": [ours], "dangling": ["true"]})
        names = {volume["Name"] for volume in unused}
        own = (shown for shown in found if _BINDING_LABEL not in shown["Labels"])
        return [_parse_volume(shown, in_use=shown["Name"] not in names) for shown in own]

    async def _list_matching(self, filters: dict[str, list[str]]) -> list[dict[str, Any]]:
        # aiodocker has no type annotations for its volume calls.
        answer = cast("dict[str, Any]", await self._docker.volumes.list(filters=filters))
        return answer["Volumes"] or []

    async def list_outside(self) -> Collection[str]:
        async with engine_errors("list volumes"):
            found = await self._list_matching({})
        outside = [
            volume
            for shown in found
            for volume in [_parse_volume(shown, in_use=False)]
            if (shown.get("Labels") or {}).get(CLUSTER_LABEL) != self._cluster_id
            and _BINDING_LABEL not in volume.labels
            and not is_anonymous_name(volume.name)
        ]
        return await asyncio.to_thread(
            lambda: [one.name for one in outside if _may_have_files(one)]
        )

    async def remove(self, name: str) -> int | None:
        async with engine_errors(f"remove volume {name}"):
            try:
                volume = await self._docker.volumes.get(name)
                shown = cast("dict[str, Any]", await volume.show())
                if (shown.get("Labels") or {}).get(CLUSTER_LABEL) != self._cluster_id:
                    raise RuntimeRefused(
                        f"This cluster didn't create volume {name}. Remove it on its node with "
                        f"`docker volume rm {name}`."
                    )
                await volume.delete()
            except DockerError as error:
                if error.status == 409:
                    raise RuntimeRefused(describe_error(error), kind=ErrorKind.IN_USE) from None
                if error.status != 404:
                    raise
        return None

    async def find_outside_writers(self, names: Collection[str]) -> dict[str, str]:
        async with engine_errors("list containers"):
            volumes = await self._list_matching({})
            # Docker also lists the containers that are paused or about to restart.
            async with request_engine(self._docker, "GET", "containers/json", {}) as response:
                await raise_for_status(response)
                outside = [one for one in await response.json() if is_outside(one, self._identity)]
        return await asyncio.to_thread(match_writers, names, outside, volumes) if outside else {}

    async def inspect(self, name: str) -> api.Volume:
        async with engine_errors(f"inspect volume {name}"):
            with ignore_status(404):
                volume = await self._docker.volumes.get(name)
                return _parse_volume(cast("dict[str, Any]", await volume.show()), in_use=False)
        return api.Volume(name=name, driver="local")

    async def delete_folder(self, folder: Path) -> None:
        # The engine deletes a folder if an archive has a file with its name.
        parent = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(folder.parent))
        async with (
            engine_errors(f"delete {folder}"),
            self._helper.open_volumes(_digest(folder), [parent]) as (contents, paths),
        ):
            await contents.replace_files(paths[0], pack_entry(folder.name, tarfile.REGTYPE))
        await asyncio.to_thread(folder.unlink)

    async def check_options(self, run: TaskRun) -> None:
        """Raise RuntimeRefused if Docker would add a volume's options to a deployer's mount."""
        mounts = [*filter(is_named_volume, run.container.mounts)] if run.is_confined else []
        for shown in await self._list_matching({"name": volume_names(mounts)}) if mounts else ():
            driver = {} if shown["Driver"] == "local" else {"driver": shown["Driver"]}
            for mount in (mount for mount in mounts if mount.source == shown["Name"]):
                check_inherits_nothing(run, mount, {**(shown.get("Options") or {}), **driver})

    async def create_on_podman(self, mounts: Iterable[api.Mount]) -> None:
        """Create missing volumes, because Podman ignores a mount's driver, options and labels."""
        named = [*filter(is_named_volume, mounts)]
        for mount in named if named and await is_podman(self._docker) else ():
            config = {
                "Name": mount.source,
                "Driver": mount.volume_driver or "local",
                "DriverOpts": dict(mount.volume_options),
                "Labels": {**mount.volume_labels, CLUSTER_LABEL: self._cluster_id},
            }
            # An existing volume stays as it is.
            await self._docker.volumes.create(config)  # pyright: ignore[reportUnknownMemberType]


def _digest(path: Path) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:12]


def _may_have_files(volume: api.Volume) -> bool:
    with suppress(OSError):  # Only root can look.
        if volume.driver == "local" and not volume.options:
            return not is_empty(Path(volume.mountpoint))
    return True


def _parse_volume(shown: dict[str, Any], *, in_use: bool) -> api.Volume:
    labels: dict[str, str] = shown.get("Labels") or {}
    return api.Volume(
        name=shown["Name"],
        driver=shown["Driver"],
        mountpoint=shown["Mountpoint"],
        created_at_ns=unix_ns(shown["CreatedAt"]) if shown.get("CreatedAt") else 0,
        labels={key: value for key, value in labels.items() if key != CLUSTER_LABEL},
        options=shown.get("Options") or {},
        in_use=in_use,
    )
