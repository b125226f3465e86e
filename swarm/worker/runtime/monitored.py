"""Starting, stopping and listing of tasks that are supervised by monitor processes."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from swarm.worker.runtime.port import (
    ContainerState,
    Exit,
    Found,
    RuntimeFailed,
    RuntimeRefused,
)
from swarm.worker.runtime.processes import is_alive, send_signal, wait_gone
from swarm.worker.runtime.spawner import Spawner
from swarm.worker.runtime.task_dir import TaskDir, TaskProcess

ADOPT_POLL_S = 0.02
KILL_WAIT_S = 10.0


class MonitoredTasks:
    """The tasks in one state directory.

    `end_leftovers` kills the remaining processes of a task whose monitor has died.
    """

    def __init__(
        self, directory: Path, end_leftovers: Callable[[TaskDir], Awaitable[None]]
    ) -> None:
        self._directory = directory
        self._end_leftovers = end_leftovers
        self._spawner = Spawner()
        # Limit concurrent starts to the number of CPUs, because starting a task is CPU-bound.
        self._starting = asyncio.Semaphore(max(2, os.cpu_count() or 2))
        self._locks: dict[str, asyncio.Lock] = {}

    def task_dir(self, task_id: str) -> TaskDir:
        if not task_id or "/" in task_id or task_id.startswith("."):
            raise RuntimeRefused(f"{task_id!r} cannot be a task's id", "task_id")
        return TaskDir(self._directory / task_id)

    def task_dirs(self) -> list[TaskDir]:
        if not self._directory.is_dir():
            return []
        return [TaskDir(path) for path in sorted(self._directory.iterdir()) if path.is_dir()]

    async def start(
        self, task_id: str, launch: Callable[[], Awaitable[dict[str, Any]]]
    ) -> TaskProcess:
        """Start a prepared task with the settings from `launch`, unless it was already started."""
        task = self.task_dir(task_id)
        if task.read_run() is None:
            raise RuntimeFailed(f"task {task_id} is not prepared on this node")
        async with self._locks.setdefault(task_id, asyncio.Lock()):
            if task.state() is ContainerState.CREATED:
                async with self._starting:
                    try:
                        if task.read_launch() is None:
                            task.write_launch(await launch())
                    except OSError as error:
                        raise RuntimeFailed(f"cannot start the task: {error.strerror}") from None
                    await self._spawner.launch(task.path)
        return await self._wait_started(task)

    async def _wait_started(self, task: TaskDir) -> TaskProcess:
        """Wait until the monitor has started the task, and return the task's main process."""
        while True:
            running = task.state() is ContainerState.RUNNING
            started = task.read_started()
            if started is not None:
                return started
            ended = task.read_exit()
            if ended is not None:
                raise RuntimeFailed(ended.message)
            if not running:
                # The monitor may have started the task's process just before it was killed.
                await self._end_leftovers(task)
                raise RuntimeFailed(
                    "The task's monitor process was killed before the task started."
                )
            await asyncio.sleep(ADOPT_POLL_S)

    async def wait(self, task_id: str) -> Exit:
        task = self.task_dir(task_id)
        ended = task.read_exit()
        if ended is not None:
            return ended
        monitor = task.read_monitor()
        if monitor is None:
            raise RuntimeFailed(f"task {task_id} was not started on this node")
        await wait_gone(monitor)
        ended = task.read_exit()
        if ended is not None:
            return ended
        await self._end_leftovers(task)
        return task.write_lost() if task.exists() else Exit(None, 0, False, "the task was removed")

    async def stop(self, task_id: str, number: int, grace_s: float) -> None:
        """Signal the task, kill it after the grace period, and wait for it to exit."""
        task = self.task_dir(task_id)
        if not task.exists():
            return
        async with self._locks.setdefault(task_id, asyncio.Lock()):
            if task.state() is ContainerState.CREATED:
                return
        try:
            started = await self._wait_started(task)
        except RuntimeFailed:
            return
        if grace_s > 0 and number != signal.SIGKILL:
            _signal_task(task, started, number)
            try:
                await asyncio.wait_for(self.wait(task_id), grace_s)
            except TimeoutError:
                pass
            else:
                return
        _signal_task(task, started, signal.SIGKILL)
        try:
            await asyncio.wait_for(self.wait(task_id), KILL_WAIT_S)
        except TimeoutError:
            raise RuntimeFailed(f"Task {task_id} doesn't stop, even with SIGKILL.") from None

    def signal(self, task_id: str, number: int) -> None:
        """Send a signal to the task, or raise RuntimeFailed if it isn't running."""
        _signal_task(self.task_dir(task_id), self.running_process(task_id), number)

    async def cancel_or_kill(self, task_id: str) -> None:
        """Kill the task, or prevent it from ever starting.

        An agent that crashed may have launched a monitor that hasn't started the task yet.
        """
        task = self.task_dir(task_id)
        while task.exists() and task.state() is ContainerState.CREATED:
            if task.forbid_start():
                return
            await asyncio.sleep(ADOPT_POLL_S)
        await self.stop(task_id, signal.SIGKILL, 0)

    async def remove_dir(self, task_id: str) -> None:
        """Wait for the task's monitor to exit, then delete the task's directory."""
        task = self.task_dir(task_id)
        monitor = task.read_monitor()
        if monitor is not None:
            await wait_gone(monitor)
        await asyncio.to_thread(shutil.rmtree, task.path, ignore_errors=True)
        self._locks.pop(task_id, None)

    def is_running(self, task_id: str) -> bool:
        return self.task_dir(task_id).state() is ContainerState.RUNNING

    def running_process(self, task_id: str) -> TaskProcess:
        """Return the task's main process, or raise RuntimeFailed if it isn't running."""
        started = self.task_dir(task_id).read_started()
        if started is None or not is_alive(started.process):
            raise RuntimeFailed(f"Task {task_id} is not running on this node.")
        return started

    async def list(self) -> list[Found]:
        found: list[Found] = []
        for task in self.task_dirs():
            state = task.state()
            ended = await self.wait(task.task_id) if state is ContainerState.EXITED else None
            run = task.read_run() or {}
            found.append(
                Found(task.task_id, run.get("name", ""), state, run.get("labels", {}), ended)
            )
        return found

    async def close(self) -> None:
        await self._spawner.close()


def _signal_task(task: TaskDir, started: TaskProcess, number: int) -> None:
    try:
        send_signal(started.process, number)
    except PermissionError:
        raise RuntimeFailed(
            f"Task {task.task_id} runs as another user now, for example through sudo. swarmd "
            "is not allowed to stop it."
        ) from None
