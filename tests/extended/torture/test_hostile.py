"""Authenticated callers send extreme values in every message to real managers."""

from __future__ import annotations

from tests.support.torture.hostile.run import Settings, attack


async def test_extreme_values_in_every_message_stop_nobody() -> None:
    figures, wrong = await attack(Settings(messages=3_000, seed=5))
    assert wrong == []
    assert len(figures["kinds"]) > 50
    assert figures["writes"] > 0
