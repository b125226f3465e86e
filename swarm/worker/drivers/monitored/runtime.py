"""The base class of the process and oci runtimes, which both use monitor processes."""

from __future__ import annotations

import asyncio
import os
from abc import abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from signal import SIGKILL
from typing import Any

from google.protobuf.json_format import ParseDict

from swarm import api
from swarm.host.trees import remove_tree, tree_bytes
from swarm.worker.drivers.monitored import healthcheck
from swarm.worker.drivers.monitored.attachment import MonitorAttachment
from swarm.worker.drivers.monitored.options import stop_signal_number
from swarm.worker.drivers.monitored.spawner import Spawner
from swarm.worker.drivers.monitored.subprocess_exec import run_check
from swarm.worker.drivers.monitored.task_dir import TaskDir, TaskProcess
from swarm.worker.runtime.driver import (
    Attachment,
    ContainerState,
    ExecProcess,
    Exit,
    Found,
    Health,
    LogLine,
    LogQuery,
    Runtime,
    RuntimeFailed,
    RuntimeRefused,
    Stats,
    TaskSpace,
    between_pauses,
)
from swarm.worker.runtime.log_files.reader import LogReader, read_log
from swarm.worker.runtime.processes import is_alive, send_signal, wait_gone

ADOPT_POLL_S = 0.02
KILL_WAIT_S = 10.0


