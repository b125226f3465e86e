"""Calls the agents on many nodes on behalf of a user. Any manager can do this."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

import grpc.aio

from swarm import api
from swarm.daemon.background import Background
from swarm.manager.manager import Manager

log = logging.getLogger(__name__)

_CONCURRENT_CALLS = 32
_ERROR_LENGTH_MAX = 500

Answer = TypeVar("Answer")
OpenChannel = Callable[[str, str], grpc.aio.Channel]


class Agents:
    """Makes concurrent calls to agents. `open_channel` takes an address and a node id."""

    def __init__(self, manager: Manager, open_channel: OpenChannel) -> None:
        self._manager = manager
        self.open_channel = open_channel
        self._asking = Background()

    def addresses(self) -> dict[str, str]:
        """Return the agent address of every ready node, by node id."""
        return {
            node.id: node.description.images.address
            for node in self._manager.store.nodes()
            if node.status.state == api.NODE_STATE_READY and node.description.images.address
        }

    async def ask(
        self,
        addresses: Mapping[str, str],
        call: Callable[[grpc.aio.Channel, str], Awaitable[Answer]],
        within_s: float,
    ) -> dict[str, Answer]:
        """Run `call` for every node, and return the results that arrive in time by node id.

        Calls that are slower or still queued continue in the background.
        """
        turns = asyncio.Semaphore(_CONCURRENT_CALLS)
        answers: dict[str, Answer] = {}

        async def ask(node_id: str, address: str) -> None:
            async with turns, self.open_channel(address, node_id) as channel:
                try:
                    answers[node_id] = await call(channel, node_id)
                except grpc.aio.AioRpcError as error:
                    # The node's error may span several lines, but should take only one in the log.
                    said = " ".join((error.details() or "").split())[:_ERROR_LENGTH_MAX]
                    log.warning("node %s failed to do what a manager asked: %s", node_id, said)

        asking = [self._asking.spawn(ask(*place)) for place in addresses.items()]
        if asking:
            await asyncio.wait(asking, timeout=within_s)
        return dict(answers)
