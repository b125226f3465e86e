"""Protect a coroutine from being cancelled halfway through."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, BinaryIO, Literal, ParamSpec, TypeVar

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


async def open_in_thread(path: Path, mode: Literal["rb", "wb"]) -> BinaryIO:
    """Open a file in a thread, and close it again if the caller is cancelled meanwhile."""
    with ExitStack() as on_cancel:
        file = await finish_in_thread(lambda: on_cancel.enter_context(path.open(mode)))
        on_cancel.pop_all()
    return file
