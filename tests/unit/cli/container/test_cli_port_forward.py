"""Tests for how `swarmctl port-forward` reads its ports, listens, and picks a task."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any

import pytest

from swarm import api
from swarm.cli.container import port_forward
from swarm.cli.container.port_forward import _choose_task, _listen, _parse_ports
from swarm.cli.framework.errors import CliError


def test_local_port_is_the_same_another_or_a_free_one() -> None:
    pairs = [_parse_ports(text) for text in ("5432", "15432:5432", ":5432")]
    assert pairs == [(5432, 5432), (15432, 5432), (0, 5432)]


@pytest.mark.parametrize("text", ["", "0", "80:", "http", "65536:80", "1:2:3", "53/udp"])
def test_invalid_port_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="use 5432"):
        _parse_ports(text)


def test_localhost_is_only_loopback_and_must_be_free() -> None:
    with ExitStack() as cleanup:
        hosts, ports = zip(
            *(one.getsockname()[:2] for one in _listen(["localhost"], 0, cleanup)), strict=True
        )
        assert hosts in (("127.0.0.1", "::1"), ("127.0.0.1",))
        (port,) = set(ports)
        with pytest.raises(CliError, match=f"listen on 127.0.0.1:{port}: Address already in use"):
            _listen(["localhost"], port, cleanup)


def test_oldest_working_replica_gets_the_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    running, client = api.TASK_STATE_RUNNING, Any
    tasks = [
        api.Task(id="leaving", desired_state=api.TASK_STATE_SHUTDOWN, status={"state": running}),
        api.Task(id="starting", desired_state=running, status={"state": api.TASK_STATE_STARTING}),
        api.Task(id="older", desired_state=running, status={"state": running}),
        api.Task(id="newer", desired_state=running, status={"state": running}),
    ]
    monkeypatch.setattr(port_forward, "find_running_tasks", lambda *_: tasks)
    assert _choose_task(client, "web").id == "older"
    tasks.clear()
    with pytest.raises(CliError, match="web has no running task"):
        _choose_task(client, "web")
