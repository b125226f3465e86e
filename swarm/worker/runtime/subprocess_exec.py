"""A command in a task that is a child process of the agent: plain, or `runc exec`."""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import pty
import signal
import struct
import subprocess
import sys
import termios
import threading
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tty import setraw
from typing import Literal

from swarm.worker.runtime.port import ExecProcess, LogLine, RuntimeFailed
from swarm.worker.runtime.processes import process_tree

READ_BYTES = 64 * 1024
CHECK_OUTPUT_BYTES_MAX = 64 * 1024
# What a command has left behind may hold its output open: it is read for so long after its end.
_DRAIN_TIMEOUT_S = 1.0
_KILL_WAIT_S = 5.0
_POLL_S = 0.01

TAKE_TERMINAL = """
import fcntl, json, os, signal, sys, termios, warnings  # warnings: execvp imports it
for ignored in signal.SIGPIPE, signal.SIGXFSZ:  # by Python, and so by who comes after it
    signal.signal(ignored, signal.SIG_DFL)
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
user = json.loads(sys.argv[1])
if user:
    os.setgroups(user[2])
    os.setgid(user[1])
    os.setuid(user[0])
try:
    os.execvp(sys.argv[2], sys.argv[2:])
except OSError as error:
    sys.exit(f'cannot run "{sys.argv[2]}": {error.strerror}')
"""


class SubprocessExec:
    """An ExecProcess over a child process, with pipes or a terminal of its own."""

    def __init__(self, process: Process, terminal: int | None, *, reaper: bool = False) -> None:
        self._process = process
        self._terminal = terminal
        self._reaper = reaper

    @classmethod
    async def start(
        cls,
        argv: tuple[str, ...],
        *,
        env: Mapping[str, str],
        cwd: str | Path,
        tty: bool,
        open_stdin: bool,
        size: tuple[int, int] = (0, 0),
        control: bool = False,
        user: tuple[int, int, Sequence[int]] | None = None,
        reaper: bool = False,
    ) -> SubprocessExec:
        """Raises RuntimeFailed when the command cannot be run.

        `reaper`: `argv` is who waits for the command, and ends after it, never before.
        With `control` the terminal is the command's controlling one, else it passes on what comes
        from another; `user` is who it becomes.
        """
        terminal, theirs = pty.openpty() if tty else (None, None)
        if terminal is not None:
            _set_winsize(terminal, *size)
        if theirs is not None and not control:
            setraw(theirs)
        if control and theirs is not None:
            # Not by preexec_fn, which is unsafe in a process with threads.
            wrapper = (sys.executable, "-I", "-S", "-c", TAKE_TERMINAL)
            argv = (*wrapper, json.dumps(user), *argv)
            user = None  # the wrapper becomes it, who may read the interpreter
        stdin = PIPE if open_stdin else DEVNULL
        uid, gid, groups = user or (None, None, None)
        try:
            process = await asyncio.create_subprocess_exec(
                *argv,
                stdin=stdin if theirs is None else theirs,
                stdout=PIPE if theirs is None else theirs,
                stderr=PIPE if theirs is None else theirs,
                env=env,
                cwd=cwd,
                start_new_session=True,
                user=uid,
                group=gid,
                extra_groups=groups,
            )
        except OSError as error:
            if terminal is not None:
                os.close(terminal)
            raise RuntimeFailed(f'cannot run "{argv[0]}": {error.strerror}') from None
        finally:
            if theirs is not None:
                os.close(theirs)
        if terminal is not None:
            os.set_blocking(terminal, False)
        return cls(process, terminal, reaper=reaper)

    @property
    def has_ended(self) -> bool:
        return self._process.returncode is not None

    async def output(self) -> AsyncIterator[LogLine]:
        if self._terminal is not None:
            async for data in self._read_terminal(self._terminal):
                yield LogLine("stdout", time.time_ns(), data)
            return
        queue: asyncio.Queue[LogLine | None] = asyncio.Queue(16)
        pumps = [
            asyncio.create_task(self._pump_stream(self._process.stdout, "stdout", queue)),
            asyncio.create_task(self._pump_stream(self._process.stderr, "stderr", queue)),
        ]
        try:
            open_streams = len(pumps)
            while open_streams:
                try:
                    async with asyncio.timeout(_DRAIN_TIMEOUT_S):
                        line = await queue.get()
                except TimeoutError:
                    if self._process.returncode is not None:
                        return
                    continue
                if line is None:
                    open_streams -= 1
                else:
                    yield line
        finally:
            for pump in pumps:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)

    async def _pump_stream(
        self,
        stream: asyncio.StreamReader | None,
        name: Literal["stdout", "stderr"],
        queue: asyncio.Queue[LogLine | None],
    ) -> None:
        assert stream is not None
        while data := await stream.read(READ_BYTES):
            await queue.put(LogLine(name, time.time_ns(), data))
        await queue.put(None)

    async def _read_terminal(self, terminal: int) -> AsyncIterator[bytes]:
        loop = asyncio.get_running_loop()
        readable = asyncio.Event()
        loop.add_reader(terminal, readable.set)
        try:
            while True:
                await readable.wait()
                readable.clear()
                try:
                    data = os.read(terminal, READ_BYTES)
                except BlockingIOError:
                    continue
                except OSError:  # EIO: the command has closed its side
                    return
                if not data:
                    return
                yield data
        finally:
            if self._terminal is not None:  # else it is another's descriptor by now
                loop.remove_reader(terminal)

    async def write(self, data: bytes) -> None:
        if self._terminal is not None:
            with suppress(OSError):
                # On no thread, which would go on after a cancel, with what is another's file then.
                while True:
                    data = data[_try_write(self._terminal, data) :]
                    if not data:
                        return
                    await asyncio.sleep(_POLL_S)
            return
        if self._process.stdin is not None:
            with suppress(ConnectionError):
                self._process.stdin.write(data)
                await self._process.stdin.drain()

    async def close_stdin(self) -> None:
        if self._terminal is not None:
            await self.write(b"\x04")
        elif self._process.stdin is not None:
            self._process.stdin.close()

    async def resize(self, rows: int, columns: int) -> None:
        if self._terminal is not None:
            _set_winsize(self._terminal, rows, columns)
            with suppress(ProcessLookupError, PermissionError):  # by sudo it is another user's
                os.killpg(self._process.pid, signal.SIGWINCH)

    async def wait(self) -> int:
        code = await _wait_exit(self._process)
        return code if code >= 0 else 128 - code

    async def close(self) -> None:
        if self._terminal is not None:
            asyncio.get_running_loop().remove_reader(self._terminal)
            os.close(self._terminal)  # which ends what is another user's, too
            self._terminal = None
        if self._process.returncode is None:
            await kill_process_tree(self._process, but=self._process.pid if self._reaper else 0)
        _close_pipes(self._process)


