"""Tests for cleaning up tasks while their daemon isn't running."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from swarm.local import tasks
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.runtime.processes import ProcessId, is_alive
from tests.support.agent.runtimes import make_run


async def _left_behind(folder: Path) -> ProcessId:
    """Start a task and leave it running, as an agent that exits would."""
    runtime = ProcessRuntime(folder)
    sleeps = (sys.executable, "-I", "-S", "-c", "import time; time.sleep(60)")
    await runtime.prepare(make_run("t1", "t1", "", command=sleeps))
    await runtime.start("t1")
    await runtime.close()
    started = json.loads((folder / "tasks" / "t1" / "started.json").read_text())
    return ProcessId(started["pid"], started["start_time"])


def test_tasks_of_a_stopped_daemon_are_removed(tmp_path: Path) -> None:
    left = asyncio.run(_left_behind(tmp_path / "worker" / "runtime" / "process"))
    assert is_alive(left)
    assert tasks.main(tmp_path) == 0
    assert not is_alive(left)
    assert tasks.main(tmp_path) == 0
