"""Waiting for a transfer must not take the CPU time that the transfer needs."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client.operations import transfers


@pytest.mark.parametrize(("answer_s", "pause_s"), [(0.01, 0.25), (0.5, 2.0), (30.0, 4.0)])
def test_slow_answer_is_followed_by_a_longer_pause(
    monkeypatch: pytest.MonkeyPatch, answer_s: float, pause_s: float
) -> None:
    running, done = (
        api.TransferView(transfer=api.Transfer(id="backup", phase=phase))
        for phase in (api.TRANSFER_PHASE_COPYING, api.TRANSFER_PHASE_DONE)
    )
    answers, times_s, pauses_s = iter([running, done]), iter([0, answer_s, 40, 41]), list[float]()
    clock = SimpleNamespace(monotonic=times_s.__next__, sleep=pauses_s.append)
    monkeypatch.setattr(transfers, "time", clock)
    client = SimpleNamespace(transfers=SimpleNamespace(list=lambda *_, **__: [next(answers)]))
    assert transfers.wait_for_transfers(client, [running]) == [done]  # pyright: ignore
    assert pauses_s == [pause_s]
