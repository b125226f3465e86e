"""Tests for how `swarmctl exec` picks a container and builds its request."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.cli.container.exec import _single_task, exec_in_task
from swarm.cli.framework.errors import CliError

FLAGS: dict[str, Any] = {
    "env": ["A=1", "A=2"], "user": "5", "workdir": None, "tty": False, "interactive": False,
    "detach": False,
}  # fmt: skip


def test_exec_resolves_the_container_reference() -> None:
    first, second = (api.Task(id=f"t{n}", service_name="web", slot=n) for n in (1, 2))
    replaced = api.Task(id="t0", service_name="web", slot=1)
    assert _single_task([replaced, first], "web").id == "t1"
    with pytest.raises(CliError, match="container web is not running"):
        _single_task([], "web")
    with pytest.raises(CliError, match="Service web has several containers"):
        _single_task([first, second], "web")


def test_exec_skips_a_replica_that_is_being_removed() -> None:
    kept = api.Task(id="t1", slot=1, desired_state=api.TASK_STATE_RUNNING)
    leaving = api.Task(id="t2", slot=2, desired_state=api.TASK_STATE_REMOVE)
    assert _single_task([kept, leaving], "web") == kept
    assert _single_task([leaving], "web") == leaving


def test_exec_starts_after_client_is_attached() -> None:
    asked: list[api.AttachInput] = []

    def attach(requests: Iterator[api.AttachInput]) -> Iterator[api.AttachOutput]:
        asked.append(next(requests))
        yield api.AttachOutput(attached=api.Attached(task_id="t1"))
        asked.append(next(requests))
        yield api.AttachOutput(exit=api.AttachExit(exit_code=3))

    client = cast("Any", SimpleNamespace(tasks=SimpleNamespace(attach=attach)))
    assert exec_in_task(client, api.Task(id="t1"), ["ls", "-l"], FLAGS) == 3
    start, size = asked
    assert (start.start.reference, start.start.exec.user) == ("t1", "5")
    assert (list(start.start.exec.command), list(start.start.exec.env)) == (["ls", "-l"], ["A=2"])
    assert size.HasField("size")


def test_exec_fails_if_the_container_just_exited() -> None:
    def attach(requests: Iterator[api.AttachInput]) -> Iterator[api.AttachOutput]:
        next(requests)
        yield api.AttachOutput(exit=api.AttachExit(message="the container is not running"))

    client = cast("Any", SimpleNamespace(tasks=SimpleNamespace(attach=attach)))
    with pytest.raises(CliError, match="is not running") as failed:
        exec_in_task(client, api.Task(id="t1"), ["ls"], FLAGS)
    assert failed.value.exit_code == 1
