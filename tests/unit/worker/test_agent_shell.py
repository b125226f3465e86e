"""Tests that the agent answers every effect with an event, even after errors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, cast

import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    add_DispatcherServicer_to_server,
)
from swarm.worker.agent import Agent, AgentDependencies, NodeNotice, Stopping
from swarm.worker.core import effects, events
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.database import Database
from swarm.worker.images.node import NodeImages
from swarm.worker.logs.archive import LogArchive
from swarm.worker.network.ports import NodePorts
from swarm.worker.runtime.driver import Attachment, LogLine, RuntimeRefused, TaskRun
from tests.support.agent.runtimes import make_run
from tests.support.fakes.runtime import FakeRuntime
from tests.support.waiting import WAIT_S


class Core:
    """A fake state machine that returns `effects` for the first event only."""

    def __init__(self, *first: effects.Effect) -> None:
        self.effects = list(first)
        self.heard: asyncio.Queue[events.Event] = asyncio.Queue()

    def handle(self, event: events.Event, _now: float, _now_ns: int) -> list[effects.Effect]:
        self.heard.put_nowait(event)
        pending, self.effects = self.effects, []
        return pending

    def next_wakeup(self) -> None:
        return None


def an_agent(
    core: Core,
    folder: Path,
    runtime: FakeRuntime,
    images: object = None,
    report: Callable[[NodeNotice], None] = lambda _: None,
) -> Agent:
    surroundings = AgentDependencies(
        node_id="n",
        runtime=runtime,
        database=Database(folder / "agent.db"),
        open_channel=grpc.aio.insecure_channel,
        listen_host="127.0.0.1",
        advertise_host="127.0.0.1",
        logs=LogArchive(folder / "logs", runtime, {}),
        images=cast("NodeImages", images),
    )
    return Agent(cast("AgentCore", core), surroundings, report)


async def test_prepare_cancelled_before_start_reports_failure(tmp_path: Path) -> None:
    core = Core(effects.Prepare(make_run("t1", "t1", "any")), effects.CancelPrepare("t1"))
    agent = an_agent(core, tmp_path, FakeRuntime())
    agent.deliver(events.Wake())
    assert await core.heard.get() == events.Wake()
    assert await asyncio.wait_for(core.heard.get(), WAIT_S) == events.PrepareFailed(
        "t1", "cancelled"
    )
    await agent.close()


async def test_effects_after_a_failing_effect_still_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a save were skipped, the agent would wait for it forever and start no tasks."""

    def fail(*_: object) -> None:
        raise KeyError("web")

    monkeypatch.setattr(NodePorts, "update_routes", fail)
    core = Core(effects.UpdateRoutes(RouteChanges()), effects.Save([], []))
    agent = an_agent(core, tmp_path, FakeRuntime())
    agent.deliver(events.Wake())
    assert await core.heard.get() == events.Wake()
    assert await asyncio.wait_for(core.heard.get(), WAIT_S) == events.Saved()
    await agent.close()


async def test_agent_reports_grace_period_of_a_stopping_task(tmp_path: Path) -> None:
    """A node that leaves the cluster needs the grace period to know how long to wait."""
    reports: list[NodeNotice] = []
    core = Core(effects.Stop("t1", 600.0))
    agent = an_agent(core, tmp_path, FakeRuntime(), report=reports.append)
    agent.deliver(events.Wake())
    assert reports == [Stopping("t1", 600.0)]
    assert await core.heard.get() == events.Wake()
    assert await asyncio.wait_for(core.heard.get(), WAIT_S) == events.Stopped("t1")
    assert reports[1:] == [Stopping("t1", 0)]
    await agent.close()


@pytest.mark.parametrize("damaged", [True, False])
async def test_locally_damaged_image_does_not_reject_task(tmp_path: Path, damaged: bool) -> None:
    class Images:
        async def provide_image(self, run: TaskRun) -> TaskRun:
            return run.with_image("here@digest")

        async def evict_if_damaged(self, reference: str) -> bool:
            assert reference == "here@digest"
            return damaged

    runtime = FakeRuntime()
    runtime.refusals["t1"] = RuntimeRefused("a layer cannot be unpacked", "image")
    core = Core(effects.Prepare(make_run("t1", "t1", "any")))
    agent = an_agent(core, tmp_path, runtime, Images())
    agent.deliver(events.Wake())
    assert await core.heard.get() == events.Wake()
    failed = events.PrepareFailed(
        "t1", "a layer cannot be unpacked", refused=not damaged, cause=api.TASK_CAUSE_IMAGE
    )
    assert await asyncio.wait_for(core.heard.get(), WAIT_S) == failed
    await agent.close()


async def test_client_can_detach_while_stdin_is_blocked(tmp_path: Path) -> None:
    typing, let_go = asyncio.Event(), asyncio.Event()

    class Deaf:
        tty, stdin = False, True

        async def output(self) -> AsyncIterator[LogLine]:
            await asyncio.Event().wait()
            yield LogLine("stdout", 0, b"")

        async def write(self, _: bytes) -> None:
            typing.set()
            await asyncio.Event().wait()

        async def close(self) -> None:
            let_go.set()

    class Runtime(FakeRuntime):
        async def attach(self, task_id: str) -> Attachment | None:
            return cast("Attachment", Deaf())

    class Manager(DispatcherServicer):
        async def Session(self, *_: Any) -> AsyncIterator[api.ManagerMessage]:  # type: ignore[override]
            await asyncio.Event().wait()
            yield api.ManagerMessage()

        async def Attach(self, *_: Any) -> AsyncIterator[api.AttachInput]:  # type: ignore[override]
            for _ in range(10):
                yield api.AttachInput(stdin=bytes(1000))

    address = f"unix:{tmp_path}/manager"
    server = grpc.aio.server()
    add_DispatcherServicer_to_server(Manager(), server)
    server.add_insecure_port(address)
    await server.start()
    core = Core(
        effects.Connect(1, address), effects.Attach(1, api.AttachRequest(id="a1", task_id="t1"))
    )
    agent = an_agent(core, tmp_path, Runtime())
    try:
        agent.deliver(events.Wake())
        await asyncio.wait_for(typing.wait(), WAIT_S)
        core.effects.append(effects.Detach("a1"))
        agent.deliver(events.Wake())
        await asyncio.wait_for(let_go.wait(), WAIT_S)
    finally:
        await agent.close()
        await server.stop(0)
