"""Tests for `exec` commands that run as child processes of the agent."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import AsyncGenerator
from contextlib import suppress
from pathlib import Path
from typing import cast

import pytest

from swarm.worker.drivers.monitored import subprocess_exec
from swarm.worker.drivers.monitored.subprocess_exec import SubprocessExec
from swarm.worker.runtime.driver import LogLine
from tests.support.waiting import WAIT_S


async def started(*argv: str, tty: bool = False, control: bool = True) -> SubprocessExec:
    return await SubprocessExec.start(
        argv, env={"PATH": os.defpath}, cwd="/", tty=tty, open_stdin=True, control=control
    )


def find_terminal(process: SubprocessExec) -> int:
    terminal = process._terminal  # pyright: ignore[reportPrivateUsage]
    assert terminal is not None
    return terminal.fileno()


async def test_relayed_terminal_is_raw_from_the_start() -> None:
    """Runc switches to raw mode too late, which would double line endings and echo the input."""
    process = await started("echo", "a", tty=True, control=False)
    assert b"".join([line.data async for line in process.output()]) == b"a\n"
    await process.close()


async def test_input_is_not_written_to_reused_descriptor() -> None:
    """A closed terminal's descriptor may be reused for another file, such as the database."""
    process = await started("sleep", "600", tty=True)
    terminal = find_terminal(process)
    typing = asyncio.create_task(process.write(b"typed\n" * 100_000))
    await asyncio.sleep(0.2)  # Give the write time to fill the terminal's buffer.
    assert not typing.done()
    typing.cancel()
    await asyncio.gather(typing, return_exceptions=True)
    await process.close()
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    moved = os.dup(reading)
    os.dup2(writing, terminal)
    try:
        await asyncio.sleep(0.05)
        with pytest.raises(BlockingIOError):
            os.read(moved, 100)
    finally:
        for descriptor in {reading, writing, moved, terminal}:
            os.close(descriptor)


async def test_closed_reader_does_not_unregister_reused_fd() -> None:
    """A reader that stops after `close` must not unregister a reused file descriptor."""
    process = await started("yes", tty=True)
    terminal = find_terminal(process)
    output = cast("AsyncGenerator[LogLine]", process.output())
    await anext(output)
    await process.close()
    reading, writing = os.pipe()
    os.dup2(reading, terminal)
    heard = asyncio.Event()
    loop = asyncio.get_running_loop()
    try:
        loop.add_reader(terminal, heard.set)
        await output.aclose()
        await asyncio.sleep(0.01)
        os.write(writing, b"for another")
        async with asyncio.timeout(WAIT_S):
            await heard.wait()
    finally:
        loop.remove_reader(terminal)
        for descriptor in {reading, writing, terminal}:
            os.close(descriptor)


async def test_closing_terminal_ends_command_of_other_user(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulate a command that became root through sudo while swarmd is unprivileged."""

    def refuse(_pid: int, _number: int) -> None:
        raise PermissionError

    process = await started("sh", "-c", "echo up; sleep 600; echo on", tty=True)
    assert (await anext(aiter(process.output()))).data == b"up\r\n"
    monkeypatch.setattr(os, "kill", refuse)
    monkeypatch.setattr(os, "killpg", refuse)
    await process.resize(33, 99)
    async with asyncio.timeout(WAIT_S):
        await process.close()
    assert process.has_ended


async def test_command_does_not_inherit_ignored_sigpipe() -> None:
    """Commands must not inherit Python's ignored SIGPIPE, or `yes | head` prints an error."""
    for tty in (False, True):
        process = await started("grep", "SigIgn", "/proc/self/status", tty=tty)
        said = b"".join([line.data async for line in process.output()])
        await process.close()
        ignored = int(said.split()[1], 16)
        assert not ignored & 1 << signal.SIGPIPE - 1, tty


async def test_exit_does_not_wait_for_a_child_that_holds_stdin(tmp_path: Path) -> None:
    child = f"sleep 600 >/dev/null 2>&1 & echo $! > {tmp_path}/pid"
    script = f"exec 3<&0; {child}; exec >&- 2>&-; sleep 0.1; exit 4"
    process = await started("sh", "-c", script)
    typing = asyncio.create_task(process.write(bytes(1_000_000)))
    async with asyncio.timeout(WAIT_S):
        assert [line async for line in process.output()] == []
        assert await process.wait() == 4
        typing.cancel()
        await process.close()
    with suppress(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)


async def test_last_output_survives_a_stalled_agent(monkeypatch) -> None:
    """The output, the command's exit and the timeout for late output all arrive at once."""
    monkeypatch.setattr(subprocess_exec, "_LATE_OUTPUT_TIMEOUT_S", 0.1)
    process = await started("sh", "-c", "sleep 0.05; echo last")
    asyncio.get_running_loop().call_later(0.01, time.sleep, 0.4)
    assert [line.data async for line in process.output()] == [b"last\n"]
    await process.close()
