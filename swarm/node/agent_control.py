"""Passes a worker's calls about its own containers on to its agent (docs/design/containers.md)."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.host.background import Background
from swarm.host.sockets.unix_path import short_path
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.model.calls.local_calls import CONTROL_SOCKET

# A shared pool would remember a failed connection after the agent has restarted.
_OPTIONS = (("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1))
_NO_AGENT = "this node's agent doesn't answer. See `swarmctl info`"


async def call_agent(folder: Path, method: str, request: Any) -> Any:
    """Make a unary call to the agent whose state is in `folder`."""
    async with _connect(folder) as agent:
        return await getattr(agent, method)(request)


async def stream_from_agent(folder: Path, method: str, request: Any) -> AsyncGenerator[Any]:
    """Yield the agent's responses. For Attach, `request` is the stream of the client's input."""
    async with _connect(folder) as agent:
        background = Background()
        if method == "Attach":
            # An invalid first message raises its error here, so that the client receives it.
            first = await anext(request, api.AttachInput())
            call = agent.Attach()
            background.spawn(_forward_input(first, request, call))
        else:
            call = getattr(agent, method)(request)
        try:
            async for answer in call:
                yield answer
        finally:
            await background.cancel()


async def _forward_input(first: api.AttachInput, others: AsyncIterator[Any], call: Any) -> None:
    with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # The reader reports these.
        await call.write(first)
        with suppress(InvalidRequest):  # As on a manager, an invalid message ends the input.
            async for message in others:
                await call.write(message)
        await call.done_writing()


@asynccontextmanager
async def _connect(folder: Path) -> AsyncGenerator[Any]:
    """Yield a stub for the agent. Raise Unavailable if the agent isn't running."""
    try:
        with short_path(folder / CONTROL_SOCKET) as path:
            async with grpc.aio.insecure_channel(f"unix:{path}", _OPTIONS) as channel:
                yield ControlStub(channel)
    except FileNotFoundError:
        raise Unavailable(_NO_AGENT) from None
    except grpc.aio.AioRpcError as error:
        if error.code() == grpc.StatusCode.UNAVAILABLE:
            raise Unavailable(_NO_AGENT) from None
        raise
