"""An in-memory runtime for agent tests, whose tasks run until the test ends them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from swarm.worker.runtime.driver import (
    Attachment,
    ContainerState,
    Endpoint,
    ExecOptions,
    ExecProcess,
    Exit,
    Found,
    Health,
    HealthStatus,
    Images,
    LogLine,
    LogQuery,
    Runtime,
    RuntimeConfig,
    RuntimeFailed,
    RuntimeRefused,
    Started,
    Stats,
    TaskRun,
    TaskSpace,
)


@dataclass
class FakeTask:
    """The state of one fake container."""

    run: TaskRun
    started: Started | None = None
    exit: Exit | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    health: asyncio.Queue[Health] = field(default_factory=lambda: asyncio.Queue[Health]())
    output: list[LogLine] = field(default_factory=list[LogLine])


class FakeRuntime(Runtime):
    """A runtime driver that runs nothing and lets tests inject failures by task ID.

    `prepare` raises the errors in `refusals` and `failures`, and `start` raises those in
    `start_failures`. Tasks in `deaf` ignore their stop signal. `calls` records the calls in order.
    """

    name = "fake"

    def __init__(self) -> None:
        self.tasks: dict[str, FakeTask] = {}
        self.refusals: dict[str, RuntimeRefused] = {}
        self.failures: dict[str, RuntimeFailed] = {}
        self.start_failures: dict[str, RuntimeFailed] = {}
        self.deaf: set[str] = set()
        self.calls: list[tuple[str, str]] = []
        self._images = FakeImages()
        self.now_ns = 1

    @classmethod
    def from_config(cls, config: RuntimeConfig) -> Self:
        return cls()

    def finish(self, task_id: str, exit_code: int | None = 0, message: str = "") -> None:
        """Make a running task exit with the given code."""
        task = self._get_task(task_id)
        if task.exit is None:
            task.exit = Exit(exit_code, self.now_ns, False, message)
            task.ended.set()

    def set_health(self, task_id: str, status: HealthStatus) -> None:
        self._get_task(task_id).health.put_nowait(Health(status))

    async def probe(self) -> str:
        return ""

    @property
    def images(self) -> FakeImages:
        return self._images

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        self.calls.append(("prepare", run.task_id))
        for planned in (self.refusals, self.failures):
            if run.task_id in planned:
                raise planned[run.task_id]
        self.tasks.setdefault(run.task_id, FakeTask(run))
        return ()

    async def start(self, task_id: str) -> Started:
        self.calls.append(("start", task_id))
        task = self._get_task(task_id)
        if task_id in self.start_failures:
            self.finish(task_id, None, str(self.start_failures[task_id]))
            raise self.start_failures[task_id]
        if task.started is None:
            number = len(self.tasks)
            endpoints = {
                port: Endpoint("127.0.0.1", 20000 + 100 * number + offset)
                for offset, port in enumerate(task.run.ports)
            }
            task.started = Started(f"container-{task_id}", number, self.now_ns, "", endpoints)
        return task.started

    async def wait(self, task_id: str) -> Exit:
        task = self._get_task(task_id)
        await task.ended.wait()
        assert task.exit is not None
        return task.exit

    async def stop(self, task_id: str, signal: str = "", grace_s: float = 10.0) -> None:
        self.calls.append(("stop", task_id))
        task = self.tasks.get(task_id)
        if task is None or task.started is None:
            return
        if task_id in self.deaf:
            await asyncio.wait({asyncio.ensure_future(task.ended.wait())}, timeout=grace_s)
            self.finish(task_id, 137)
        self.finish(task_id, 130 if signal == "SIGINT" else 143)

    async def kill(self, task_id: str) -> None:
        self.calls.append(("kill", task_id))
        if task_id in self.tasks and self.tasks[task_id].started is not None:
            self.finish(task_id, 137)

    async def signal(self, task_id: str, signal: str = "") -> None:
        self.calls.append((f"signal {signal}", task_id))

    async def remove(self, task_id: str) -> None:
        self.calls.append(("remove", task_id))
        if task_id in self.tasks:
            self.finish(task_id, 137)
            del self.tasks[task_id]

    async def logs(self, task_id: str, query: LogQuery) -> AsyncIterator[LogLine]:
        task = self._get_task(task_id)
        if query.follow:
            await task.ended.wait()
        lines = [
            line
            for line in task.output
            if line.timestamp_ns >= query.since_ns
            and (not query.until_ns or line.timestamp_ns <= query.until_ns)
            and line.stream in query.streams
        ]
        for line in (
            lines if query.tail is None else lines[len(lines) - min(query.tail, len(lines)) :]
        ):
            yield line

    async def attach(self, task_id: str) -> Attachment | None:
        raise RuntimeFailed(f"task {task_id}: the fake runtime has nothing to attach to")

    async def list(self) -> list[Found]:
        return [
            Found(task_id, task.run.name, _task_state(task), task.run.container.labels, task.exit)
            for task_id, task in self.tasks.items()
        ]

    async def health(self, task_id: str, *, extra_checks: bool = False) -> AsyncIterator[Health]:
        task = self._get_task(task_id)
        if not task.run.container.HasField("health_check"):
            yield Health(HealthStatus.NONE)
            return
        yield Health(HealthStatus.STARTING)
        ended = asyncio.ensure_future(task.ended.wait())
        try:
            while True:
                change = asyncio.ensure_future(task.health.get())
                await asyncio.wait({change, ended}, return_when=asyncio.FIRST_COMPLETED)
                if not change.done():
                    change.cancel()
                    return
                yield change.result()
        finally:
            ended.cancel()

    async def stats(self, task_ids: Sequence[str]) -> dict[str, Stats]:
        return dict.fromkeys(self.tasks.keys() & task_ids, Stats(1_000_000, 1024, pids=1))

    async def measure_tasks(self, task_ids: Sequence[str]) -> dict[str, TaskSpace]:
        return dict.fromkeys(self.tasks.keys() & task_ids, TaskSpace())

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        raise RuntimeFailed(f"task {task_id}: the fake runtime cannot run {options.command}")

    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:
        await self.exec(task_id, options)

    async def close(self) -> None:
        self.calls.append(("close", ""))

    def _get_task(self, task_id: str) -> FakeTask:
        if task_id not in self.tasks:
            raise RuntimeFailed(f"task {task_id} is not on this node")
        return self.tasks[task_id]


def _task_state(task: FakeTask) -> ContainerState:
    if task.exit is not None:
        return ContainerState.EXITED
    return ContainerState.RUNNING if task.started is not None else ContainerState.CREATED


class FakeImages(Images):
    """A fake image store, in which loading an archive adds an image named after the file."""

    def __init__(self) -> None:
        self.present: set[str] = set()

    async def has(self, reference: str) -> bool:
        return reference in self.present

    async def load(self, archive: Path) -> list[str]:
        self.present.add(archive.stem)
        return [archive.stem]
