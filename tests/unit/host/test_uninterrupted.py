"""Tests that `uninterrupted` finishes its work however often it is cancelled."""

import asyncio
import io
from unittest.mock import Mock

import pytest

from swarm.host.uninterrupted import open_in_thread, uninterrupted


@pytest.mark.parametrize("times", [1, 2, 3])
async def test_cancelled_caller_waits_for_the_work_to_finish(times: int) -> None:
    """A call is cancelled twice if its client leaves and the server then stops."""
    may_end = asyncio.Event()
    waiting = asyncio.create_task(uninterrupted(may_end.wait()))
    for _ in range(times):
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        waiting.cancel()
    await asyncio.sleep(0.01)
    assert not waiting.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await waiting


async def test_file_is_closed_only_if_its_opening_is_cancelled() -> None:
    file = io.BytesIO()
    path = Mock(open=Mock(return_value=file))
    assert not (await open_in_thread(path, "rb")).closed
    opening = asyncio.create_task(open_in_thread(path, "rb"))
    await asyncio.sleep(0)
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    assert file.closed
