"""Streams a backup from a running manager, to a user or to a manager's agent."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

import grpc.aio

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import READ_TIMEOUT_S, ControlRequests
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.orchestrator.images.image_placement import find_holders
from swarm.manager.core.store import View
from swarm.manager.core.store.snapshot import StoreImage
from swarm.manager.image_nodes import ImageNodes
from swarm.manager.manager import Manager
from swarm.manager.storage.backup import BackupError, BackupWriter, check_passphrase
from swarm.model.text import join_names


@dataclass
class BackupMethods(ControlRequests):
    image_nodes: ImageNodes

    async def Backup(
        self, request: api.BackupRequest, context: CallContext
    ) -> AsyncIterator[api.BackupResponse]:
        """Stream an encrypted snapshot of everything committed before the call, and the images."""
        try:
            check_passphrase(request.passphrase)
        except BackupError as error:
            raise InvalidRequest(str(error)) from None
        await self.read(context)
        self.require_cluster()
        image = self.manager.core.consensus.store_image()
        digests, warning = ([], "") if request.without_images else _find_images(self.store)
        writer = await asyncio.to_thread(BackupWriter, request.passphrase)
        yield api.BackupResponse(begins=True, data=writer.header)
        async for frame in _seal_store(writer, image):
            yield api.BackupResponse(data=frame)
        async for data in self._save_images(digests):
            yield api.BackupResponse(data=await asyncio.to_thread(writer.seal_images, data))
        yield api.BackupResponse(data=writer.seal_end(), warning=warning)

    async def _save_images(self, digests: Sequence[str]) -> AsyncIterator[bytes]:
        if not digests:
            return
        try:
            async with self.image_nodes.local_agent() as node:
                async for piece in node.Save(api.SaveImageRequest(references=digests)):
                    yield piece.data
        except grpc.aio.AioRpcError as error:
            raise FailedPrecondition(
                f"The images can't be saved: {error.details()}. To back up only the cluster's "
                "state, add --no-images."
            ) from None


async def save_state(manager: Manager, password: str) -> AsyncIterator[api.SaveStateResponse]:
    """Stream a backup without images, and name the images that belong to it."""
    await manager.read(READ_TIMEOUT_S)
    image = manager.core.consensus.store_image()
    digests, warning = _find_images(manager.store)
    writer = await asyncio.to_thread(BackupWriter, password)
    yield api.SaveStateResponse(data=writer.header, image_ids=digests, warning=warning)
    async for frame in _seal_store(writer, image):
        yield api.SaveStateResponse(data=frame)
    yield api.SaveStateResponse(data=writer.seal_end())


async def _seal_store(writer: BackupWriter, image: StoreImage) -> AsyncIterator[bytes]:
    """Encrypt one piece at a time on a thread, to limit memory use and keep the event loop free."""
    frames = writer.seal_store(image.serialised())
    while (frame := await asyncio.to_thread(next, frames, None)) is not None:
        yield frame


def _find_images(view: View) -> tuple[list[str], str]:
    """Return the digests of the images that can be saved, and a warning about the others."""
    held = {row.id for row in view.images() if any(find_holders(view, row))}
    lacking = [[*row.names, row.id][0] for row in view.images() if row.id not in held]
    warning = f"The backup lacks these images, as their nodes are down: {join_names(lacking)}."
    return [row.id for row in view.images() if row.id in held], warning if lacking else ""
