"""Tests for monitor processes that are killed or run out of disk space."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import signal
import subprocess
import sys
from contextlib import aclosing
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.drivers.monitored.spawner import Spawner
from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.runtime.driver import LogQuery, RuntimeFailed
from swarm.worker.runtime.log_files.segments import parse_record
from swarm.worker.runtime.monitor import start
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.monitor.log import Log
from swarm.worker.runtime.processes import ProcessId, wait_gone
from tests.support.agent.runtimes import make_run
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S


async def test_late_monitor_does_not_start_cancelled_task(
    tmp_path: Path,
) -> None:
    """The monitor was launched by an agent that crashed immediately afterwards."""
    tasks, spawner = ProcessRuntime(tmp_path), Spawner()
    task = tasks.task_dir("t1")
    task.path.mkdir(parents=True)
    task.write_run({})
    await tasks.cancel_or_kill("t1")
    await spawner.launch(task.path)
    assert {path.name for path in task.path.iterdir()} == {"run.json", "lock", "monitor.json"}
    await tasks.remove_dir("t1")
    await spawner.launch(task.path)
    assert not task.exists()
    await spawner.close()


async def test_removal_waits_for_a_starting_monitor(tmp_path: Path) -> None:
    runtime = ProcessRuntime(tmp_path)
    await runtime.prepare(make_run("t1", "t1", "", command=("true",)))
    task = TaskDir(tmp_path / "tasks" / "t1")
    with (task.path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        removing = asyncio.create_task(runtime.remove("t1"))
        done, _ = await asyncio.wait({removing}, timeout=0.2)
        assert not done
    await asyncio.wait_for(removing, WAIT_S)
    assert not task.exists()


async def test_children_die_if_monitor_dies_before_reporting(
    tmp_path: Path,
) -> None:
    runtime = ProcessRuntime(tmp_path)
    script = "sleep 600 & echo $!; wait"
    await runtime.prepare(make_run("t1", "t1", "", command=("sh", "-c", script)))
    await runtime.start("t1")
    async with (
        asyncio.timeout(WAIT_S),
        aclosing(runtime.logs("t1", LogQuery(follow=True))) as lines,
    ):
        pid = int((await anext(lines)).data)
    began = ProcessId(pid, start_time(pid))
    task = TaskDir(tmp_path / "tasks" / "t1")
    (task.path / "started.json").unlink()
    found = task.read_monitor()
    assert found is not None
    os.kill(found.pid, signal.SIGKILL)
    await wait_gone(found)
    await runtime.remove("t1")
    await asyncio.wait_for(wait_gone(began), WAIT_S)
    await runtime.close()


def test_child_exits_if_monitor_is_already_dead() -> None:
    code = (
        "from swarm.worker.runtime.monitor import start; start.die_with_parent(0); print('lives')"
    )
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True)
    assert (done.returncode, done.stdout) == (-signal.SIGKILL, b"")


async def test_a_task_that_was_not_started_is_removed_from_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    runtime = ProcessRuntime(tmp_path)
    for task_id in ("t1", "t2"):
        await runtime.prepare(make_run(task_id, task_id, "", command=("true",)))
    monkeypatch.setattr(TaskDir, "_write_json", full)
    await runtime.remove("t1")
    with monkeypatch.context() as patched:
        patched.setattr(os, "open", full)
        assert TaskDir(tmp_path / "tasks" / "t2").forbid_start()
    await runtime.remove("t2")
    assert await runtime.list() == []


async def test_task_stops_gracefully_on_machine_shutdown(tmp_path: Path) -> None:
    """When the machine shuts down, the task and its monitor both receive SIGTERM."""
    runtime = ProcessRuntime(tmp_path)
    script = "trap 'sleep 0.3; echo bye; exit 7' TERM; echo up; while :; do sleep 0.1; done"
    await runtime.prepare(make_run("t1", "t1", "", command=("sh", "-c", script)))
    started = await runtime.start("t1")
    async with (
        asyncio.timeout(WAIT_S),
        aclosing(runtime.logs("t1", LogQuery(follow=True))) as lines,
    ):
        assert (await anext(lines)).data == b"up\n"
    found = TaskDir(tmp_path / "tasks" / "t1").read_monitor()
    assert found is not None
    os.kill(found.pid, signal.SIGTERM)
    os.kill(started.pid, signal.SIGTERM)
    assert (await asyncio.wait_for(runtime.wait("t1"), WAIT_S)).exit_code == 7
    assert [line.data async for line in runtime.logs("t1", LogQuery())] == [b"up\n", b"bye\n"]
    await runtime.remove("t1")
    await runtime.close()


async def test_long_line_without_end_is_in_the_log(tmp_path: Path) -> None:
    runtime = ProcessRuntime(tmp_path)
    script = "head -c 20000 /dev/zero | tr '\\0' x; exec sleep 600"
    await runtime.prepare(make_run("t1", "t1", "", command=("sh", "-c", script)))
    await runtime.start("t1")
    async with (
        asyncio.timeout(WAIT_S),
        aclosing(runtime.logs("t1", LogQuery(follow=True))) as lines,
    ):
        assert (await anext(lines)).data == b"x" * 20000
    await runtime.remove("t1")
    await runtime.close()


async def test_start_error_names_the_forbidden_limit(tmp_path: Path) -> None:
    runtime = ProcessRuntime(tmp_path)
    limits = (api.Ulimit(name="nofile", soft=20, hard=10),)
    await runtime.prepare(make_run("t1", "t1", "", command=("true",), ulimits=limits))
    with pytest.raises(RuntimeFailed, match='cannot run "true": current limit exceeds maximum'):
        await runtime.start("t1")
    await runtime.remove("t1")
    await runtime.close()


def test_start_error_names_the_forbidden_oom_score(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulate the permission error that swarmd gets when it isn't running as root."""

    def refuse(*_: object) -> None:
        # Like an error from write(), this one has no file name.
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(start, "open", refuse, raising=False)
    with pytest.raises(start.StartError, match="OOM score adjustment of -900"):
        start._set_oom_score(-900)  # pyright: ignore[reportPrivateUsage]


