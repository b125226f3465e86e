"""A monitor whose OCI runtime hangs while it starts the task."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.runtime.driver import RuntimeFailed
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, wait_gone
from tests.support.needs import needs
from tests.support.waiting import WAIT_S, until

# A monitor runs the OCI runtime with GID 0.
pytestmark = needs("root")


async def start_hanging_task(tasks: ProcessRuntime) -> tuple[asyncio.Task[Any], ProcessId]:
    """Start the task t1 with a fake OCI runtime. Return the pending call and that runtime."""
    task = tasks.task_dir("t1")
    task.path.mkdir(parents=True)
    task.write_run({})
    pid_file = task.path / "runtime-pid"
    pid_file.touch()
    tasks._launch_record = lambda _: {
        "kind": "oci",
        "argv": ["/bin/sh", "-c", f"echo $$ > {pid_file}; exec sleep 600"],
        "env": ["PATH=/usr/bin:/bin"],
        "tty": False,
        "open_stdin": False,
    }
    starting = asyncio.create_task(tasks.start_monitor("t1"))
    pid = int(await asyncio.to_thread(until, pid_file.read_text))
    return starting, ProcessId(pid, start_time(pid))


async def test_killing_monitor_during_start_kills_task(tmp_path: Path) -> None:
    ended: list[str] = []

    async def end_leftovers(task: TaskDir) -> None:
        ended.append(task.task_id)

    tasks = ProcessRuntime(tmp_path)
    tasks._end_leftovers = end_leftovers
    starting, program = await start_hanging_task(tasks)
    os.kill(tasks.task_dir("t1").read_monitor().pid, signal.SIGKILL)
    with pytest.raises(
        RuntimeFailed, match="The task's monitor process was killed before the task started"
    ):
        await starting
    assert ended == ["t1"]
    await asyncio.wait_for(wait_gone(program), WAIT_S)
    await tasks.close()


async def test_agent_exits_despite_a_slow_task_start(tmp_path: Path) -> None:
    tasks = ProcessRuntime(tmp_path)
    starting, _ = await start_hanging_task(tasks)
    starting.cancel()
    await asyncio.gather(starting, return_exceptions=True)
    monitor = tasks.task_dir("t1").read_monitor()
    try:
        await asyncio.wait_for(tasks.close(), WAIT_S)
    finally:
        os.kill(monitor.pid, signal.SIGKILL)
