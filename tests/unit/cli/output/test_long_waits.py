"""A log says what a long pull or build waits for."""

import queue
import sys
from unittest.mock import Mock

import pytest

from swarm.cli.output import long_waits
from swarm.client import SwarmError
from swarm.client.operations.waiting.progress import ServiceProgress

PULLING = ServiceProgress(0, 1, image="web:2@sha256:1", preparing_node_ids=["a" * 25])


@pytest.fixture
def clock(monkeypatch) -> Mock:
    monkeypatch.setattr(long_waits, "monotonic", made := Mock(return_value=0))
    return made


def follow(clock: Mock, seconds: int, is_pulling, *, quiet: bool = False) -> None:
    client = Mock(**{"nodes.list.side_effect": SwarmError("No manager answers.")})
    log = long_waits.NodeWaitLog(client, quiet=quiet)
    for clock.return_value in range(seconds):
        log.update({"web": PULLING if is_pulling(clock()) else ServiceProgress(0, 1)})


def test_long_pull_is_named_more_and_more_rarely(clock, capsys):
    follow(clock, 1200, lambda _: True)
    assert capsys.readouterr().out.splitlines() == [
        f"web: waiting for image web:2 on node aaaaaaaaaaaa ({waited} so far)"
        for waited in ("10s", "1m10s", "3m10s", "7m10s", "12m10s", "17m10s")
    ]


@pytest.mark.parametrize(("pull_s", "lines"), [(9, 0), (15, 2)])
def test_rolling_update_does_not_name_each_pull(clock, capsys, pull_s, lines):
    follow(clock, 160, lambda now: now % 20 < pull_s)
    assert len(capsys.readouterr().out.splitlines()) == lines


@pytest.mark.parametrize("is_terminal", [True, False])
def test_terminal_and_quiet_get_no_line(clock, capsys, monkeypatch, is_terminal):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    follow(clock, 100, lambda _: True, quiet=not is_terminal)
    assert not capsys.readouterr().out


@pytest.mark.parametrize(
    ("output", "step"),
    [
        ([], ""),
        (["Pulling python\n"], ": Pulling python"),
        (["#1 [1/2] FROM a\n#2 [2/2] RUN make\n", "#1 DONE\n", "a secret\n"], ": [2/2] RUN make"),
    ],
)
def test_silent_build_names_its_step(clock, monkeypatch, output, step):
    lines = queue.Queue[str]()
    monkeypatch.setattr(long_waits, "_TICK_S", 0.001)
    monkeypatch.setattr(long_waits.click, "echo", lines.put)
    log = long_waits.ImageStepLog("Building image web", quiet=False)
    for text in output:
        log.ingest_output(text)
    clock.return_value = 12
    assert lines.get() == f"Building image web{step} (12s so far)"
    log.close()
    assert lines.empty()
