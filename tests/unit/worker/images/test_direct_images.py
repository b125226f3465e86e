"""Loads and saves images through the SDK, with a plain gRPC server in the place of swarmd."""

from __future__ import annotations

import asyncio
import io
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.client import Client, SwarmError
from swarm.client.operations.images.images import load_lines
from swarm.host.background import cancel_and_wait
from swarm.images.layout import Layout
from swarm.model.calls.direct_streams import stream_socket_of
from swarm.worker.api.images import ImageNode
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.driver import RuntimeRefused

_CONTENT = bytes(range(251)) * 20_000


class Node(ControlServicer):
    """Passes calls to an agent, and counts the bytes that it relays."""

    def __init__(self, folder: Path) -> None:
        self.socket = folder / "swarmd.sock"
        self.client = Client.from_env({}, hosts=[f"unix://{self.socket}"])
        self.store, self.streams = ImageStore(Layout(folder / "images")), DirectStreams()
        self._agent = ImageNode(Mock(), Mock(store=self.store), Mock(), self.streams)
        self.relayed_bytes = 0

    def _count(self, message: Any) -> Any:
        self.relayed_bytes += message.ByteSize()
        return message

    async def LoadImage(self, request_iterator: Any, context: Any) -> Any:  # type: ignore[override]
        try:
            return await self._agent.Load((self._count(r) async for r in request_iterator), context)
        except RuntimeRefused as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))

    async def SaveImage(self, request: Any, context: Any) -> AsyncIterator[Any]:  # type: ignore[override]
        async for answer in self._agent.Save(request, context):
            yield self._count(answer)

    async def load(self, archive: bytes) -> list[str]:
        return await asyncio.to_thread(list, load_lines(self.client, io.BytesIO(archive)))


@asynccontextmanager
async def open_node(*, is_direct: bool) -> AsyncGenerator[Node]:
    with tempfile.TemporaryDirectory() as folder:  # A socket's path must be short.
        node, server = Node(Path(folder)), grpc.aio.server()  # type: ignore[abstract]
        add_ControlServicer_to_server(node, server)
        server.add_insecure_port(f"unix:{node.socket}")
        path = Path(stream_socket_of(str(node.socket)))
        serving = asyncio.create_task(node.streams.serve(path)) if is_direct else None
        await server.start()
        await asyncio.sleep(0)
        try:
            yield node
        finally:
            node.client.close()
            await server.stop(None)
            await cancel_and_wait(serving)


@pytest.mark.parametrize("is_direct", [True, False])
async def test_archive_bypasses_swarmd_if_the_agent_listens(is_direct: bool, tmp_path: Path):
    write_archive(tmp_path / "a.tar", "web:1", [Entry("big", _CONTENT)], {})
    async with open_node(is_direct=is_direct) as node:
        assert await node.load((tmp_path / "a.tar").read_bytes()) == ["Loaded image: web:1"]
        (digest,) = node.store.pinned_digests()
        answers: list[api.SaveImageResponse] = await asyncio.to_thread(
            list, node.client.images.save([f"web:2={digest}"])
        )
        saved = b"".join(answer.data for answer in answers)
        assert _CONTENT in saved
        assert await node.load(saved) == ["Loaded image: web:2"]
        assert node.store.pinned_digests() == [digest]
        assert (node.relayed_bytes < 1000) == is_direct


async def test_refusal_reaches_a_client_that_is_still_sending():
    async with open_node(is_direct=True) as node:
        with pytest.raises(SwarmError, match="not a tar archive"):
            await node.load(_CONTENT * 5)
