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
from asyncio.subprocess import DEVNULL, Process
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tty import setraw
from typing import Literal

from swarm.host.background import cancel_and_wait
from swarm.host.byte_stream import ByteStream, open_pipe
from swarm.worker.runtime.driver import ExecProcess, LogLine, RuntimeFailed
from swarm.worker.runtime.processes import process_tree

CHECK_OUTPUT_BYTES_MAX = 64 * 1024
# Stop waiting for output this long after a command exits, because background processes may keep its
# pipes open.
_LATE_OUTPUT_TIMEOUT_S = 1.0
_KILL_WAIT_S = 5.0

_StreamName = Literal["stdout", "stderr"]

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

    def __init__(
        self,
        process: Process,
        stdin: ByteStream | None,
        outputs: Mapping[_StreamName, ByteStream],
        *,
        tty: bool,
        reaper: bool,
    ) -> None:
        self._process = process
        self._stdin = stdin
        self._outputs = outputs
        self._terminal = stdin if tty else None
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
        if tty and control:
            # Use a wrapper script, because preexec_fn is unsafe in a process with threads.
            wrapper = (sys.executable, "-I", "-S", "-c", TAKE_TERMINAL)
            argv = (*wrapper, json.dumps(user), *argv)
            # Switch user only after the wrapper script has started, because the new user may not be
            # allowed to run our Python interpreter.
            user = None
        uid, gid, groups = user or (None, None, None)
        with ExitStack() as on_error, ExitStack() as afterwards:

            def keep(ours: int, theirs: int) -> tuple[ByteStream, int]:
                afterwards.callback(os.close, theirs)
                return on_error.enter_context(closing(ByteStream(ours))), theirs

            try:
                if tty:
                    stdin = stdout = stderr = keep(*pty.openpty())
                    _set_winsize(stdin[0].fileno(), *size)
                    if not control:
                        setraw(stdin[1])
                else:
                    stdin = keep(*open_pipe()[::-1]) if open_stdin else (None, DEVNULL)
                    stdout, stderr = keep(*open_pipe()), keep(*os.pipe())
                process = await asyncio.create_subprocess_exec(
                    *argv,
                    stdin=stdin[1],
                    stdout=stdout[1],
                    stderr=stderr[1],
                    env=env,
                    cwd=cwd,
                    start_new_session=True,
                    user=uid,
                    group=gid,
                    extra_groups=groups,
                )
            except OSError as error:
                raise RuntimeFailed(f'cannot run "{argv[0]}": {error.strerror}') from None
            on_error.pop_all()
        outputs: dict[_StreamName, ByteStream] = {"stdout": stdout[0]}
        if not tty:
            outputs["stderr"] = stderr[0]
        return cls(process, stdin[0], outputs, tty=tty, reaper=reaper)

    @property
    def has_ended(self) -> bool:
        return self._process.returncode is not None

    async def output(self) -> AsyncGenerator[LogLine]:
        queue: asyncio.Queue[LogLine | None] = asyncio.Queue(1)
        pumps = [asyncio.create_task(_pump_stream(*one, queue)) for one in self._outputs.items()]
        try:
            open_streams = len(pumps)
            while open_streams:
                try:
                    async with asyncio.timeout(None if self._terminal else _LATE_OUTPUT_TIMEOUT_S):
                        line = await queue.get()
                except TimeoutError:
                    # After a stall of the event loop, the timeout can overtake the last output.
                    is_unread = any(one.count_unread() for one in self._outputs.values())
                    if self.has_ended and queue.empty() and not is_unread:
                        return
                    continue
                if line is None:
                    open_streams -= 1
                else:
                    yield line
        finally:
            await cancel_and_wait(*pumps)

    async def write(self, data: bytes) -> None:
        if self._stdin is not None:
            with suppress(OSError):
                await self._stdin.write(data)

    async def close_stdin(self) -> None:
        if self._terminal is not None:
            await self.write(b"\x04")
        elif self._stdin is not None:
            self._stdin.close()

    async def resize(self, rows: int, columns: int) -> None:
        if self._terminal is not None and self._terminal.fileno() >= 0:
            _set_winsize(self._terminal.fileno(), rows, columns)
            # Signalling fails if the command has exited or has switched users with sudo.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGWINCH)

    async def wait(self) -> int:
        code = await self._process.wait()
        return code if code >= 0 else 128 - code

    async def close(self) -> None:
        if self._terminal is not None:
            # Closing the terminal sends SIGHUP, which reaches even other users' processes.
            self._terminal.close()
        try:
            # The pipes stay open until then, or the command would take a part of its input for all.
            if not self.has_ended:
                await _kill_tree(self._process, but=self._process.pid if self._reaper else 0)
        finally:
            for stream in filter(None, (self._stdin, *self._outputs.values())):
                stream.close()


async def _pump_stream(
    name: _StreamName, stream: ByteStream, queue: asyncio.Queue[LogLine | None]
) -> None:
    with suppress(OSError):  # EIO means that the command has closed its terminal.
        while data := await stream.read():
            await queue.put(LogLine(name, time.time_ns(), data))
    await queue.put(None)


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


async def _kill_tree(process: Process, but: int) -> None:
    """Kill a process and all its descendants, including those in other sessions.

    The process with the PID `but` is left to exit by itself.
    """
    for found in await asyncio.to_thread(process_tree, {process.pid}, {process.pid}):
        if found.pid != but:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(found.pid, signal.SIGKILL)
    with suppress(TimeoutError):  # Some processes can't be killed, so don't wait forever.
        async with asyncio.timeout(_KILL_WAIT_S):
            await process.wait()


async def run_check(process: ExecProcess) -> tuple[int, bytes]:
    """Wait for a health check command to finish, and return its exit code and output."""
    output = bytearray()
    try:
        async for line in process.output():
            output += line.data[: CHECK_OUTPUT_BYTES_MAX - len(output)]
        return await process.wait(), bytes(output)
    finally:
        await process.close()


def _set_winsize(terminal: int, rows: int, columns: int) -> None:
    size = struct.pack("4H", rows & 0xFFFF, columns & 0xFFFF, 0, 0)
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, size)