def open_files() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


async def test_stop_error_explains_that_the_task_changed_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    runtime = ProcessRuntime(tmp_path)
    await runtime.prepare(make_run("t1", "t1", "", command=("sleep", "600")))
    await runtime.start("t1")
    before = open_files()
    with monkeypatch.context() as patched:
        patched.setattr("swarm.worker.runtime.processes.pidfd_send_signal", refuse)
        with pytest.raises(
            RuntimeFailed, match="runs as another user now, for example through sudo"
        ):
            await runtime.stop("t1")
    assert open_files() == before
    await runtime.remove("t1")
    await runtime.close()


async def test_start_error_reports_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    tasks = ProcessRuntime(tmp_path)
    task = tasks.task_dir("t1")
    task.path.mkdir(parents=True)
    task.write_run({})
    tasks._launch_record = lambda _: {}
    monkeypatch.setattr(TaskDir, "write_launch", full)
    with pytest.raises(RuntimeFailed, match="cannot start the task: No space left on device"):
        await tasks.start_monitor("t1")


def test_log_recovers_after_rotation_on_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log(str(tmp_path / "log"), bytes_max=4, segments_max=2)
    log.append(b"one\n")

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "open", full)
        log.append(b"two\n")
    # The log must not keep using a file descriptor that another file has reused.
    with (tmp_path / "other").open("w") as other:
        log.append(b"six\n")
        log.close()
        os.fstat(other.fileno())
    assert (tmp_path / "log/2").read_bytes() == b"six\n"
    assert (tmp_path / "log/0").read_bytes() == b"one\n"
    assert (tmp_path / "other").read_bytes() == b""


def test_torn_log_line_does_not_corrupt_next_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log(str(tmp_path / "log"), bytes_max=1000, segments_max=2)
    write = os.write
    with monkeypatch.context() as patched:
        patched.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:13]))
        log.append(b"1 o F one\n2 o F two\n")
    log.append(b"3 o F three\n")
    log.append(b"4 o F four\n")
    log.close()
    # The missing number 1 tells readers of the lost line.
    records = [(tmp_path / "log" / name).read_bytes().splitlines() for name in "02"]
    lines = map(parse_record, [*records[0], *records[1]])
    assert [line.data for line in lines if line] == [b"one\n", b"three\n", b"four\n"]
