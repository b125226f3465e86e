"""Runs `exec` commands as child processes of the agent, directly or through runc."""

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
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tty import setraw
from typing import Literal

from swarm.host.background import cancel_and_wait
from swarm.worker.runtime.driver import ExecProcess, LogLine, RuntimeFailed
from swarm.worker.runtime.processes import process_tree

READ_BYTES = 64 * 1024
CHECK_OUTPUT_BYTES_MAX = 64 * 1024
# Stop waiting for output this long after a command exits, because background processes may keep its
# pipes open.
_LATE_OUTPUT_TIMEOUT_S = 1.0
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
    """An `ExecProcess` backed by a child process with pipes or a pseudo-terminal."""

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
        """Start the command, or raise RuntimeFailed if it can't be run.

        With `control`, the PTY becomes the command's controlling terminal. Otherwise it is a raw
        relay for another terminal. `user` is the (uid, gid, groups) to run as. `reaper` means that
        `argv` is a wrapper that waits for the real command and must not be killed before it.
        """
        terminal, theirs = pty.openpty() if tty else (None, None)
        if terminal is not None:
            _set_winsize(terminal, *size)
        if theirs is not None and not control:
            setraw(theirs)
        if control and theirs is not None:
            # Use a wrapper script, because preexec_fn is unsafe in a process with threads.
            wrapper = (sys.executable, "-I", "-S", "-c", TAKE_TERMINAL)
            argv = (*wrapper, json.dumps(user), *argv)
            # Switch user only after the wrapper script has started, because the new user may not be
            # allowed to run our Python interpreter.
            user = None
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
                    async with asyncio.timeout(_LATE_OUTPUT_TIMEOUT_S):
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
            await cancel_and_wait(*pumps)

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
                except OSError:  # EIO means that the command has closed its terminal.
                    return
                if not data:
                    return
                yield data
        finally:
            # After `close`, the file descriptor may already have been reused.
            if self._terminal is not None:
                loop.remove_reader(terminal)

    async def write(self, data: bytes) -> None:
        if self._terminal is not None:
            with suppress(OSError):
                # Poll instead of using a thread, which could outlive a cancellation and write to a
                # reused file descriptor.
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
            # Signalling fails if the command has exited or has switched users with sudo.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGWINCH)

    async def wait(self) -> int:
        code = await _wait_exit(self._process)
        return code if code >= 0 else 128 - code

    async def close(self) -> None:
        if self._terminal is not None:
            asyncio.get_running_loop().remove_reader(self._terminal)
            # Closing the terminal sends SIGHUP, which reaches even other users' processes.
            os.close(self._terminal)
            self._terminal = None
        if self._process.returncode is None:
            await kill_process_tree(self._process, but=self._process.pid if self._reaper else 0)
        _close_pipes(self._process)


def start_detached(
    argv: Sequence[str],
    *,
    env: Mapping[str, str],
    cwd: str | Path,
    user: tuple[int, int, Sequence[int]] | None = None,
) -> None:
    """Start a command that outlives the agent, or raise RuntimeFailed if it can't be run."""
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
    """Kill a process and all its descendants, including those in other sessions.

    The process with the PID `but` is left to exit by itself.
    """
    for found in await asyncio.to_thread(process_tree, {process.pid}, {process.pid}):
        if found.pid != but:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(found.pid, signal.SIGKILL)
    with suppress(TimeoutError):  # Some processes can't be killed, so don't wait forever.
        async with asyncio.timeout(_KILL_WAIT_S):
            await _wait_exit(process)
    _close_pipes(process)


def _close_pipes(process: Process) -> None:
    """Close the process's pipes, even if a surviving child still holds the other ends."""
    if process.stdin is not None and process.stdin.transport.get_write_buffer_size():
        process.stdin.transport.abort()
    process._transport.close()  # pyright: ignore  # noqa: SLF001 - no other way


async def _wait_exit(process: Process) -> int:
    """Poll until the process exits, and return its exit code.

    asyncio's `wait` also waits for the pipes to close, which background processes can prevent.
    """
    while True:
        if process.returncode is not None:
            return process.returncode
        await asyncio.sleep(_POLL_S)


async def run_check(process: ExecProcess) -> tuple[int, bytes]:
    """Wait for a health check command to finish, and return its exit code and output."""
    output = bytearray()
    try:
        async for line in process.output():
            if len(output) < CHECK_OUTPUT_BYTES_MAX:
                output += line.data
        return await process.wait(), bytes(output)
    finally:
        await process.close()


def _set_winsize(terminal: int, rows: int, columns: int) -> None:
    size = struct.pack("4H", rows & 0xFFFF, columns & 0xFFFF, 0, 0)
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, size)


def _try_write(descriptor: int, data: bytes) -> int:
    """Write without blocking, and return the number of bytes written."""
    try:
        return os.write(descriptor, data)
    except BlockingIOError:
        return 0
