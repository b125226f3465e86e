"""Completes a generation that the managers have put in force (docs/design/data.md).

There is no way back. Each change sees from the disk whether it is done, so it survives a crash.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from pathlib import Path

from swarm import api
from swarm.host.disk import fsync_folder, write_durably
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.messages import copy_with
from swarm.worker.core.data.generations import list_ancestor_ids
from swarm.worker.runtime.rootfs import sync_file_system
from swarm.worker.volumes import places
from swarm.worker.volumes.copying.passes import RSYNC_FLAGS
from swarm.worker.volumes.copying.scratch import temporary_path
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.sandbox import Sandbox
from swarm.worker.volumes.sandboxed.changes import COPY, VOLUME
from swarm.worker.volumes.store import DATA, Store

# This file of a generation has the id of the older one that gets the replaced folders.
_KEEPER = ".keeper"
_CLEAR_FIRST = (
    f"find {COPY} -mindepth 1 -maxdepth 1 ! -name '{places.SPARE_PREFIX}*' -exec rm -rf {{}} + "
    '&& exec "$@"'
)


async def store_manifest(store: Store, manifest: api.Dataset) -> None:
    """Perform the effect StoreManifest."""
    key = manifest.generation.id
    if manifest.generation.is_in_pool and not store.is_marked_complete(key):
        await store.put_in_pool(key)
    await finish_in_thread(store.write_manifest, manifest)
    if store.is_pooled(key):
        await store.pool.open()
    if store.is_marked_complete(key):
        return
    for name in manifest.generation.takes:
        await _take_folder(store, manifest, name)
    if copies := await asyncio.to_thread(_list_copies, store, manifest):
        keeper_id = await finish_in_thread(_choose_keeper, store, manifest, copies)
        for volume in copies:
            await _put_in_place(store, key, keeper_id, volume)
    await finish_in_thread(store.mark_complete, key)


async def _take_folder(store: Store, manifest: api.Dataset, name: str) -> None:
    key, source_id = manifest.generation.id, manifest.generation.takes[name]
    if store.is_pooled(source_id):
        await store.pool.open()
    source, target = (store.data_of(one, name).parent for one in (source_id, key))
    if not await asyncio.to_thread(os.path.lexists, source):
        return
    if any(volume.name == name and places.path_of(volume) for volume in manifest.volumes):
        target = store.plain_entry_of(key, name)
    if not any(path.is_relative_to(store.pool.root) for path in (source, target)):
        await finish_in_thread(_rename, source, target)
        return
    # Nothing can be renamed into a subvolume, or out of it.
    if not await asyncio.to_thread((target / DATA).exists):
        async with temporary_path(target.with_name(".taking")) as partial:
            await _clone_folder(store, source, partial)
            await finish_in_thread(_rename, partial, target)
    await asyncio.to_thread(sync_file_system, target)
    store.remove(source_id, name)


async def _clone_folder(store: Store, source: Path, target: Path) -> None:
    """Durably copy a folder of the store. Within the pool, the copy shares the files' blocks."""
    is_clone = all(path.is_relative_to(store.pool.root) for path in (source, target))
    # Before Linux 5.18, a clone needs both folders in one mount.
    sandbox = Sandbox(
        writable={str(store.root): store.root},
        fills=[] if is_clone else [target.parent],
        is_urgent=True,
        may_idle=True,
    )
    command = ["cp", "--archive", "--reflink=auto", "-T", str(source), str(target)]
    exit_code, errors = await sandbox.run(command)
    if exit_code:
        raise StepFailed(f"Can't copy {source}: {errors[0]}")
    await asyncio.to_thread(sync_file_system, target)


def _list_copies(store: Store, manifest: api.Dataset) -> list[api.DatasetVolume]:
    """Return the volumes whose files are in the generation, but belong at a path of the node."""
    return [
        volume
        for volume in manifest.volumes
        if places.path_of(volume)
        and os.path.lexists(store.data_of(manifest.generation.id, volume.name).parent)
    ]


