"""Handle signals on the event loop, up to the end of a process."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable


def handle_signal(number: int, callback: Callable[[], object]) -> None:
    """Call `callback` for each signal until the current task ends. Ignore the signal after that.

    A loop closes its wake-up pipe before it removes its handlers, and a signal in between prints a
    traceback. That is likely in a child, which gets SIGTERM and the end of its input together.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None, "a coroutine calls this"

    def ignore(_: object) -> None:
        loop.remove_signal_handler(number)
        signal.signal(number, signal.SIG_IGN)

    loop.add_signal_handler(number, callback)
    task.add_done_callback(ignore)
