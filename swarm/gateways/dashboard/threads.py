"""Use the blocking client from the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Item = TypeVar("Item")


async def call_in_thread(call: Callable[[], Item]) -> Item:
    """Run a call in a new thread, so that waiting for a leader can't use up asyncio's threads."""
    thread = ThreadPoolExecutor(1)
    try:
        return await asyncio.get_running_loop().run_in_executor(thread, call)
    finally:
        thread.shutdown(wait=False)


async def iterate_in_thread(items: Iterator[Item]) -> AsyncGenerator[Item]:
    """Yield the items of a blocking iterator, fetching each one only when it is asked for.

    To end a fetch that is blocked in a call to the managers, close the client.
    """
    loop, thread = asyncio.get_running_loop(), ThreadPoolExecutor(1)
    try:
        while (item := await loop.run_in_executor(thread, next, items, None)) is not None:
            yield item
    finally:
        thread.shutdown(wait=False)