class MonitoredRuntime(Runtime):
    """Base class for runtimes that supervise each task with a separate monitor process."""

    def __init__(self, directory: Path) -> None:
        self._tasks_dir = directory
        self._spawner = Spawner()
        self._locks: dict[str, asyncio.Lock] = {}

    @abstractmethod
    def _launch_record(self, task: TaskDir) -> dict[str, Any]:
        """Return the settings that the monitor process needs to start the task."""

    @abstractmethod
    async def _end_leftovers(self, task: TaskDir) -> None:
        """Kill any task processes that are still running after the monitor process has died."""

    @abstractmethod
    def _measure_tasks(self, pid_by_task: Mapping[str, int]) -> dict[str, Stats]:
        """Return the usage of the tasks that have these main processes. This call may block."""

    def task_dir(self, task_id: str) -> TaskDir:
        if not task_id or "/" in task_id or task_id.startswith("."):
            raise RuntimeRefused(f"{task_id!r} cannot be a task's id", "task_id")
        return TaskDir(self._tasks_dir / task_id)

    def task_dirs(self) -> list[TaskDir]:
        if not self._tasks_dir.is_dir():
            return []
        return [TaskDir(path) for path in sorted(self._tasks_dir.iterdir()) if path.is_dir()]

    async def start_monitor(self, task_id: str) -> TaskProcess:
        """Start a prepared task under a new monitor process, unless it was already started."""
        task = self.task_dir(task_id)
        if task.read_run() is None:
            raise RuntimeFailed(f"task {task_id} is not prepared on this node")
        async with self._locks.setdefault(task_id, asyncio.Lock()):
            if task.state() is ContainerState.CREATED:
                try:
                    if task.read_launch() is None:
                        task.write_launch(self._launch_record(task))
                except OSError as error:
                    raise RuntimeFailed(f"cannot start the task: {error.strerror}") from None
                await self._spawner.launch(task.path)
        return await self._wait_started(task)

    async def _wait_started(self, task: TaskDir) -> TaskProcess:
        """Wait until the task has started, and return its main process."""
        while True:
            running = task.state() is ContainerState.RUNNING
            started = task.read_started()
            if started is not None:
                return started
            ended = task.read_exit()
            if ended is not None:
                raise RuntimeFailed(ended.message)
            if not running:
                # The monitor process was killed, but it may already have started the task.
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

    @between_pauses
    async def stop(self, task_id: str, signal: str = "", grace_s: float = 10.0) -> None:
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
        number = _signal_number(task, signal)
        if grace_s > 0 and number != SIGKILL:
            _signal_task(task, started, number)
            with suppress(TimeoutError):
                async with asyncio.timeout(grace_s):
                    await self.wait(task_id)
                return
        _signal_task(task, started, SIGKILL)
        try:
            async with asyncio.timeout(KILL_WAIT_S):
                await self.wait(task_id)
        except TimeoutError:
            raise RuntimeFailed(f"Task {task_id} doesn't stop, even with SIGKILL.") from None

    async def cancel_or_kill(self, task_id: str) -> None:
        """Kill the task, or prevent it from ever starting.

        An agent that crashed may have launched a monitor that hasn't started the task yet.
        """
        task = self.task_dir(task_id)
        while task.exists() and task.state() is ContainerState.CREATED:
            if task.forbid_start():
                return
            await asyncio.sleep(ADOPT_POLL_S)
        await self.kill(task_id)

    async def remove_dir(self, task_id: str) -> None:
        """Wait for the task's monitor process to exit, then delete the task's directory."""
        task = self.task_dir(task_id)
        monitor = task.read_monitor()
        if monitor is not None:
            await wait_gone(monitor)
        await asyncio.to_thread(remove_tree, task.path)
        self._locks.pop(task_id, None)

    def is_running(self, task_id: str) -> bool:
        return self.task_dir(task_id).state() is ContainerState.RUNNING

    def running_process(self, task_id: str) -> TaskProcess:
        """Return the task's main process, or raise RuntimeFailed if it isn't running."""
        started = self.task_dir(task_id).read_started()
        if started is None or not is_alive(started.process):
            raise RuntimeFailed(f"Task {task_id} is not running on this node.")
        return started

    async def stats(self, task_ids: Sequence[str]) -> dict[str, Stats]:
        def measure() -> dict[str, Stats]:
            pid_by_task: dict[str, int] = {}
            for task_id in task_ids:
                with suppress(RuntimeFailed, RuntimeRefused):
                    pid_by_task[task_id] = self.running_process(task_id).process.pid
            return self._measure_tasks(pid_by_task)

        return await asyncio.to_thread(measure)

    async def measure_tasks(self, task_ids: Sequence[str]) -> dict[str, TaskSpace]:
        def measure() -> dict[str, TaskSpace]:
            tasks = filter(TaskDir.exists, map(self.task_dir, task_ids))
            return {task.task_id: self._measure_files(task) for task in tasks}

        return await asyncio.to_thread(measure)

    def _measure_files(self, task: TaskDir) -> TaskSpace:
        """Return the disk space of a task. This call blocks."""
        return TaskSpace(tree_bytes(task.path))

    @between_pauses
    async def signal(self, task_id: str, signal: str = "") -> None:
        task = self.task_dir(task_id)
        number = _signal_number(task, signal)
        _signal_task(task, self.running_process(task_id), number)

    def write_log_to(self, task_id: str, folder: Path) -> bool:
        link = self.task_dir(task_id).log
        with suppress(FileExistsError, FileNotFoundError):
            link.symlink_to(os.path.relpath(folder.resolve(), link.parent.resolve()))
        return True

    def logs(self, task_id: str, query: LogQuery) -> AsyncGenerator[LogLine]:
        task = self.task_dir(task_id)
        if not task.exists():
            raise RuntimeFailed(f"Task {task_id} is not on this node.")
        return read_log(
            LogReader(task.log, query),
            ended=lambda: not task.exists() or task.state() is ContainerState.EXITED,
        )

    async def attach(self, task_id: str) -> Attachment | None:
        task = self.task_dir(task_id)
        launch = task.read_launch()
        if launch is None:
            raise RuntimeFailed(f"Task {task_id} was not started on this node.")
        return await MonitorAttachment.open(
            task.path, tty=launch["tty"], stdin=launch["tty"] or launch["open_stdin"]
        )

    async def list(self) -> list[Found]:
        await self.pauses.resume_forgotten()
        found: list[Found] = []
        for task in self.task_dirs():
            state = task.state()
            ended = await self.wait(task.task_id) if state is ContainerState.EXITED else None
            run = task.read_run() or {}
            found.append(
                Found(task.task_id, run.get("name", ""), state, run.get("labels", {}), ended)
            )
        return found

    async def health(self, task_id: str, *, extra_checks: bool = False) -> AsyncIterator[Health]:
        started = self.task_dir(task_id).read_started()
        run = self.task_dir(task_id).read_run()
        if started is None or run is None:
            raise RuntimeFailed(f"Task {task_id} was not started on this node.")
        check = ParseDict(run["healthcheck"], api.HealthCheck()) if run["healthcheck"] else None
        shell = tuple(run.get("shell", healthcheck.SHELL))

        async def once(command: tuple[str, ...]) -> tuple[int, bytes]:
            return await run_check(await self._start_check(task_id, command))

        async for health in healthcheck.watch_health(
            check,
            started.started_at_ns,
            once,
            lambda: self.wait(task_id),
            shell,
            lambda: self.pauses.count_pauses(task_id),
            extra_checks=extra_checks,
        ):
            yield health

    @abstractmethod
    async def _start_check(self, task_id: str, command: tuple[str, ...]) -> ExecProcess: ...

    async def close(self) -> None:
        await self._spawner.close()


def _signal_number(task: TaskDir, signal: str) -> int:
    """Return the number of `signal`, defaulting to the task's stop signal and then SIGTERM."""
    return stop_signal_number(signal or (task.read_run() or {}).get("stop_signal") or "SIGTERM")


def _signal_task(task: TaskDir, started: TaskProcess, number: int) -> None:
    try:
        send_signal(started.process, number)
    except PermissionError:
        raise RuntimeFailed(
            f"Task {task.task_id} runs as another user now, for example through sudo. swarmd "
            "is not allowed to stop it."
        ) from None
