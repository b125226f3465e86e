"""Limit how many calls one node has in progress, because each call can hold a large message."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from swarm.manager.errors import Unavailable


@dataclass(slots=True)
class _Calls:
    running: asyncio.Semaphore
    count: int = 0


class CallLimit:
    """Lets `running_max` calls of each node run, while `waiting_max` more wait for their turn."""

    def __init__(self, running_max: int, waiting_max: int = 0) -> None:
        self._running_max = running_max
        self._calls_max = running_max + waiting_max
        self._calls_by_node: dict[str, _Calls] = {}

    @asynccontextmanager
    async def admit_call(self, node_id: str) -> AsyncGenerator[None, None]:
        """Wait for the call's turn. Raise Unavailable if too many calls are waiting already."""
        calls = self._calls_by_node.setdefault(
            node_id, _Calls(asyncio.Semaphore(self._running_max))
        )
        if calls.count >= self._calls_max:
            raise Unavailable("The calling node has too many calls in progress. Try again shortly.")
        calls.count += 1
        try:
            async with calls.running:
                yield
        finally:
            calls.count -= 1
            if not calls.count:
                del self._calls_by_node[node_id]
