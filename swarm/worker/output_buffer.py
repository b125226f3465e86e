"""Collect a task's output into batches, because a gRPC message costs far more than its bytes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from swarm.worker.runtime.driver import LogLine

# A manager handles this many lines in about a millisecond.
BATCH_LINES = 500
# A batch can grow by three lines of 1 MiB, and must still fit into an agent's message.
_BATCH_BYTES = 512 << 10
# Output of this size isn't a reply to a key. More probably follows, so the batch waits briefly.
_BULK_BYTES, _BULK_WAIT_S = 16 << 10, 0.002


class OutputBuffer:
    """Reads the next batch while its caller sends the previous one."""

    def __init__(self) -> None:
        self._lines: list[LogLine] = []
        self._bytes = 0
        self._has_ended = False
        self._ready, self._has_room = asyncio.Event(), asyncio.Event()
        self._has_room.set()
        self._is_complete = asyncio.Event()

    async def read_from(self, output: AsyncIterator[LogLine]) -> None:
        """Read all output, and pause whenever the batch is full."""
        try:
            async for line in output:
                self._lines.append(line)
                self._bytes += len(line.data)
                self._ready.set()
                if self._bytes >= _BATCH_BYTES or len(self._lines) >= BATCH_LINES:
                    self._has_room.clear()
                    self._is_complete.set()
                    await self._has_room.wait()
        finally:
            self._has_ended = True
            self._is_complete.set()
            self._ready.set()

    async def next_batch(self) -> list[LogLine]:
        """Wait for at least one line. Return no lines after the output has ended or failed."""
        await self._ready.wait()
        if self._bytes >= _BULK_BYTES and not self._is_complete.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(_BULK_WAIT_S):
                    await self._is_complete.wait()
        if not self._has_ended:
            self._ready.clear()
            self._is_complete.clear()
        batch, self._lines, self._bytes = self._lines, [], 0
        self._has_room.set()
        return batch
