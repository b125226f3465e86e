"""Backs up a cluster's state and images to a target, and downloads them again.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.images.layout import Descriptor, ImageDamaged, Layout
from swarm.images.room import check_more
from swarm.model.messages import copy_with
from swarm.model.text import join_names
from swarm.model.transfers import STATE_REPOSITORY
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import manager_channel
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.backups.keys import prepare_repository
from swarm.worker.volumes.backups.restic import Restic
from swarm.worker.volumes.backups.tags import stored_path
from swarm.worker.volumes.backups.upkeep import Upkeep
from swarm.worker.volumes.copying.passes import measure_volume
from swarm.worker.volumes.outcome import ReportProgress, StepFailed

# A backup has a file in the format of `cluster backup`, and an OCI layout.
STATE, IMAGES = "state", "images"
_SAVE_TIMEOUT_S = 600.0  # This limit applies only if a manager hangs.
_OPTIONS = (("grpc.max_receive_message_length", -1),)


def with_state_key(repository: api.Repository) -> api.Repository:
    """Return the repository with a password that opens no other one.

    The user's password also opens the repositories whose master keys the workers know.
    """
    key = hmac.digest(repository.password.encode(), STATE_REPOSITORY.encode(), "sha256")
    return copy_with(repository, password=key.hex(), key_hint="")


async def back_up_state(
    step: api.BackUpStateStep,
    owner: Restic,
    images: NodeImages,
    bundle: NodeBundle,
    hostname: str,
    progress: ReportProgress,
) -> api.StepResult:
    """Upload the state and the images, and expire old backups. Raise StepFailed.

    `owner` has the user's password.
    """
    repository = with_state_key(step.repository)
    prepare = api.PrepareRepositoryStep(
        key=repository.password,
        key_hint=step.key_hint,
        use=api.REPOSITORY_USE_BACKUP,
        last_backup_id=step.last_backup_id,
    )
    prepared = await prepare_repository(owner, prepare)
    if prepared.error:
        prepared.error = (
            f"Repository {repository.target_name}/{repository.name} may have been swapped, or was "
            "made with another password. Put the right one back, or move this one away so that the "
            "next backup creates a new one."
        )
        return prepared
    restic = owner.with_password(repository.password, prepared.key_ids.of_key)
    async with images.store.scratch_dir() as folder:
        upkeep = Upkeep(step, restic, progress, prepared.is_repository_new)
        await upkeep.check()
        backup = api.VolumeBackup(
            taken_at_ns=time.time_ns(),
            series=step.series,
            hostname=hostname,
            cluster_id=bundle.identity.cluster_id,
            target_name=repository.target_name,
        )
        progress("reading the state", 0, 0)
        saved = await _save_state(images.managers(), bundle, step.repository, folder / STATE)
        progress("fetching images", 0, 0)
        warning = await _link_images(images, saved.image_ids, Layout(folder / IMAGES))
        sizes = {STATE_REPOSITORY: await measure_volume(folder)}
        reading = "--force" if upkeep.has_found_damage else "--ignore-inode"
        upload = partial(
            restic.upload, {STATE_REPOSITORY: folder}, sizes, backup, progress, reading=reading
        )
        result = await upkeep.finish(await upkeep.upload(upload))
    result.MergeFrom(prepared)
    result.warning = " ".join(filter(None, (saved.warning, warning, result.warning)))
    return result


async def download_part(restic: Restic, backup_id: str, part: str, work: Path) -> Path:
    """Download STATE or IMAGES to a folder below `work`, and return its path."""
    (target := work / part).mkdir()
    name = f"{STATE_REPOSITORY}/{part}"
    await restic.restore(backup_id, [name], target, with_holes=False)
    if not (path := target / stored_path(name).lstrip("/")).exists():
        raise StepFailed(f"Backup {backup_id[:8]} has no {part}.")
    return path


async def _save_state(
    managers: Sequence[str], bundle: NodeBundle, repository: api.Repository, path: Path
) -> api.SaveStateResponse:
    """Write the encrypted state that any manager sends, and return its response without data."""
    request, reason = api.SaveStateRequest(password=repository.password), "none is known"
    for address in managers:
        saved = api.SaveStateResponse()
        try:
            async with manager_channel(address, bundle, _OPTIONS) as channel:
                with path.open("wb") as file:
                    call = ManagersStub(channel).SaveState(request, timeout=_SAVE_TIMEOUT_S)
                    async for response in call:
                        check_more(path.parent, len(response.data), "the cluster's state")
                        await asyncio.to_thread(file.write, response.data)
                        saved.MergeFrom(copy_with(response, data=b""))
        except grpc.aio.AioRpcError as error:
            reason = error.details() or error.code().name
        else:
            return saved
    raise StepFailed(f"No manager has sent the cluster's state ({reason}).")


async def _link_images(images: NodeImages, digests: Sequence[str], copy: Layout) -> str:
    """Fill a layout with hard links to the images' blobs. Return a warning about missing ones."""
    store = images.store
    error_by_digest: dict[str, str] = {}
    linked: list[Descriptor] = []

    def link_image(digest: str) -> None:
        descriptor = store.get_descriptor(digest)
        for blob in store.layout.needed_blobs(descriptor):
            if not (path := copy.blob_path(blob)).exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                os.link(store.layout.blob_path(blob), path)
        linked.append({key: value for key, value in descriptor.items() if key != "annotations"})

    for digest in digests:
        try:
            await images.fetcher.ensure_image(digest)
            await store.layout.run_locked(partial(link_image, digest))
        except (RuntimeFailed, RuntimeRefused, ImageDamaged, FileNotFoundError) as error:
            error_by_digest[digest] = str(error).rstrip(".")
    await asyncio.to_thread(copy.write_index, linked)
    if not error_by_digest:
        return ""
    names = join_names([digest.partition(":")[2][:12] for digest in error_by_digest])
    return f"The backup lacks the images {names} ({next(iter(error_by_digest.values()))})."
