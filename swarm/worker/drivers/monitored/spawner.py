"""A client for the spawner, a helper that forks a monitor process for each task."""

from __future__ import annotations

import asyncio
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from pathlib import Path

import swarm
from swarm.host.background import cancel_and_wait
from swarm.worker.runtime.driver import RuntimeFailed
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, wait_gone

# Allow several attempts, because the OOM killer may kill the spawner process repeatedly.
ATTEMPTS = 3

# Python starts faster with -I -S, but then this package has to be added to sys.path by hand.
PROGRAM = (
    "import sys; sys.path.append(sys.argv[1]); "
    "from swarm.worker.runtime.monitor.main import main; main()"
)


class Spawner:
    """Launches monitor processes through a helper process that is started on demand."""

    def __init__(self) -> None:
        self._process: Process | None = None
        self._reader: asyncio.Task[None] | None = None
        self._starting = asyncio.Lock()
        self._forked: dict[str, asyncio.Future[int]] = {}
        self._settled: dict[str, asyncio.Future[None]] = {}

    async def launch(self, directory: Path) -> None:
        """Launch a monitor, and wait until its task has started or failed to start.

        The outcome is recorded in the task's directory. Raise RuntimeFailed if no monitor can be
        started.
        """
        key = str(directory)
        if "\n" in key:
            raise RuntimeFailed(f"a task's directory has a line break in its name: {key!r}")
        loop = asyncio.get_running_loop()
        forked = self._forked.setdefault(key, loop.create_future())
        settled = self._settled.setdefault(key, loop.create_future())
        try:
            pid = await self._fork_monitor(key, forked)
            gone = asyncio.ensure_future(_wait_pid_gone(pid))
            await asyncio.wait({gone, settled}, return_when=asyncio.FIRST_COMPLETED)
            await cancel_and_wait(gone)
        except OSError as error:
            raise RuntimeFailed(
                f"cannot start a task's monitor process: {error.strerror}"
            ) from error
        finally:
            self._forked.pop(key, None)
            self._settled.pop(key, None)
            settled.cancel()

    async def _fork_monitor(self, key: str, forked: asyncio.Future[int]) -> int:
        """Ask the spawner to fork a monitor, and return the monitor's PID.

        Retrying after the spawner dies is safe, because a second monitor for the same task exits
        immediately.
        """
        for _ in range(ATTEMPTS):
            process, reader = await self._ensure_running()
            assert process.stdin is not None
            process.stdin.write(os.fsencode(key) + b"\n")
            await asyncio.wait({forked, reader}, return_when=asyncio.FIRST_COMPLETED)
            if forked.done():
                return forked.result()
        raise RuntimeFailed("the process that starts tasks was killed")

    async def close(self) -> None:
        """Stop the spawner process, but leave the tasks and their monitor processes running."""
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None
        process.stdin.close()
        await cancel_and_wait(self._reader)
        transport = process._transport  # pyright: ignore  # noqa: SLF001 - asyncio has no other way
        # Close stdout, or asyncio would wait for the monitor processes, which inherited the pipe.
        transport.get_pipe_transport(1).close()  # pyright: ignore
        await process.wait()
        transport.close()  # pyright: ignore

    async def _ensure_running(self) -> tuple[Process, asyncio.Task[None]]:
        """Start the spawner if needed, and return its process and its asyncio reader task."""
        async with self._starting:
            if (
                self._process is None
                or self._reader is None
                or self._process.returncode is not None
                or self._reader.done()
            ):
                package_root = str(Path(swarm.__file__).parents[1])
                self._process = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-I", "-S", "-c", PROGRAM, package_root),
                    stdin=PIPE,
                    stdout=PIPE,
                    stderr=DEVNULL,
                    cwd="/",
                    env={"PATH": os.environ.get("PATH", os.defpath)},
                    start_new_session=True,
                )
                self._reader = asyncio.create_task(self._read_replies(self._process))
            return self._process, self._reader

    async def _read_replies(self, process: Process) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            word, _, rest = line.rstrip(b"\n").partition(b" ")
            if word == b"forked":
                pid, _, directory = rest.partition(b" ")
                forked = self._forked.get(os.fsdecode(directory))
                if forked is not None and not forked.done():
                    forked.set_result(int(pid))
            elif word == b"settled":
                settled = self._settled.get(os.fsdecode(rest))
                if settled is not None and not settled.done():
                    settled.set_result(None)


async def _wait_pid_gone(pid: int) -> None:
    """Wait for a process to exit, and return immediately if it is already gone."""
    try:
        process = ProcessId(pid, start_time(pid))
    except (OSError, IndexError):
        return
    await wait_gone(process)
