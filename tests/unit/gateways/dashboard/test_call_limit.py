"""A page's first calls start at once, and a flood of calls is slowed down."""

import asyncio
from types import SimpleNamespace

import pytest

from swarm.gateways.dashboard import tab


async def test_only_calls_beyond_the_burst_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses_s: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses_s.append(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    monkeypatch.setattr(tab, "time", SimpleNamespace(monotonic=lambda: sum(pauses_s)))
    limit = tab.CallLimit()
    for _ in range(60):
        async with limit.admit_call():
            pass
    assert not any(pauses_s[:20])
    assert pauses_s[20:] == pytest.approx([1 / 20] * 40)
