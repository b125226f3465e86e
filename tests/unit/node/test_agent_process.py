"""Tests for supervising the agent process, without a real agent."""

import asyncio
import errno
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from swarm.node import agent_process
from swarm.node.agent_process import AgentProcess, Stop
from tests.support.waiting import WAIT_S


@pytest.mark.usefixtures("virtual_time")
async def test_agent_that_fails_to_spawn_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Starting the agent can fail temporarily, for example if memory is short."""
    tries: asyncio.Queue[int] = asyncio.Queue()

    async def no_room(*_: object, **__: object) -> None:
        tries.put_nowait(1)
        raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")

    monkeypatch.setattr(asyncio, "create_subprocess_exec", no_room)
    said: list[dict[str, Any]] = []
    agent = AgentProcess({}, said.append)
    agent.start()
    async with asyncio.timeout(5):
        await tries.get()
        await tries.get()
        await agent.stop()
    assert said[0]["event"] == "failed"
    assert "Resource temporarily unavailable" in said[0]["reason"]


_AGENT = """
import json, sys, time
from pathlib import Path
state = Path(json.loads(sys.stdin.readline())["state_dir"])
(state / "began").touch()
if not (state / "mended").exists():
    sys.exit(1)
for line in sys.stdin:
    if json.loads(line)["cmd"] == "stop_all":
        print(json.dumps({"event": "stopping", "task_id": "t1", "within_s": 600}), flush=True)
        time.sleep(float((state / "task").read_text()))
        (state / "task").unlink()
        print(json.dumps({"event": "stopped"}), flush=True)
        break
"""


@pytest.fixture
def _small_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    execute = asyncio.create_subprocess_exec

    async def small_agent(*_: object, **options: Any) -> asyncio.subprocess.Process:
        return await execute(sys.executable, "-I", "-S", "-c", _AGENT, **options)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", small_agent)


async def _begun(folder: Path) -> None:
    while not (folder / "began").exists():  # noqa: ASYNC110 - another process makes it
        await asyncio.sleep(0.01)


@pytest.mark.usefixtures("_small_agent")
async def test_leave_stops_tasks_even_if_agent_is_down(tmp_path: Path) -> None:
    (tmp_path / "task").write_text("0")
    agent = AgentProcess({"state_dir": str(tmp_path)}, lambda _: None)
    agent.start()
    async with asyncio.timeout(WAIT_S):
        await _begun(tmp_path)
        await asyncio.sleep(0.1)
        (tmp_path / "mended").touch()
        await agent.stop(Stop.LEAVE)
    assert not (tmp_path / "task").exists()


@pytest.mark.usefixtures("_small_agent")
async def test_leave_gives_tasks_their_grace_period(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "task").write_text("0.2")
    (tmp_path / "mended").touch()
    agent = AgentProcess({"state_dir": str(tmp_path)}, lambda _: None)

    def skip_margin_once_task_is_stopping() -> float:
        return time.monotonic() + 2 * agent_process._STOP_TIMEOUT_S * len(agent._tasks_end_at)

    agent.start()
    await _begun(tmp_path)
    monkeypatch.setattr(asyncio.get_running_loop(), "time", skip_margin_once_task_is_stopping)
    await agent.stop(Stop.LEAVE)
    assert not (tmp_path / "task").exists()


_HANGING_AGENT = """
import json, sys, time
from pathlib import Path
state = Path(json.loads(sys.stdin.readline())["state_dir"])
for within_s in (600, 0):
    print(json.dumps({"event": "stopping", "task_id": "t1", "within_s": within_s}), flush=True)
print(json.dumps({"event": "said"}), flush=True)
time.sleep(600)
"""


@pytest.mark.usefixtures("_small_agent")
async def test_leave_does_not_wait_for_finished_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_process, "_STOP_TIMEOUT_S", 0.2)
    monkeypatch.setattr(sys.modules[__name__], "_AGENT", _HANGING_AGENT)
    said = asyncio.Event()

    def hear(event: dict[str, Any]) -> None:
        if event["event"] == "said":
            said.set()

    agent = AgentProcess({"state_dir": str(tmp_path)}, hear)
    agent.start()
    async with asyncio.timeout(WAIT_S):
        await said.wait()
        await agent.stop(Stop.LEAVE)


_RETRYING_AGENT = """
import json, time
while True:
    print(json.dumps({"event": "stopping", "task_id": "t1", "within_s": 0.1}), flush=True)
    time.sleep(0.01)
"""


@pytest.mark.usefixtures("_small_agent")
async def test_stop_that_keeps_failing_blocks_no_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent_process, "_STOP_TIMEOUT_S", 0.2)
    monkeypatch.setattr(sys.modules[__name__], "_AGENT", _RETRYING_AGENT)
    said = asyncio.Event()
    agent = AgentProcess({}, lambda _: said.set())
    agent.start()
    async with asyncio.timeout(WAIT_S):
        await said.wait()
        await agent.stop(Stop.SHUTDOWN)


_CRASHING_AGENT = """
import json, sys
from pathlib import Path
began = Path(json.loads(sys.stdin.readline())["state_dir"]) / "began"
stopping = {"event": "stopping", "task_id": "t1", "within_s": 3600}
for event in [{"event": "runtime"}, {"event": "stopped"}] if began.exists() else [stopping]:
    print(json.dumps(event))
began.touch()
"""


@pytest.mark.usefixtures("_small_agent")
@pytest.mark.parametrize("how", [Stop.SHUTDOWN, Stop.LEAVE])
async def test_agent_crash_in_a_stop_keeps_grace_periods(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: Stop
) -> None:
    monkeypatch.setattr(sys.modules[__name__], "_AGENT", _CRASHING_AGENT)
    left_s: list[float] = []
    agent = AgentProcess(
        {"state_dir": str(tmp_path)}, lambda _: left_s.append(agent._time_left_s())
    )
    agent.start()
    await agent.stop(how)
    assert left_s[1] > agent_process._STOP_TIMEOUT_S


@pytest.mark.usefixtures("_small_agent")
async def test_agent_that_still_starts_gets_to_stop_its_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_process, "_STOP_TIMEOUT_S", 0.001)
    (tmp_path / "task").write_text("0")
    (tmp_path / "mended").touch()
    agent = AgentProcess({"state_dir": str(tmp_path)}, lambda _: None)
    agent.start()
    await agent.stop(Stop.LEAVE)
    assert not (tmp_path / "task").exists()


@pytest.mark.usefixtures("_small_agent")
@pytest.mark.parametrize("has_died", [False, True])
async def test_waiting_agent_is_used_unless_it_has_died(tmp_path: Path, has_died: bool) -> None:
    (tmp_path / "mended").touch()
    (tmp_path / "task").write_text("0")
    waiting = await agent_process.spawn_agent()
    if has_died:
        waiting.kill()
        await waiting.communicate()
    agent = AgentProcess({"state_dir": str(tmp_path)}, lambda _: None, waiting)
    agent.start()
    async with asyncio.timeout(WAIT_S):
        await agent.stop(Stop.LEAVE)
    assert not (tmp_path / "task").exists()
    assert (waiting.returncode == 0) != has_died
