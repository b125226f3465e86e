"""Tests that an exec command runs only once, and only after its client has attached."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import cast

import grpc.aio
import pytest

from swarm import api
from swarm.worker import attach
from swarm.worker.attach import Call, execute
from swarm.worker.runtime.driver import (
    ExecOptions,
    ExecProcess,
    LogLine,
    RuntimeFailed,
)
from tests.support.fakes.runtime import FakeRuntime

pytestmark = pytest.mark.usefixtures("virtual_time")

REQUEST = api.AttachRequest(id="a1", task_id="t1", exec=api.ExecCommand(command=["ls"], tty=True))
SIZE = api.AttachInput(size=api.TerminalSize(rows=33, columns=99))


class Listing:
    """A fake exec process that writes one line."""

    def __init__(self) -> None:
        self.closed = False

    async def output(self) -> AsyncIterator[LogLine]:
        yield LogLine("stdout", 0, b"a file")

    async def wait(self) -> int:
        return 5

    async def close(self) -> None:
        await asyncio.sleep(0)
        self.closed = True


class Runtime(FakeRuntime):
    def __init__(self, fault: Exception | None = None) -> None:
        super().__init__()
        self.ran: list[ExecOptions] = []
        self.listing = Listing()
        self._fault = fault

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        self.ran.append(options)
        for _ in range(3):
            await asyncio.sleep(0)
        if self._fault is not None:
            raise self._fault
        return cast("ExecProcess", self.listing)


class Manager:
    """A fake manager that sends the given input and ends the call after the exit status."""

    def __init__(self, *typed: api.AttachInput) -> None:
        self._typed = list(typed)
        self._has_client = bool(typed)
        self.shown: list[api.AttachOutput] = []
        self._said_all = asyncio.Event()

    def add_done_callback(self, callback: Callable[[object], None]) -> None:
        self.over = callback

    async def write(self, output: api.AttachOutput) -> None:
        self.shown.append(output)

    async def done_writing(self) -> None:
        self._said_all.set()

    async def read(self) -> object:
        if self._typed:
            return self._typed.pop(0)
        if self._has_client:
            await self._said_all.wait()
        return grpc.aio.EOF


async def run(runtime: Runtime, manager: Manager) -> None:
    async with asyncio.timeout(5):
        await execute(runtime, REQUEST, cast("Call", manager), str)


async def test_exec_does_not_run_before_attach_is_confirmed() -> None:
    runtime, manager = Runtime(), Manager()
    await run(runtime, manager)
    assert [output.attached.attach_id for output in manager.shown] == ["a1"]
    assert not runtime.ran


async def test_exec_terminal_has_a_size_from_the_start() -> None:
    runtime, manager = Runtime(), Manager(SIZE)
    await run(runtime, manager)
    assert [(options.env, options.size) for options in runtime.ran] == [(("TERM=xterm",), (33, 99))]
    _, said, end = manager.shown
    assert said.stdout == b"a file"
    assert end.exit.exit_code == 5
    assert runtime.listing.closed


async def test_waiting_output_is_joined_and_precedes_an_error() -> None:
    class Broken(Listing):
        async def output(self) -> AsyncIterator[LogLine]:
            for stream in ("stdout", "stdout", "stderr", "stdout"):
                yield LogLine(stream, 0, b"x")
            raise RuntimeFailed("Docker has stopped")

    runtime, manager = Runtime(), Manager(SIZE)
    runtime.listing = Broken()
    await run(runtime, manager)
    _, *outputs, end = manager.shown
    assert [(one.stdout, one.stderr) for one in outputs] == [(b"xx", b""), (b"", b"x"), (b"x", b"")]
    assert end.exit.message == "Docker has stopped"


async def test_unrunnable_command_has_a_shell_exit_code() -> None:
    runtime, manager = Runtime(RuntimeFailed("not found", 127)), Manager(SIZE)
    await run(runtime, manager)
    assert (manager.shown[-1].exit.exit_code, manager.shown[-1].exit.message) == (127, "not found")


async def test_exec_with_blocked_stdin_ends_with_its_manager(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A killed manager can't send a detach message on its session."""
    monkeypatch.setattr(attach, "_DRAIN_S", 0.01)
    runtime, manager = Runtime(), Manager(SIZE, api.AttachInput(stdin=b"much"))

    class Deaf(Listing):
        async def output(self) -> AsyncIterator[LogLine]:
            await asyncio.Event().wait()
            yield LogLine("stdout", 0, b"")

        async def write(self, _: bytes) -> None:
            manager.over(manager)
            await asyncio.Event().wait()

    runtime.listing = Deaf()
    await run(runtime, manager)
    assert runtime.listing.closed


async def test_unread_output_ends_before_the_process_is_closed() -> None:
    ended: list[str] = []

    class Endless(Listing):
        async def output(self) -> AsyncIterator[LogLine]:
            try:
                while True:
                    yield LogLine("stdout", 0, bytes(1 << 20))
            finally:
                ended.append("output")

        async def close(self) -> None:
            ended.append("process")

    class Leaving(Manager):
        async def write(self, output: api.AttachOutput) -> None:
            if output.stdout:
                await asyncio.sleep(1)
                self._said_all.set()
                await asyncio.Event().wait()

    runtime = Runtime()
    runtime.listing = Endless()
    await run(runtime, Leaving(SIZE))
    assert ended == ["output", "process"]


async def test_exec_is_killed_whenever_client_detaches() -> None:
    """A detach arrives twice: first as the end of the call, then as a session message."""
    ran = 0
    for turns in range(30):
        runtime, manager = Runtime(), Manager(SIZE)
        running = asyncio.create_task(run(runtime, manager))
        for _ in range(turns):
            await asyncio.sleep(0)
        running.cancel()
        await asyncio.sleep(0)
        running.cancel()  # Cancel again, as an agent shutdown would.
        await asyncio.gather(running, return_exceptions=True)
        assert runtime.listing.closed == bool(runtime.ran), turns
        ran += bool(runtime.ran)
    assert 10 < ran < 30