def merge_env(own: Iterable[str], given: Iterable[str]) -> dict[str, str]:
    """A command's, by those of its task. A name alone takes one away, as in Docker."""
    found: dict[str, str] = {}
    for item in (*own, *given):
        name, equals, value = item.partition("=")
        if equals:
            found[name] = value
        else:
            found.pop(name, None)
    return found


def start_detached(
    argv: Sequence[str],
    *,
    env: Mapping[str, str],
    cwd: str | Path,
    user: tuple[int, int, Sequence[int]] | None = None,
) -> None:
    """A command that outlives the agent. Raises RuntimeFailed when it cannot be run."""
    uid, gid, groups = user or (None, None, None)
    try:
        process = subprocess.Popen(
            argv,
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=DEVNULL,
            env=env,
            cwd=cwd,
            start_new_session=True,
            user=uid,
            group=gid,
            extra_groups=groups,
        )
    except OSError as error:
        raise RuntimeFailed(f'cannot run "{argv[0]}": {error.strerror}') from None
    threading.Thread(target=process.wait, name="reaper", daemon=True).start()


async def kill_process_tree(process: Process, but: int = 0) -> None:
    """Also what has a session of its own, as what `runc exec` runs in a container. `but`: the one
    that ends by itself then."""
    for found in await asyncio.to_thread(process_tree, {process.pid}, {process.pid}):
        if found.pid != but:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(found.pid, signal.SIGKILL)
    with suppress(TimeoutError):  # there is what can't be killed
        async with asyncio.timeout(_KILL_WAIT_S):
            await _wait_exit(process)
    _close_pipes(process)


def _close_pipes(process: Process) -> None:
    """Whatever got away may hold the other ends, and read nothing."""
    if process.stdin is not None and process.stdin.transport.get_write_buffer_size():
        process.stdin.transport.abort()
    process._transport.close()  # pyright: ignore  # noqa: SLF001 - no other way


async def _wait_exit(process: Process) -> int:
    """Its exit code. asyncio's own `wait` is for its pipes too, which others may hold open."""
    while True:
        if process.returncode is not None:
            return process.returncode
        await asyncio.sleep(_POLL_S)


async def run_check(process: ExecProcess) -> tuple[int, bytes]:
    """Runs a health check's command to its end; its exit code and output."""
    output = bytearray()
    try:
        async for line in process.output():
            if len(output) < CHECK_OUTPUT_BYTES_MAX:
                output += line.data
        return await process.wait(), bytes(output)
    finally:
        await process.close()


def _set_winsize(terminal: int, rows: int, columns: int) -> None:
    """As the kernel takes it, which wants its size in pixels too."""
    size = struct.pack("4H", rows & 0xFFFF, columns & 0xFFFF, 0, 0)
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, size)


def _try_write(descriptor: int, data: bytes) -> int:
    """How much of it was taken."""
    try:
        return os.write(descriptor, data)
    except BlockingIOError:
        return 0