def _choose_keeper(store: Store, manifest: api.Dataset, copies: list[api.DatasetVolume]) -> str:
    """Return the id of the generation that gets the replaced folders, and never change it.

    That is the previous one. If the node doesn't have it, a retired one is made up.
    """
    key = manifest.generation.id
    if (record := store.folder_of(key) / _KEEPER).exists():
        return record.read_text()
    keeper_id = next(iter(list_ancestor_ids(manifest.generation)), key)
    previous, names, _ = store.read_generation(keeper_id)
    listed = {volume.name for volume in previous.volumes} if previous else set[str]()
    if any(volume.name not in listed - names for volume in copies):
        keeper_id = hashlib.sha256(key.encode()).hexdigest()[: len(key)]
        made_up = api.Dataset(volumes=copies, owner=manifest.owner)
        made_up.generation.MergeFrom(
            api.Generation(id=keeper_id, origin="replaced folders", is_retired=True)
        )
        made_up.generation.created_at_ns = manifest.generation.created_at_ns
        store.write_manifest(copy_with(made_up, id=manifest.id, node_id=manifest.node_id))
        store.mark_complete(keeper_id)
    write_durably(record, keeper_id.encode())
    return keeper_id


async def _put_in_place(store: Store, key: str, keeper_id: str, volume: api.DatasetVolume) -> None:
    """Move a folder's files to the keeper, and give the folder the generation's copy."""
    copy = store.data_of(key, volume.name)
    if not copy.parent.is_dir():
        raise StepFailed(f"The disk with {copy.parent.readlink()} is missing. Mount it again.")
    folder = await asyncio.to_thread(Path(places.path_of(volume)).resolve)
    if copy.exists():
        await asyncio.to_thread(places.check_no_mount_inside, volume.name, folder)
        top = await asyncio.to_thread(places.find_top, folder)
        can_rename = folder != top == await asyncio.to_thread(places.find_top, copy)
        if folder.exists():
            kept = await finish_in_thread(store.make_entry, keeper_id, volume.name, folder)
            if can_rename:
                await finish_in_thread(_rename, folder, kept)
            elif not kept.exists():
                await _copy_folder(folder, partial := kept.with_name("partial"), keeps_reserve=True)
                await finish_in_thread(_rename, partial, kept)
        await finish_in_thread(folder.parent.mkdir, parents=True, exist_ok=True)
        if can_rename:
            await finish_in_thread(_rename, copy, folder)
        else:
            await _copy_folder(copy, folder, keeps_reserve=False)
    await store.remove(key, volume.name)


def _rename(source: Path, target: Path) -> None:
    source.rename(target)
    fsync_folder(target.parent)
    fsync_folder(source.parent)


async def _copy_folder(source: Path, target: Path, *, keeps_reserve: bool) -> None:
    """Replace the files in `target` durably. A mount point needs this, as it can't be renamed."""
    is_file = await asyncio.to_thread(source.is_file)
    await finish_in_thread(lambda: target.touch() if is_file else target.mkdir(exist_ok=True))
    disk = target.parent if is_file else target
    sandbox = Sandbox(
        {VOLUME: source}, {COPY: target}, fills=[disk] * keeps_reserve, is_urgent=True
    )
    rsync = [find_program("rsync"), *RSYNC_FLAGS, f"--exclude=/{places.SPARE_PREFIX}*"]
    command = ["sh", "-c", _CLEAR_FIRST, "sh", *rsync, f"{VOLUME}/", f"{COPY}/"]
    in_place = ["sh", "-c", f"cp --preserve=all {VOLUME} {COPY} && sync {COPY}"]
    exit_code, errors = await sandbox.run(in_place if is_file else command)
    if exit_code:
        raise StepFailed(f"Can't copy {source} to {target}: {errors[0]}")
    await asyncio.to_thread(sync_file_system, disk)
