"""Lets blocking code consume the chunks that arrive on an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, TypeVar

from swarm.host.uninterrupted import uninterrupted

T = TypeVar("T")
_CHUNKS_AHEAD = 4  # The next chunks arrive while the thread works.


async def consume_in_thread(
    work: Callable[[Iterator[bytes]], T], chunks: AsyncIterator[bytes]
) -> T:
    """Call `work` with the chunks, and wait for its end even if the caller is cancelled.

    It gets its own thread, because slow senders could otherwise occupy the loop's whole pool. If
    `chunks` raises an error, `work` sees the stream's end, and that error is raised here.
    """
    loop, room = asyncio.get_running_loop(), asyncio.Semaphore(_CHUNKS_AHEAD)
    queue = SimpleQueue[bytes | None]()

    def take_chunks() -> Iterator[bytes]:
        while (data := queue.get()) is not None:
            loop.call_soon_threadsafe(room.release)
            yield data

    with ThreadPoolExecutor(1) as thread:
        working = loop.run_in_executor(thread, work, take_chunks())
        working.add_done_callback(lambda _: room.release())
        try:
            async for data in chunks:
                queue.put(data)
                await room.acquire()
                if working.done():
                    break
        finally:
            queue.put(None)
            await uninterrupted(_wait_quietly(working))
    return working.result()


async def _wait_quietly(future: asyncio.Future[Any]) -> None:
    await asyncio.gather(future, return_exceptions=True)
