"""Work that shares an event loop: background tasks, and long loops that let others run."""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import aclosing
from typing import Any, TypeVar

# Yield to the event loop after this many rows (a few ms), so that Raft's heartbeats aren't late.
_ROWS_PER_TURN = 500
# Raft gets a turn on the event loop at least this often.
_TURN_S = 0.003
_Row = TypeVar("_Row")
_Result = TypeVar("_Result")

log = logging.getLogger(__name__)


class Background:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, _Result]) -> "asyncio.Task[_Result]":
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._done)
        return task

    async def cancel(self) -> None:
        """Cancel all background tasks and wait for them to finish."""
        await cancel_and_wait(*self._tasks)

    async def wait(self) -> None:
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _done(self, task: "asyncio.Task[Any]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            log.error("%s", task.exception(), exc_info=task.exception())


async def cancel_and_wait(*tasks: "asyncio.Future[Any] | None") -> None:
    """Cancel the tasks that exist, wait until they have ended, and ignore their errors."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


async def wait_readable(descriptor: int) -> None:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)


async def stream_until(
    wait_for_end: Callable[[], Awaitable[None]], items: AsyncGenerator[_Row]
) -> AsyncGenerator[_Row]:
    """Yield the items until `wait_for_end` returns or raises, even while none arrives."""
    end = asyncio.ensure_future(wait_for_end())
    coming: asyncio.Future[_Row | None] | None = None
    async with aclosing(items):
        try:
            while True:
                coming = asyncio.ensure_future(anext(items, None))
                await asyncio.wait({coming, end}, return_when=asyncio.FIRST_COMPLETED)
                item = end.result() if end.done() else coming.result()
                if item is None:
                    return
                yield item
        finally:
            await cancel_and_wait(end, coming)


async def prepend(first: _Row, rest: AsyncIterator[_Row]) -> AsyncIterator[_Row]:
    yield first
    async for item in rest:
        yield item


async def cooperative_iter(
    rows: Iterable[_Row], per_turn: int = _ROWS_PER_TURN
) -> AsyncIterator[_Row]:
    """Iterate over a copy of the rows, yielding to the event loop every `per_turn` rows."""
    for taken, row in enumerate(list(rows), 1):
        yield row
        if taken % per_turn == 0:
            await asyncio.sleep(0)


async def run_cooperatively(steps: Iterable[None]) -> None:
    """Run all steps, and yield to the event loop every few milliseconds."""
    turn_ends = time.monotonic() + _TURN_S
    for _ in steps:
        if time.monotonic() > turn_ends:
            await asyncio.sleep(0)
            turn_ends = time.monotonic() + _TURN_S
