"""Tests for the image requests that a manager sends to agents."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.image_pb2_grpc import (
    ImageNodeServicer,
    ImageNodeStub,
    add_ImageNodeServicer_to_server,
)
from swarm.manager import image_nodes
from swarm.manager.agents import Agents
from swarm.manager.api.services import images as servicer
from swarm.manager.errors import Unavailable
from swarm.manager.image_nodes import ImageNodes
from tests.support.waiting import WAIT_S

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path


@pytest.mark.usefixtures("virtual_time")
async def test_prune_reaches_all_nodes_after_user_stops_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(image_nodes, "NODE_WORK_S_MAX", 0.1)
    pruned = 0

    async def prune(*_: object, **__: object) -> api.PruneNodeResponse:
        nonlocal pruned
        await asyncio.sleep(0.05)
        pruned += 1
        return api.PruneNodeResponse(reclaimed_bytes=1)

    monkeypatch.setattr(image_nodes, "DiskNodeStub", lambda _: SimpleNamespace(Prune=prune))
    nodes = [api.Node(id=f"n{number}") for number in range(200)]
    for node in nodes:
        node.status.state = api.NODE_STATE_READY
        node.description.images.address = "127.0.0.1:1"
    manager = cast("Any", SimpleNamespace(store=SimpleNamespace(nodes=lambda: nodes)))
    agents = Agents(manager, lambda *_: grpc.aio.insecure_channel("127.0.0.1:1"))
    images = ImageNodes(manager, agents, cast("Any", None))
    reclaimed = sum((await images.prune_images(api.PruneNodeRequest())).values())
    assert reclaimed == pruned < len(nodes)
    async with asyncio.timeout(5):
        while pruned < len(nodes):  # noqa: ASYNC110 - the nodes say nothing of it
            await asyncio.sleep(0.01)


async def test_manager_waits_for_the_address_of_a_restarted_agent(tmp_path: Path) -> None:
    class Agent(ImageNodeServicer):
        async def Resolve(self, *_: Any) -> api.ResolveImagesResponse:  # type: ignore[override]
            return api.ResolveImagesResponse(images=[api.ResolvedImage(digest="sha256:1")])

    server = grpc.aio.server()
    add_ImageNodeServicer_to_server(Agent(), server)
    server.add_insecure_port(f"unix:{tmp_path}/new")
    await server.start()
    names = iter(["old", "old", "new"])

    def read_node(_: str) -> api.Node:
        node = api.Node()
        node.description.images.address = f"unix:{tmp_path}/{next(names)}"
        return node

    store = SimpleNamespace(node=read_node)
    manager = cast("Any", SimpleNamespace(store=store, node_id="own"))
    agents = Agents(manager, lambda address, _: grpc.aio.insecure_channel(address))
    images = ImageNodes(manager, agents, cast("Any", None))
    try:
        found = await images.ask_registries([api.ImageQuery(reference="web")])
    finally:
        await server.stop(0)
    assert found == [api.ResolvedImage(digest="sha256:1")]


async def test_image_is_shown_while_local_agent_is_stuck(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Stuck(ImageNodeServicer):
        async def Config(self, *_: Any) -> api.ImageConfigResponse:  # type: ignore[override]
            await asyncio.Event().wait()
            raise AssertionError

    monkeypatch.setattr(servicer, "_CONFIG_S", 0.1)
    server = grpc.aio.server()
    add_ImageNodeServicer_to_server(Stuck(), server)
    server.add_insecure_port(f"unix:{tmp_path}/agent")
    await server.start()

    @asynccontextmanager
    async def own() -> AsyncIterator[Any]:
        async with grpc.aio.insecure_channel(f"unix:{tmp_path}/agent") as channel:
            yield ImageNodeStub(channel)

    monkeypatch.setattr(servicer.images, "resolve", lambda *_: api.Image(id="sha256:1"))
    methods = servicer.ImageMethods(
        cast("Any", SimpleNamespace(store=None)), cast("Any", None), cast("Any", None)
    )
    monkeypatch.setattr(methods, "read", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(methods, "image_nodes", SimpleNamespace(local_agent=own))
    try:
        async with asyncio.timeout(WAIT_S):
            answer = await methods.GetImage(api.GetImageRequest(reference="web"), cast("Any", None))
    finally:
        await server.stop(0)
    assert answer.image.id == "sha256:1"


@pytest.mark.parametrize(("start_s", "waited_s"), [(0, 10), (121, 130), (9999, 300)])
async def test_call_waits_while_the_agent_starts(
    virtual_time, monkeypatch: pytest.MonkeyPatch, start_s: int, waited_s: int
) -> None:
    monkeypatch.setattr(image_nodes, "_AGENT_RETRY_S", 5)
    store = SimpleNamespace(node=lambda _: None)
    manager = cast("Any", SimpleNamespace(store=store, node_id="own"))
    began, unused = virtual_time(), cast("Any", None)
    images = ImageNodes(manager, unused, unused, lambda: virtual_time() < began + start_s)
    with pytest.raises(Unavailable):
        async with images.local_channel():
            pass
    assert round(virtual_time() - began) == waited_s
