"""Lists and removes the Docker volumes that this cluster uses."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import Any, cast

from aiodocker import Docker, DockerError

from swarm import api
from swarm.model.volumes import is_anonymous_name, is_named_volume
from swarm.worker.runtime.docker.contents import request_engine
from swarm.worker.runtime.docker.errors import describe_error, engine_errors, raise_for_status
from swarm.worker.runtime.docker.logs import unix_ns
from swarm.worker.runtime.docker.outside_writers import is_outside, match_writers
from swarm.worker.runtime.docker.podman import is_podman
from swarm.worker.runtime.driver import CLUSTER_LABEL, Identity, RuntimeRefused, TaskRun
from swarm.worker.runtime.mounts import check_inherits_nothing, is_on_local_disk, volume_names
from swarm.worker.runtime.volumes import Volumes, node_volume


class DockerVolumes(Volumes):
    """The `Volumes` interface, backed by Docker's volumes.

    Docker sets labels only when it creates a volume, so an existing volume can't be relabelled as
    ours. Instead, the folder `adopted` has a marker file for each volume of another cluster that
    one of our tasks has used. If several nodes share the engine, every volume needs such a marker.

    Docker can't remove a volume while a stopped container refers to it. So a volume that has moved
    to another node may stay as a name without a folder, and then counts as missing.
    """

    def __init__(
        self,
        docker: Docker,
        identity: Identity,
        adopted: Path,
        find_root: Callable[[], Awaitable[Path]],
    ) -> None:
        self._find_root = find_root
        self._docker = docker
        self._cluster_id = identity.cluster_id
        self._identity = identity
        self._adopted = adopted

    async def list(self) -> list[api.Volume]:
        ours = f"{CLUSTER_LABEL}={self._cluster_id}"
        async with engine_errors("list volumes"):
            found = await self._list_matching({"label": [ours]})
            unused = await self._list_matching({"label": [ours], "dangling": ["true"]})
        names = {volume["Name"] for volume in unused}
        return [_parse_volume(shown, in_use=shown["Name"] not in names) for shown in found]

    async def _list_matching(self, filters: dict[str, list[str]]) -> list[dict[str, Any]]:
        # aiodocker has no type annotations for its volume calls.
        answer = cast("dict[str, Any]", await self._docker.volumes.list(filters=filters))
        found: list[dict[str, Any]] = answer["Volumes"] or []
        return await asyncio.to_thread(lambda: [one for one in found if not _has_moved(one)])

    async def on_disk(self, names: Collection[str] | None = None) -> list[api.NodeVolume]:
        async with engine_errors("list volumes"):
            found = await self._list_matching({} if names is None else {"name": [*names]})
        return await asyncio.to_thread(self._on_disk, found, names)

    def _on_disk(
        self, found: list[dict[str, Any]], names: Collection[str] | None
    ) -> list[api.NodeVolume]:
        volumes: list[api.NodeVolume] = []
        for shown in found:
            name: str = shown["Name"]
            labels: dict[str, str] = shown.get("Labels") or {}
            # Docker's name filter is a pattern, so check for an exact match.
            if names is not None and name not in names:
                continue
            if self._is_relevant(name, labels, asked_for=names is not None) and _is_local(shown):
                volumes.append(node_volume(name, labels))
        return volumes

    def _is_relevant(self, name: str, labels: Mapping[str, str], *, asked_for: bool) -> bool:
        owner = labels.get(CLUSTER_LABEL)
        if owner is None and is_anonymous_name(name):
            return False
        if owner in (None, self._cluster_id) and not self._identity.shares_engine:
            return True
        if asked_for:
            self._adopted.mkdir(parents=True, exist_ok=True)
            (self._adopted / name).touch()
        return (self._adopted / name).exists()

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
                    raise RuntimeRefused(describe_error(error)) from None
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

    async def find_spare_folder(self) -> Path:
        # Docker would take a folder among its volumes for a volume, and `prune` would delete it.
        node = hashlib.sha256(os.fsencode(self._adopted)).hexdigest()[:12]
        return await self._find_root() / f"swarm-spare-{node}"

    async def inspect(self, name: str) -> api.Volume:
        async with engine_errors(f"inspect volume {name}"):
            try:
                volume = await self._docker.volumes.get(name)
                return _parse_volume(cast("dict[str, Any]", await volume.show()), in_use=False)
            except DockerError as error:
                if error.status != 404:
                    raise
        folder = await self._find_root() / "volumes" / name / "_data"
        return api.Volume(name=name, driver="local", mountpoint=str(folder))

    async def register(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        labels = {**labels, CLUSTER_LABEL: self._cluster_id}
        config = {"Name": name, "Labels": labels, "DriverOpts": dict(options)}
        async with engine_errors(f"create volume {name}"):
            await self._docker.volumes.create(config)  # pyright: ignore[reportUnknownMemberType]
            self._adopted.mkdir(parents=True, exist_ok=True)
            (self._adopted / name).touch()

    async def unregister(self, name: str) -> None:
        async with engine_errors(f"remove volume {name}"):
            try:
                volume = await self._docker.volumes.get(name)
                await volume.delete()
            except DockerError as error:
                if error.status not in (404, 409):
                    raise
            (self._adopted / name).unlink(missing_ok=True)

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

    async def renew_moved(self, names: Collection[str]) -> None:
        """Give volumes that have moved to another node an empty folder, so that tasks can start."""
        for name in names:
            folder = await self._find_root() / "volumes" / name / "_data"
            if _is_missing(folder):
                folder.mkdir(mode=0o755)


def _has_moved(shown: Mapping[str, Any]) -> bool:
    return shown["Driver"] == "local" and _is_missing(Path(shown["Mountpoint"]))


def _is_missing(folder: Path) -> bool:
    """Return True if a volume has no folder, and False if swarmd can't see Docker's files."""
    return os.access(folder.parent, os.X_OK) and not os.path.lexists(folder)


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


def _is_local(shown: Mapping[str, Any]) -> bool:
    return shown["Driver"] == "local" and is_on_local_disk(shown.get("Options") or {})
