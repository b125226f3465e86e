"""The agents of nodes, which a manager asks on a user's behalf: of all nodes, whoever leads."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

import grpc.aio

from swarm import api
from swarm.manager.manager import Manager

log = logging.getLogger(__name__)

_CONCURRENT_CALLS = 32
_ERROR_LENGTH_MAX = 500

Answer = TypeVar("Answer")
OpenChannel = Callable[[str, str], grpc.aio.Channel]


class Agents:
    """`open_channel` takes an address and the id of the node there."""

    def __init__(self, manager: Manager, open_channel: OpenChannel) -> None:
        self._manager = manager
        self.open_channel = open_channel
        self._asking: set[asyncio.Task[object]] = set()

    def addresses(self) -> dict[str, str]:
        """Of the nodes that are up, by their ids."""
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
        """What `call(channel, node_id)` gives, by node, as far as it does in time. The nodes that
        take longer, or had no turn yet, are asked all the same."""
        turns = asyncio.Semaphore(_CONCURRENT_CALLS)
        answers: dict[str, Answer] = {}

        async def ask(node_id: str, address: str) -> None:
            async with turns, self.open_channel(address, node_id) as channel:
                try:
                    answers[node_id] = await call(channel, node_id)
                except grpc.aio.AioRpcError as error:
                    # Its own words may have several lines.
                    said = " ".join((error.details() or "").split())[:_ERROR_LENGTH_MAX]
                    log.warning("node %s failed to do what a manager asked: %s", node_id, said)

        asking = [asyncio.create_task(ask(*place)) for place in addresses.items()]
        for task in asking:
            self._asking.add(task)
            task.add_done_callback(self._asking.discard)
        if asking:
            await asyncio.wait(asking, timeout=within_s)
        return dict(answers)
