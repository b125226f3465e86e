"""Fills a new volume of the next generation, for `volume create --from`."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.transfers import ARCHIVE_SOURCE
from swarm.model.volumes import is_folder
from swarm.worker.runtime.oci.rootfs import sync_file_system
from swarm.worker.volumes import stalls
from swarm.worker.volumes.copying.pipe import ACCEPT_TIMEOUT_S
from swarm.worker.volumes.copying.snapshot import FolderCopy
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.sandbox import Sandbox, check_root, python_command
from swarm.worker.volumes.sandboxed import archives


class _Upload:
    """Connects the call that brings an archive with the step that unpacks it."""

    def __init__(self) -> None:
        self.chunks = asyncio.Future[AsyncIterator[bytes]]()
        self.is_awaited = asyncio.Event()
        # The result is an error, or empty.
        self.ended = asyncio.Future[str]()


class Importer:
    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self._upload_by_transfer_id = defaultdict[str, _Upload](_Upload)

    async def import_files(self, step: api.VolumeStep, progress: ReportProgress) -> None:
        """Make one pass of an ImportStep, or raise StepFailed."""
        check_root()
        store, name = self._inventory.store, step.volumes[0].name
        data = await finish_in_thread(store.make_entry, step.next_id, name)
        if step.import_files.source == ARCHIVE_SOURCE:
            await finish_in_thread(remove_tree, data)
            data.mkdir(mode=0o755)
            await self._unpack_upload(step.transfer_id, data, progress)
        else:
            progress("copying", 0, 0)
            original = await self._find_original(step)
            data.mkdir(exist_ok=True)
            work = store.make_memory_folder(step.transfer_id, name)
            copy = FolderCopy(step.import_files.source, original, data, work)
            await copy.make_pass(is_last=step.import_files.is_last)
            await self._find_original(step)  # A writer may have started during the pass.
        # This pass isn't repeated if the node loses its power before the generation is in force.
        await asyncio.to_thread(sync_file_system, data)

    async def _find_original(self, step: api.VolumeStep) -> Path:
        inventory, source = self._inventory, step.import_files.source
        if is_folder(source):
            folder = await inventory.resolve_folder(source, exists=True)
        elif step.import_files.is_in_dataset:
            folder = await inventory.find_volume(step.generation_id, source)
        elif "/" in source:
            key, name = source.split("/", 1)
            found = await inventory.find_data(key, [api.DatasetVolume(name=name, created=True)])
            folder = found[name]
        else:
            folder = await inventory.find_outside_data(source)
        await inventory.check_no_outside_writer({source: folder})
        return folder

    async def write_archive(self, transfer_id: str, chunks: AsyncIterator[bytes]) -> None:
        """Hand an archive to the transfer's step, and wait until it is unpacked."""
        upload = self._upload_by_transfer_id[transfer_id]
        with suppress(TimeoutError):
            await asyncio.wait_for(upload.is_awaited.wait(), ACCEPT_TIMEOUT_S)
        if not upload.is_awaited.is_set():
            self._upload_by_transfer_id.pop(transfer_id, None)
        if not upload.is_awaited.is_set() or upload.chunks.done():
            raise StepFailed("The node has no import that waits for an archive.")
        upload.chunks.set_result(chunks)
        if error := await asyncio.shield(upload.ended):
            raise StepFailed(error)

    async def _unpack_upload(self, transfer_id: str, data: Path, progress: ReportProgress) -> None:
        upload, error = self._upload_by_transfer_id[transfer_id], "The import was cancelled."
        upload.is_awaited.set()
        try:
            progress("waiting for the archive", 0, 0)
            if not (await asyncio.wait([upload.chunks], timeout=stalls.STALL_S))[0]:
                raise StepFailed("No archive has arrived. Try again.")
            await _unpack(upload.chunks.result(), data, progress)
            error = ""
        except StepFailed as failure:
            error = str(failure)
            raise
        finally:
            upload.ended.set_result(error)
            self._upload_by_transfer_id.pop(transfer_id, None)


async def _unpack(chunks: AsyncIterator[bytes], data: Path, progress: ReportProgress) -> None:
    async def count_chunks() -> AsyncIterator[bytes]:
        done_bytes = 0
        async for chunk in chunks:
            progress("unpacking", done_bytes := done_bytes + len(chunk), 0)
            yield chunk

    sandbox = Sandbox(writable={archives.TARGET: data}, fills=[data])
    command = python_command(archives.__name__, "unpack")
    exit_code, errors = await sandbox.run(command, stdin=count_chunks())
    if exit_code:
        raise StepFailed(f"Can't unpack the archive: {errors[-1]}.")
