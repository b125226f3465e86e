"""Finds, lists and removes this node's volumes, both in generations and in the runtime."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from swarm import api
from swarm.host.trees import file_stats, tree_bytes
from swarm.model.calls.rejections import ErrorKind, volume_in_use_message
from swarm.model.text import format_count, truncate_id
from swarm.model.transfers import name_volumes
from swarm.model.volumes import binds_folder, describe_volume, is_folder
from swarm.worker.core.data.volumes import check_missing
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import (
    NODE_LABEL,
    RuntimeFailed,
    RuntimeRefused,
    RunVolume,
    TaskRun,
)
from swarm.worker.runtime.mounts import is_on_local_disk
from swarm.worker.runtime.volumes import Volumes
from swarm.worker.volumes import places
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.snapshot_sizes import measure_snapshots
from swarm.worker.volumes.store import Store

# The manager waits 4 seconds for a removal. Without an answer, it keeps the volume's row.
_DELETE_WAIT_S = 2.0


class AgentView(Protocol):
    """The part of `AgentCore` that says which data is in use."""

    @property
    def tasks(self) -> Mapping[str, TaskStateMachine]: ...

    @property
    def datasets(self) -> Mapping[str, api.Dataset]: ...

    @property
    def pending_generations(self) -> dict[str, str]: ...

    @property
    def pairs(self) -> Mapping[str, api.StandbyPair]: ...

    @property
    def copies(self) -> Mapping[str, api.StandbyCopy]: ...

    def is_removable(self, generation_id: str) -> bool: ...

    def accepts_copy(self, node_id: str, label: api.CopyLabel) -> bool: ...

    def find_copied_dataset(self, dataset_id: str) -> api.Dataset | None: ...

    def wants_snapshots(self, dataset_id: str) -> bool: ...

    def list_spare_snapshots(self) -> list[api.VolumeBackup]: ...

    def grant_leases(self, node_id: str, request: api.Leases) -> api.Leases: ...


def measure_copy_ages(agent: AgentView) -> dict[str, int]:
    """Map a dataset's id to the age of the copy that the node has received, in nanoseconds."""
    now_ns = time.time_ns()
    return {key: max(0, now_ns - copy.taken_at_ns) for key, copy in agent.copies.items()}


