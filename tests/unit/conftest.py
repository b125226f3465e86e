"""Keep the unit tests independent of chance and of the machine's speed."""

from __future__ import annotations

import asyncio
import faulthandler
import random
import signal
import sys
from collections.abc import AsyncIterator, Callable, Generator

import pytest

from tests.support.waiting import WAIT_S


def pytest_runtest_setup() -> None:
    random.seed(0)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Limit the clean-up, which may wait for a stuck thread. pytest-timeout ends with a failure."""
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("The test's clean-up hangs."))
    signal.alarm(int(WAIT_S))
    try:
        return (yield)
    finally:
        signal.alarm(0)


def pytest_unconfigure() -> None:
    """Print all stacks and exit if a stuck thread keeps Python from exiting."""
    faulthandler.dump_traceback_later(WAIT_S, exit=True, file=sys.__stderr__)


@pytest.fixture
async def virtual_time() -> AsyncIterator[Callable[[], float]]:
    """Stop the event loop's clock, and jump to the next timer whenever the loop is idle.

    Yield the clock. It waits for `asyncio.to_thread` and for loopback sockets, but not for gRPC or
    for other processes.
    """
    loop = asyncio.get_running_loop()
    now, select, run_in_executor = 1000.0, loop._selector.select, loop.run_in_executor
    threads: list[asyncio.Future[object]] = []

    def select_or_jump(timeout_s: float | None) -> list[object]:
        nonlocal now
        if not timeout_s:
            return select(timeout_s)
        if not all(thread.done() for thread in threads):
            return select(None)
        # The kernel gets a moment to deliver packets.
        if not (events := select(0.001)):
            now += timeout_s
        return events

    def run_thread(*arguments: object) -> asyncio.Future[object]:
        threads.append(run_in_executor(*arguments))
        return threads[-1]

    # The loop needs the real clock back before it waits for its threads to exit.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "time", lambda: now)
        patch.setattr(loop, "run_in_executor", run_thread)
        patch.setattr(loop._selector, "select", select_or_jump)
        yield loop.time
