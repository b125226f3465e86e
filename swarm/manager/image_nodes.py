"""Forward image requests to an agent, usually the one on this manager's node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import grpc.aio

from swarm import api
from swarm.api.v1.disk_pb2_grpc import DiskNodeStub
from swarm.api.v1.image_pb2_grpc import ImageNodeStub
from swarm.manager.agents import Agents
from swarm.manager.core.dispatcher.image_peers import ImagePeers
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_NODE, HANG_TIMEOUT_S, NODE_WORK_S_MAX
from swarm.security.node_keys import NodeBundle
from swarm.security.tickets import issue_ticket

if TYPE_CHECKING:
    from swarm.api.v1.image_pb2_grpc import ImageNodeAsyncStub


Request = TypeVar("Request")


class Answering(Protocol):
    """The part of a gRPC call's interface that `Upload` needs."""

    async def initial_metadata(self) -> Any: ...


# Calls to agents time out quickly because a user is waiting. Slow nodes finish in the background.
_AGENT_CONNECT_S = 10.0
_AGENT_RETRY_S = 0.1
# The agent has its own, shorter timeout for registries. This one applies only if the agent hangs.
_RESOLVE_S = 30.0


class Upload(Generic[Request]):
    """A request stream. During `watch_call`, it ends as soon as the node responds or refuses."""

    def __init__(self, requests: AsyncIterator[Request]) -> None:
        self._requests = aiter(requests)
        self._answered = False

    def __aiter__(self) -> AsyncIterator[Request]:
        return self

    async def __anext__(self) -> Request:
        request = await anext(self._requests)
        if self._answered:
            raise StopAsyncIteration
        return request

    @contextmanager
    def watch_call(self, call: Answering) -> Generator[None]:
        listening = asyncio.create_task(self._await_response(call))
        try:
            yield
        finally:
            listening.cancel()

    async def _await_response(self, call: Answering) -> None:
        with suppress(grpc.aio.AioRpcError):
            await call.initial_metadata()
        self._answered = True


class ImageNodes:
    def __init__(
        self,
        manager: Manager,
        agents: Agents,
        bundle: Callable[[], NodeBundle],
        is_agent_starting: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_agent_starting = is_agent_starting
        self._manager = manager
        self._agents = agents
        self._bundle = bundle
        self._peers = ImagePeers()

    def choose_peers(self, image: api.Image, node_id: str) -> list[api.ImagePeerAddress]:
        return self._peers.find_peers(image, node_id, self._manager.store, time.monotonic())

    def ticket_for(self, node_id: str, pulled_key: str = "") -> bytes:
        """Issue a signed ticket that authorizes the node to download images from other nodes."""
        return issue_ticket(self._bundle(), node_id, now=datetime.now(UTC), pulled_key=pulled_key)

    @asynccontextmanager
    async def local_channel(self) -> AsyncGenerator[grpc.aio.Channel]:
        """Open a channel to this node's agent. Raise Unavailable if the agent doesn't start.

        A restarted agent may have another port. The store has the old one until it registers.
        """
        clock = asyncio.get_running_loop().time
        deadline, hung_at = clock() + _AGENT_CONNECT_S, clock() + HANG_TIMEOUT_S
        while clock() < min(deadline, hung_at):
            node = self._manager.store.node(self._manager.node_id) or api.Node()
            if address := node.description.images.address:
                async with self._agents.open_channel(address, node.id) as channel:
                    if await _try_connecting(channel, deadline):
                        yield channel
                        return
            await asyncio.sleep(_AGENT_RETRY_S)
            if self._is_agent_starting():
                deadline = clock() + _AGENT_CONNECT_S
        raise Unavailable("this node isn't ready to copy images yet")

    @asynccontextmanager
    async def local_agent(self) -> AsyncGenerator[ImageNodeAsyncStub]:
        async with self.local_channel() as channel:
            yield ImageNodeStub(channel)

    async def ask_registries(self, queries: list[api.ImageQuery]) -> list[api.ResolvedImage]:
        """Resolve tags through this node's agent. If the agent is down, every look-up fails."""
        try:
            async with self.local_agent() as node:
                request = api.ResolveImagesRequest(queries=queries)
                return list((await node.Resolve(request, timeout=_RESOLVE_S)).images)
        except (Unavailable, grpc.aio.AioRpcError) as error:
            why = error if isinstance(error, Unavailable) else error.details()
            said = f"The manager's node can't ask the registry ({why})."
            failed = api.ResolvedImage(failure=api.RESOLVE_FAILURE_UNREACHABLE, error=said)
            return [failed] * len(queries)

    async def prune_images(self, request: api.PruneNodeRequest) -> dict[str, int]:
        """Prune all ready nodes. Return the bytes freed by each node that answered in time."""

        async def prune(channel: grpc.aio.Channel, _: str) -> int:
            answer = await DiskNodeStub(channel).Prune(request, timeout=NODE_WORK_S_MAX)
            clamp_message(answer, FROM_NODE)
            return answer.reclaimed_bytes

        return await self._agents.ask(self._agents.addresses(), prune, NODE_WORK_S_MAX)


async def _try_connecting(channel: grpc.aio.Channel, deadline: float) -> bool:
    """Return True if the channel connects on its first try. `deadline` is in event loop time."""
    undecided = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            while (state := channel.get_state(try_to_connect=True)) in undecided:
                await channel.wait_for_state_change(state)
    return channel.get_state() == grpc.ChannelConnectivity.READY
