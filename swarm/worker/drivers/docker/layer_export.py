"""Copies an image from Docker's folders into the node's store (docs/design/images.md).

A push would compress each new layer on one core, and `docker save` would copy the old layers too.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import accumulate
from pathlib import Path

from swarm.host.byte_stream import ByteStream, open_pipe
from swarm.host.consumer_thread import consume_in_thread
from swarm.host.programs import kill_on_exit
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import Descriptor, ImageDamaged
from swarm.model.limits import IMAGE_LAYERS_MAX
from swarm.worker.images.archive import stage_archive, write_stored
from swarm.worker.images.staging import StagedArchive
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime import jail


@asynccontextmanager
async def export_image(
    store: ImageStore,
    data_root: Path,
    image_id: str,
    diff_ids: Sequence[str],
    blob_by_diff_id: Mapping[str, str],
) -> AsyncGenerator[Callable[[], Descriptor]]:
    """Copy the layers that the store lacks, and yield a function that writes their image.

    `blob_by_diff_id` names the stored layers whose blobs have another digest. Raise ImageDamaged if
    Docker's folders don't yield the right digests, and OSError for an error of our disk.
    """
    if len(diff_ids) > IMAGE_LAYERS_MAX:
        raise ImageDamaged(f"it has more than {IMAGE_LAYERS_MAX} layers")
    layout = store.layout
    layout.blob_path(image_id)  # This call validates the digest.
    with layout.protect_blobs([image_id, *diff_ids, *blob_by_diff_id.values()]):
        known = {one: blob for one, blob in blob_by_diff_id.items() if layout.has_blob(blob)}
        blobs = [known.get(diff_id, diff_id) for diff_id in diff_ids]
        layers = zip(blobs, accumulate(diff_ids, _chain_layer), strict=True)
        chain_id_by_missing = {blob: chain for blob, chain in layers if not layout.has_blob(blob)}
        async with store.scratch_dir() as folder:
            staged = await _stage_files(
                data_root, [image_id, *chain_id_by_missing.values()], folder
            )
            await finish_in_thread(staged.store_blob, layout, image_id, image_id)
            for diff_id, chain_id in chain_id_by_missing.items():
                await finish_in_thread(staged.store_blob, layout, chain_id, diff_id)
        yield partial(write_stored, layout, image_id, blobs)


def _chain_layer(chain_id: str, diff_id: str) -> str:
    """Return the id of a layer on top of others. Source: the OCI image specification, "ChainID"."""
    return f"sha256:{hashlib.sha256(f'{chain_id} {diff_id}'.encode()).hexdigest()}"


async def _stage_files(data_root: Path, ids: Sequence[str], folder: Path) -> StagedArchive:
    command = jail.command_for(f"{__package__}.layer_packer", str(data_root), *ids)
    reading, writing = open_pipe()
    with closing(ByteStream(reading)) as pipe:
        try:
            process = await asyncio.create_subprocess_exec(
                *command, stdin=DEVNULL, stdout=writing, stderr=PIPE
            )
        finally:
            os.close(writing)

        async def read_chunks() -> AsyncIterator[bytes]:
            while data := await pipe.read_full():
                yield data
            _, error = await process.communicate()
            if process.returncode:
                raise ImageDamaged(error.decode(errors="replace") or "its reader was killed")

        async with kill_on_exit(process):
            return await consume_in_thread(partial(stage_archive, folder=folder), read_chunks())
