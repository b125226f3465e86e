"""Reads a cluster's backup from a file or from a target, for `cluster restore`.

The images are stored before the cluster exists. So they need no agent, and a failure leaves no
half-restored cluster. See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import ImageDamaged, Layout
from swarm.manager.core.cluster.recovery import choose_backup
from swarm.manager.core.controlapi.data.backup_targets import check_keys, check_s3_location
from swarm.manager.storage.backup import Backup, BackupReader, list_spellings
from swarm.model.transfers import STATE_REPOSITORY
from swarm.node.errors import NodeError
from swarm.node.state import StateFolder
from swarm.worker.volumes.outcome import StepFailed

if TYPE_CHECKING:
    from swarm.worker.volumes.backups.restic import Restic

_WITHOUT_IMAGES = "Nothing was changed. To restore all the rest, add --no-images."


@dataclass(frozen=True, slots=True)
class Source:
    """A backup that has been read and verified."""

    backup: Backup
    # An image archive or an OCI layout.
    images: Path | None
    # The other fields are set if the backup comes from a target. See `recovery.Restore.target`.
    stored: api.VolumeBackup | None = None
    target: api.BackupTarget | None = None
    target_folder: Path | None = None

    @property
    def backup_id(self) -> str:
        return self.stored.id if self.stored else self.backup.id

    def install_files(self, folder: StateFolder) -> None:
        """Give the node the images and the target's folder, or raise NodeError. This blocks."""
        if self.target and self.target_folder:
            _link_target(folder.backups / self.target.name, self.target_folder)
        if self.images:
            try:
                _install_images(self.images, Layout(folder.images), len(self.backup.store.images()))
            except (ImageDamaged, OSError) as error:
                reason = error.strerror if isinstance(error, OSError) else error
                raise NodeError(
                    f"The images can't be restored: {str(reason).rstrip('.')}. {_WITHOUT_IMAGES}"
                ) from None


@asynccontextmanager
async def open_source(
    settings: api.RestoreSettings, chunks: AsyncIterator[bytes], folder: StateFolder
) -> AsyncGenerator[Source]:
    """Read the backup from `chunks`, or from the target that the settings name.

    Raise BackupError, NodeError or InvalidRequest.
    """
    folder.downloads.mkdir(mode=0o700, exist_ok=True)
    work = Path(mkdtemp(dir=folder.downloads))
    try:
        if settings.location:
            yield await _download(settings, work)
        else:
            archive = None if settings.without_images else work / "images.tar"
            backup = await _decrypt(settings, chunks, archive)
            yield Source(backup, archive if archive and archive.stat().st_size else None)
    finally:
        await finish_in_thread(remove_tree, work)


async def is_same_backup(
    settings: api.RestoreSettings, chunks: AsyncIterator[bytes], backup_id: str
) -> bool:
    """Return True if the request may mean the backup with this id.

    It needn't be a target's latest, because the restored cluster makes backups too.
    """
    if not settings.location:
        return (await _decrypt(settings, chunks, None)).id == backup_id
    with _as_node_errors():
        _, found = await _list_backups(settings)
    return backup_id.startswith(settings.backup_id) and any(one.id == backup_id for one in found)


async def _decrypt(
    settings: api.RestoreSettings, chunks: AsyncIterator[bytes], archive: Path | None
) -> Backup:
    with (archive or Path(os.devnull)).open("wb") as images:
        reader = BackupReader(settings.passphrase, images)
        async for data in chunks:
            await asyncio.to_thread(reader.feed, data)
    return reader.finish()


async def _download(settings: api.RestoreSettings, work: Path) -> Source:
    from swarm.worker.images.archive import read_chunks
    from swarm.worker.volumes.backups.state import IMAGES, STATE, download_part

    with _as_node_errors():
        restic, found = await _list_backups(settings, work)
        stored = choose_backup(found, settings.backup_id)
        state = await download_part(restic, stored.id, STATE, work)
    backup = await _decrypt(settings, read_chunks(state), None)
    if backup.store.get_by_name(api.BackupTarget, stored.target_name) is None:
        raise NodeError(f"Backup {stored.id[:8]} doesn't know its own target. Name another backup.")
    images = None
    if not settings.without_images:
        with _as_node_errors(f" {_WITHOUT_IMAGES}"):
            images = await download_part(restic, stored.id, IMAGES, work)
    folder = _folder_of(settings)
    target = api.BackupTarget(name=stored.target_name)
    if folder is None:
        target.location = settings.location.rstrip("/")
        target.secrets.environment.update(settings.environment)
    return Source(backup, images, stored, target, folder)


def _folder_of(settings: api.RestoreSettings) -> Path | None:
    return Path(settings.location).resolve() if settings.location.startswith("/") else None


async def _list_backups(
    settings: api.RestoreSettings, cache: Path | None = None
) -> tuple[Restic, list[api.VolumeBackup]]:
    """Open the target with the spelling of the password that fits, and list its backups."""
    from swarm.worker.volumes.backups.restic import WrongPassword

    usual, other = (
        _open_target(settings, one, cache) for one in list_spellings(settings.passphrase)
    )
    try:
        return usual, await usual.read_backups()
    except WrongPassword:
        return other, await other.read_backups()


def _open_target(settings: api.RestoreSettings, password: str, cache: Path | None) -> Restic:
    # Only a restore needs restic's modules in this process.
    from swarm.worker.volumes.backups.restic import Restic
    from swarm.worker.volumes.backups.state import with_state_key

    location = settings.location.rstrip("/")
    check_keys(settings.environment)
    repository = api.Repository(
        name=STATE_REPOSITORY, password=password, environment=settings.environment
    )
    if (folder := _folder_of(settings)) is None:
        check_s3_location(location, "a file or folder")
        repository.s3_location = location
    elif not (folder / STATE_REPOSITORY).is_dir():
        raise NodeError(
            f"{location} has no folder {STATE_REPOSITORY}. Give the folder of a default target, "
            "such as /var/lib/swarm/worker/backups/NAME."
        )
    repository.target_name = location
    return Restic(with_state_key(repository), None, "restore", cache, folder=folder)


@contextmanager
def _as_node_errors(advice: str = "") -> Generator[None]:
    from swarm.worker.volumes.backups.restic import KeysRefused, WrongPassword

    try:
        yield
    except WrongPassword:
        raise NodeError(
            "The password doesn't open the cluster's backups in this target. If it is the right "
            f"one, somebody has replaced the repository {STATE_REPOSITORY}. Nothing was changed."
        ) from None
    except KeysRefused as error:
        raise NodeError(f"{error.finding} Check the keys in the --env-file.") from None
    except StepFailed as error:
        raise NodeError(f"{error}{advice}") from None


def _link_target(place: Path, folder: Path) -> None:
    """Make the agent serve a target's folder, wherever the user has put it."""
    if place.resolve() == folder:
        return
    if place.exists():
        raise NodeError(
            f"This machine has other backups of target {place.name} in {place}. Restore from that "
            "folder, or move it away."
        )
    place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    place.symlink_to(folder)


def _install_images(source: Path, layout: Layout, count: int) -> None:
    """Copy a backup's images into the layout. The backup's store has `count` of them."""
    if source.is_dir():
        downloaded = Layout(source)
        descriptors = downloaded.read_index()
        for digest in downloaded.reachable_blobs(descriptors):
            path = downloaded.blob_path(digest)
            with path.open("rb") as blob:
                layout.write_blob(blob, digest)
            path.unlink()
    else:
        from swarm.worker.images.archive import load_archive

        descriptors = [image.descriptor for image in load_archive(layout, source, count)]
    layout.pin_image(*descriptors)
