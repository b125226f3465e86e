"""The base class of the process and oci runtimes, which both use monitor processes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from typing import Any

from google.protobuf.json_format import ParseDict

from swarm import api
from swarm.worker.runtime import healthcheck
from swarm.worker.runtime.log_file import read_log
from swarm.worker.runtime.monitor_attachment import MonitorAttachment
from swarm.worker.runtime.monitored import MonitoredTasks
from swarm.worker.runtime.monitored_options import stop_signal_number
from swarm.worker.runtime.port import (
    Attachment,
    ContainerState,
    ExecProcess,
    Exit,
    Found,
    Health,
    LogLine,
    LogQuery,
    RuntimeFailed,
)
from swarm.worker.runtime.subprocess_exec import run_check


class MonitoredRuntime(ABC):
    """Implements the `Runtime` methods that need only a task's monitor and status files."""

    def __init__(self, tasks: MonitoredTasks) -> None:
        self._tasks = tasks

    async def wait(self, task_id: str) -> Exit:
        return await self._tasks.wait(task_id)

    async def stop(self, task_id: str, signal: str = "", grace_s: float = 10.0) -> None:
        run = self._tasks.task_dir(task_id).read_run()
        if run is not None:
            await self._tasks.stop(task_id, _signal_number(run, signal), grace_s)

    async def kill(self, task_id: str) -> None:
        await self.stop(task_id, "SIGKILL", 0)

    async def signal(self, task_id: str, signal: str = "") -> None:
        run = self._tasks.task_dir(task_id).read_run() or {}
        self._tasks.signal(task_id, _signal_number(run, signal))

    def logs(self, task_id: str, query: LogQuery) -> AsyncIterator[LogLine]:
        task = self._tasks.task_dir(task_id)
        if not task.exists():
            raise RuntimeFailed(f"Task {task_id} is not on this node.")
        return read_log(
            task.log,
            query,
            ended=lambda: not task.exists() or task.state() is ContainerState.EXITED,
        )

    async def attach(self, task_id: str) -> Attachment | None:
        task = self._tasks.task_dir(task_id)
        launch = task.read_launch()
        if launch is None:
            raise RuntimeFailed(f"Task {task_id} was not started on this node.")
        return await MonitorAttachment.open(
            task.path, tty=launch["tty"], stdin=launch["tty"] or launch["open_stdin"]
        )

    async def list(self) -> list[Found]:
        return await self._tasks.list()

    async def health(self, task_id: str) -> AsyncIterator[Health]:
        started = self._tasks.task_dir(task_id).read_started()
        run = self._tasks.task_dir(task_id).read_run()
        if started is None or run is None:
            raise RuntimeFailed(f"Task {task_id} was not started on this node.")
        check = ParseDict(run["healthcheck"], api.HealthCheck()) if run["healthcheck"] else None
        shell = tuple(run.get("shell", healthcheck.SHELL))

        async def once(command: tuple[str, ...]) -> tuple[int, bytes]:
            return await run_check(await self._start_check(task_id, command))

        async for health in healthcheck.watch_health(
            check, started.started_at_ns, once, lambda: self.wait(task_id), shell
        ):
            yield health

    @abstractmethod
    async def _start_check(self, task_id: str, command: tuple[str, ...]) -> ExecProcess:
        """Start a health check command in the task."""

    async def close(self) -> None:
        await self._tasks.close()


def _signal_number(run: Mapping[str, Any], signal: str) -> int:
    """Return the number of `signal`, defaulting to the task's stop signal and then SIGTERM."""
    return stop_signal_number(signal or run.get("stop_signal") or "SIGTERM")