class Inventory:
    """The folder `state` has swarmd's own files, which no transfer may read or replace."""

    def __init__(self, store: Store, volumes: Volumes, agent: AgentView, state: Path) -> None:
        self.store = store
        self.agent = agent
        self._volumes = volumes
        self._state = state

    async def provide_folders(self, run: TaskRun) -> TaskRun:
        """Add the volumes' paths to a task. Raise RuntimeRefused if one must not start empty."""
        volumes = tuple(map(self._add_folder, run.volumes))
        stored = [volume for volume in volumes if volume.folder]
        pooled_ids = set(filter(self.store.is_pooled, (one.generation_id for one in stored)))
        if pooled_ids and (error := await self.store.pool.check()):
            raise RuntimeFailed(error)
        if missing := await asyncio.to_thread(
            lambda: [volume for volume in stored if not Path(volume.folder).is_dir()]
        ):
            outside = await self._volumes.list_outside()
            for volume in missing:
                check_missing(volume, outside, run.container.labels.get(NODE_LABEL, "NODE"))
            for key in pooled_ids:  # The subvolume is missing if the pool was lost.
                await self.store.put_in_pool(key)
        return replace(run, volumes=volumes)

    def _add_folder(self, volume: RunVolume) -> RunVolume:
        if not volume.is_in_generation:
            return volume
        return volume._replace(folder=str(self.store.data_of(volume.generation_id, volume.name)))

    async def list_volumes(self) -> list[api.Volume]:
        """Return the runtime's volumes, and those of the generations that are in force."""
        found = await self._volumes.list()
        for key, dataset in list(self.agent.datasets.items()):
            for row in (row for row in dataset.volumes if not places.path_of(row)):
                data = self.store.data_of(key, row.name)
                if data.is_dir():
                    volume = api.Volume(
                        name=row.name,
                        driver="local",
                        mountpoint=str(data),
                        created_at_ns=data.parent.stat().st_mtime_ns,
                        labels=row.labels,
                        in_use=bool(self._list_users(key, row.name)),
                        generation_id=key,
                    )
                    found.append(volume)
        return found

    def _list_users(self, generation_id: str, name: str) -> list[str]:
        return [
            machine.id
            for machine in self.agent.tasks.values()
            if machine.needs_volumes
            if any((v.generation_id, v.name) == (generation_id, name) for v in machine.task.volumes)
        ]

    async def remove(self, place: api.VolumePlace) -> int | None:
        """Delete a volume or a whole generation, and return the bytes freed if they are known."""
        key, name = place.generation_id, place.name
        if not key:
            return await self._volumes.remove(name)
        if not name and not self.agent.is_removable(key):
            raise RuntimeRefused(f"Generation {truncate_id(key)} is in use.")
        if users := self._list_users(key, name):
            raise RuntimeRefused(volume_in_use_message(name, users), kind=ErrorKind.IN_USE)
        rows = self.agent.datasets.get(key, api.Dataset()).volumes
        if not is_folder(name) and any(row.name == name and row.device for row in rows):
            return await self._volumes.remove(name)
        # The store has renamed the folder, so the volume is gone even if many files remain.
        deletion = self.store.remove(key, name)
        await asyncio.wait([deletion], timeout=_DELETE_WAIT_S)
        return deletion.result() if deletion.done() else None

    def measure_generation(self, generation_id: str) -> api.GenerationView:
        """Return a generation's volumes, size and latest write. This call blocks."""
        manifest, names, _ = self.store.read_generation(generation_id)
        folders = {name: self.store.data_of(generation_id, name) for name in names}
        if manifest is not None and not manifest.generation.is_retired:
            folders |= {v.name: Path(path) for v in manifest.volumes if (path := places.path_of(v))}
        view = api.GenerationView(id=generation_id, volumes=sorted(folders))
        for size_bytes, found in (one for top in folders.values() for one in file_stats(top)):
            view.size_bytes += size_bytes
            with suppress(ValueError):  # A task can give its files any time.
                view.written_at_ns = max(view.written_at_ns, found.st_mtime_ns)
        return view

    def measure_space(self) -> tuple[dict[str, int], list[api.DiskItem]]:
        """Return each volume's bytes, and items for other generations and snapshots. It blocks."""
        bytes_by_volume: dict[str, int] = {}
        others: list[api.DiskItem] = []
        # Maps a dataset's id to its subvolumes whose blocks are counted already.
        counted: dict[str, list[Path]] = {}
        found = self.store.list_generations()
        for key in sorted(found, key=lambda key: key not in self.agent.datasets):
            manifest, names, _ = found[key]
            sizes = {name: tree_bytes(self.store.data_of(key, name)) for name in sorted(names)}
            size_bytes, live = sum(sizes.values()), self.store.pool.live_of(key)
            if manifest is not None and self.store.is_pooled(key):
                if relatives := counted.setdefault(manifest.id, []):
                    size_bytes = measure_snapshots([live], relatives)
                relatives.append(live)
            if key in self.agent.datasets:
                bytes_by_volume |= sizes
            elif sizes:
                item = api.DiskItem(kind=api.DISK_ITEM_KIND_VOLUME, size_bytes=size_bytes)
                item.name = f"{name_volumes(sizes)} (generation {truncate_id(key)})"
                item.in_use = True  # Pruning never removes a generation.
                others.append(item)
        return bytes_by_volume, others + list(self._measure_snapshots())

    def _measure_snapshots(self) -> Iterator[api.DiskItem]:
        store, pool = self.store, self.store.pool
        manifests = [one.manifest for one in store.list_generations().values() if one.manifest]
        for key, snapshots in sorted(store.snapshots.peek_all().items()):
            paths = [store.snapshots.path_of(key, one.id) for one in snapshots]
            own = [row for row in manifests if row.id == key]
            others = {pool.live_of(row.generation.id) for row in own}
            others |= set(filter(btrfs.is_subvolume, pool.copies_of(key).iterdir())) - {*paths}
            item = api.DiskItem(kind=api.DISK_ITEM_KIND_SNAPSHOTS, id=key, in_use=True)
            item.name = f"{format_count(len(paths), 'snapshot')} of "
            item.name += name_volumes(snapshots[-1].volumes)
            item.size_bytes = measure_snapshots(paths, others)
            owner = next((row.owner for row in own), None) or self._find_copied_owner(key)
            item.stacks.extend([owner.name] if owner.is_stack else [])
            yield item

    def _find_copied_owner(self, dataset_id: str) -> api.DatasetOwner:
        return (self.agent.find_copied_dataset(dataset_id) or api.Dataset()).owner

    async def find_outside_writers(
        self, names: Iterable[str], volumes: Iterable[api.TaskVolume]
    ) -> dict[str, str]:
        """Map those of a task's `volumes` that have these names to an outside container."""
        name_by_place = {name: name for name in names}
        for volume in volumes:
            if volume.generation_id and name_by_place.get(volume.name):
                dataset = self.agent.datasets.get(volume.generation_id, api.Dataset())
                for row in (row for row in dataset.volumes if row.name == volume.name):
                    del name_by_place[row.name]
                    name_by_place[str(self._path_of(volume.generation_id, row))] = row.name
        found = await self._volumes.find_outside_writers(name_by_place)
        return {name_by_place[place]: container for place, container in found.items()}

    async def check_no_outside_writer(self, folder_by_name: Mapping[str, Path]) -> None:
        """Raise StepFailed if a container outside the cluster writes to one of the folders."""
        name_by_path = {str(folder): name for name, folder in folder_by_name.items()}
        for path, container in (await self._volumes.find_outside_writers(name_by_path)).items():
            raise StepFailed(
                f"Container {container} writes to {describe_volume(name_by_path[path])}, and is "
                "not part of the cluster. Stop it, and try again."
            )

    def _path_of(self, generation_id: str, volume: api.DatasetVolume) -> Path:
        return Path(places.path_of(volume) or self.store.data_of(generation_id, volume.name))

    async def find_data(
        self, generation_id: str, volumes: Iterable[api.DatasetVolume]
    ) -> dict[str, Path]:
        """Return the folder of each volume that has one. Raise StepFailed if data is missing."""
        folders: dict[str, Path] = {}
        for volume in volumes:
            self.store.data_of(generation_id, volume.name)  # A restore needs a valid name.
            if path := places.path_of(volume):
                folders[volume.name] = await self.resolve_folder(
                    path, exists=True, may_be_file=is_folder(volume.name)
                )
            elif (data := self.store.data_of(generation_id, volume.name)).is_dir():
                folders[volume.name] = data
            elif volume.created:
                what = describe_volume(volume.name)
                raise StepFailed(f"The {what} is missing on the node. It should be in {data}.")
        return folders

    async def find_volume(self, generation_id: str, name: str) -> Path:
        """Return the folder of a volume whose generation is in force, or raise StepFailed."""
        rows = self.agent.datasets.get(generation_id, api.Dataset()).volumes
        if not (found := await self.find_data(generation_id, [r for r in rows if r.name == name])):
            raise StepFailed(f"The {describe_volume(name)} has no files on the node yet.")
        return found[name]

    async def find_outside_data(self, name: str) -> Path:
        """Return the folder with the files of one of the runtime's volumes, or raise StepFailed."""
        volume = await self._volumes.inspect(check_name(name))
        is_bind = binds_folder(volume.options)
        is_local = await asyncio.to_thread(is_on_local_disk, volume.options)
        if volume.driver != "local" or not is_local or (volume.options and not is_bind):
            raise StepFailed(
                f"The {describe_volume(name)} has a driver or options, so its files are stored "
                "elsewhere. Copy them yourself."
            )
        folder = Path(volume.options.get("device", "") if is_bind else volume.mountpoint)
        if not folder.is_absolute() or not await asyncio.to_thread(folder.is_dir):
            raise StepFailed(f"The node has no {describe_volume(name)}, or its folder is missing.")
        return folder

    async def resolve_folder(self, path: str, *, exists: bool, may_be_file: bool = False) -> Path:
        """Follow the links in a node's path. Raise StepFailed if it isn't a folder of user data."""
        volumes = await self.list_volumes()
        return await asyncio.to_thread(
            places.resolve_folder,
            path,
            volumes,
            [self._state],
            exists=exists,
            may_be_file=may_be_file,
        )

    async def find_replaceable(self, volumes: Iterable[api.DatasetVolume]) -> dict[str, Path]:
        """Return the node's folders of these volumes. Raise StepFailed if one can't be replaced."""
        folders: dict[str, Path] = {}
        for volume in filter(places.path_of, volumes):
            folders[volume.name] = await self.resolve_folder(
                places.path_of(volume), exists=False, may_be_file=is_folder(volume.name)
            )
            await asyncio.to_thread(places.check_no_mount_inside, volume.name, folders[volume.name])
        if folders:
            await self.check_no_outside_writer(folders)
        return folders
