"""Tests for attaching to a task whose agent never answers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.services import attach
from swarm.manager.api.services.attach import AttachMethods
from swarm.manager.attach import AttachBroker
from swarm.manager.watches import Watches
from tests.support.users import ROOT

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator


class Broker:
    """A fake broker that searches for the task's agent and is slow to cancel."""

    given_up = False

    async def attach_task(self, *_: object) -> AsyncGenerator[api.AttachOutput, None]:
        try:
            await asyncio.sleep(60)
            yield api.AttachOutput()
        finally:
            await asyncio.sleep(0.01)
            self.given_up = True


@pytest.mark.usefixtures("virtual_time")
async def test_a_task_that_was_rejected_ends_the_call_with_its_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(attach, "_OUTPUT_GRACE_S", 0.01)
    task = api.Task(
        id="t1", status=api.TaskStatus(state=api.TASK_STATE_REJECTED, err="no such image")
    )
    manager = SimpleNamespace(store=SimpleNamespace(task=lambda _: task), watches=Watches())
    broker = Broker()
    methods = AttachMethods(cast("Any", manager), cast("Any", None), cast("Any", broker))
    monkeypatch.setattr(methods, "read", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(methods, "_placed_task", lambda _: task)

    async def inputs() -> AsyncIterator[api.AttachInput]:
        yield api.AttachInput(start=api.AttachStart(reference="t1"))

    async with asyncio.timeout(5):
        (output,) = [o async for o in methods.Attach(inputs(), CallContext(ROOT))]
    assert output.exit.message == "no such image"
    assert broker.given_up


@pytest.mark.usefixtures("virtual_time")
async def test_silent_agent_ends_the_call_once_its_task_runs() -> None:
    task, session = api.Task(id="t1"), SimpleNamespace(outgoing=asyncio.Queue())
    store = SimpleNamespace(task=lambda _: task)
    manager = cast("Any", SimpleNamespace(store=store, session_of=lambda _: session))
    broker, loop = AttachBroker(manager, cast("Any", None)), asyncio.get_running_loop()
    loop.call_later(590, setattr, task.status, "state", api.TASK_STATE_RUNNING)
    began, start = loop.time(), api.AttachStart(reference="t1")
    _, last = [output async for output in broker.attach_local(start, asyncio.Queue())]
    assert last.exit.message.startswith("The task's node doesn't answer.")
    assert round(loop.time() - began) == 660
