"""Protect a coroutine from being cancelled halfway through."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Await `work`, and delay any cancellation until it has finished.

    Threads and external programs can't be cancelled, so cleanup must wait until they have created
    their resources.
    """
    running = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        while not running.done():
            # The caller may be cancelled again, for example when a server stops.
            with suppress(asyncio.CancelledError):
                await asyncio.wait({running})
        if not running.cancelled():
            running.exception()  # Retrieve the exception so that asyncio doesn't log it.
        raise


async def finish_in_thread(work: Callable[P, T], /, *args: P.args, **named: P.kwargs) -> T:
    """Run `work` in a thread, and wait for its end even if the caller is cancelled.

    This keeps a cleanup or the next attempt from racing with the thread.
    """
    return await uninterrupted(asyncio.to_thread(work, *args, **named))
