"""Tests for scheduling health checks and interpreting their results."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.drivers.monitored.healthcheck import (
    HealthState,
    check_command,
    merge_checks,
    watch_health,
)
from swarm.worker.drivers.monitored.subprocess_exec import SubprocessExec, run_check
from swarm.worker.runtime.driver import Exit, HealthStatus
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.processes import ProcessId, wait_gone
from tests.support.waiting import WAIT_S

S = 1_000_000_000
IMAGE = api.HealthCheck(test=("CMD", "probe"), interval_ns=7 * S, retries=9)


def test_spec_overrides_the_image_field_by_field():
    spec = api.HealthCheck(interval_ns=2 * S)
    assert merge_checks(spec, IMAGE) == api.HealthCheck(
        test=("CMD", "probe"), interval_ns=2 * S, retries=9
    )
    assert merge_checks(None, IMAGE) == IMAGE
    own = api.HealthCheck(test=("CMD-SHELL", "x"))
    assert merge_checks(own, None) == own


def test_no_check():
    assert merge_checks(None, None) is None
    assert merge_checks(api.HealthCheck(test=("NONE",)), IMAGE) is None
    assert merge_checks(None, api.HealthCheck(test=("NONE",))) is None
    assert merge_checks(api.HealthCheck(interval_ns=S), None) is None


def test_commands():
    assert check_command(api.HealthCheck(test=("CMD", "a", "b"))) == ("a", "b")
    assert check_command(api.HealthCheck(test=("CMD-SHELL", "a b"))) == ("/bin/sh", "-c", "a b")


def test_unhealthy_after_retries_healthy_after_success():
    state = HealthState(api.HealthCheck(test=("CMD", "x"), retries=2), 0)
    state.record_result(1, S)
    assert state.status is HealthStatus.STARTING
    state.record_result(0, 2 * S)
    assert (state.status, state.failing_streak) == (HealthStatus.HEALTHY, 0)
    state.record_result(1, 3 * S)
    assert state.status is HealthStatus.HEALTHY
    state.record_result(1, 4 * S)
    assert (state.status, state.failing_streak) == (HealthStatus.UNHEALTHY, 2)
    state.record_result(0, 5 * S)
    assert state.status is HealthStatus.HEALTHY


def test_start_period_ignores_failures_until_success():
    check = api.HealthCheck(
        test=("CMD", "x"), retries=1, start_period_ns=10 * S, start_interval_ns=S
    )
    state = HealthState(check, 0)
    assert state.pause_ns(0) == S
    state.record_result(1, 5 * S)
    assert state.status is HealthStatus.STARTING
    state.record_result(0, 6 * S)
    assert state.pause_ns(6 * S) == 30 * S
    state.record_result(1, 7 * S)
    assert state.status is HealthStatus.UNHEALTHY


def test_after_the_start_period_failures_count():
    state = HealthState(api.HealthCheck(test=("CMD", "x"), retries=1, start_period_ns=10 * S), 0)
    state.record_result(1, 10 * S)
    assert state.status is HealthStatus.UNHEALTHY


async def test_slow_check_from_start_period_does_not_count(virtual_time, monkeypatch):
    """A check that begins in the start period doesn't count, even if it fails afterwards."""
    monkeypatch.setattr(time, "time_ns", lambda: int(virtual_time() * S))
    checks = 0

    async def slow(_: tuple[str, ...]) -> tuple[int, bytes]:
        nonlocal checks
        checks += 1
        await asyncio.sleep(0.3)
        return 1, b""

    async def never() -> Exit:
        await asyncio.Event().wait()
        raise AssertionError("nobody sets it")

    check = api.HealthCheck(
        test=("CMD", "x"), interval_ns=1, retries=1, start_period_ns=S // 5, start_interval_ns=1
    )
    watching = watch_health(check, time.time_ns(), slow, never)
    async with asyncio.timeout(5):
        seen = [(await anext(watching)).status for _ in range(2)]
    assert (seen, checks) == ([HealthStatus.STARTING, HealthStatus.UNHEALTHY], 2)
    await watching.aclose()


async def test_hung_check_is_killed_with_its_children(tmp_path: Path):
    """Children of the check are killed too, even if they run in their own session."""
    script = f"setsid sh -c 'echo $$ > {tmp_path}/pid; exec sleep 600' & wait"
    fifo = tmp_path / "pid"
    os.mkfifo(fifo)
    process = await SubprocessExec.start(
        ("sh", "-c", script), env=os.environ, cwd="/", tty=False, open_stdin=False
    )
    checking = asyncio.create_task(run_check(process))
    await asyncio.sleep(0)  # A task that is cancelled before its first step runs no `finally`.
    pid = int(await asyncio.to_thread(fifo.read_text))
    began = ProcessId(pid, start_time(pid))
    checking.cancel()
    await asyncio.wait({checking}, timeout=WAIT_S)
    assert checking.done()
    await asyncio.wait_for(wait_gone(began), WAIT_S)


@pytest.mark.usefixtures("virtual_time")
async def test_adopted_task_is_checked_immediately():
    """Waiting another interval after an agent restart would keep traffic away from the task."""

    async def works(_: tuple[str, ...]) -> tuple[int, bytes]:
        return 0, b""

    async def never() -> Exit:
        await asyncio.Event().wait()
        raise AssertionError("nobody sets it")

    check = api.HealthCheck(test=("CMD", "x"), interval_ns=60 * S)
    watching = watch_health(check, time.time_ns() - 90 * S, works, never)
    async with asyncio.timeout(5):
        seen = [(await anext(watching)).status for _ in range(2)]
    assert seen == [HealthStatus.STARTING, HealthStatus.HEALTHY]
    await watching.aclose()


class Program:
    """Passes its check during the given seconds of its life, and records when it was checked."""

    def __init__(self, clock, works: tuple[float, float], takes_s: float) -> None:
        self.clock, self.works, self.takes_s = clock, works, takes_s
        self.began, self.checked_at = clock(), list[float]()

    async def check(self, _: tuple[str, ...]) -> tuple[int, bytes]:
        self.checked_at.append(self.clock() - self.began)
        await asyncio.sleep(self.takes_s)
        return int(not self.works[0] <= self.checked_at[-1] < self.works[1]), b""


@pytest.fixture
def watch(virtual_time, monkeypatch):
    """Return a function that returns the time of each change of health, and of each check."""
    monkeypatch.setattr(time, "time_ns", lambda: int(virtual_time() * S))

    async def run(works, takes_s=0.0, *, extra_checks=True, **fields):
        program, check = Program(virtual_time, works, takes_s), api.HealthCheck(**fields)
        check.test[:] = ("CMD", "x")
        watching = watch_health(
            check,
            time.time_ns(),
            program.check,
            lambda: asyncio.sleep(1000, Exit(0, 0)),
            extra_checks=extra_checks,
        )
        changes = {h.status.value: round(virtual_time() - program.began, 1) async for h in watching}
        return changes, program.checked_at

    return run


async def test_extra_check_makes_healthy_and_ends_start_period(watch):
    changes, _ = await watch((0.9, 20), start_period_ns=600 * S)
    assert changes == {"starting": 0, "healthy": 1, "unhealthy": 91}


async def test_failed_extra_checks_do_not_count_and_are_few(watch):
    changes, checked_at = await watch((0, 0))
    assert changes == {"starting": 0, "unhealthy": 90}
    assert len([at for at in checked_at if at < 90]) < 35
    _, checked_at = await watch((0, 0), retries=1000)
    assert len([at for at in checked_at if 200 < at < 500]) == 10


@pytest.mark.parametrize("fields", [{"extra_checks": False}, {"start_interval_ns": S}])
async def test_without_extra_checks_the_interval_decides(watch, fields):
    """A temporary server that passes the check for ten seconds then stays unseen."""
    changes, checked_at = await watch((0, 10), **fields)
    assert ("healthy" in changes, checked_at[0]) == (False, pytest.approx(30))


async def test_slow_extra_check_rests_and_delays_no_regular_one(watch):
    _, checked_at = await watch((0, 0), 8.0)
    assert checked_at[:3] == pytest.approx([0.25, 16.25, 30])
    changes, _ = await watch((0, 1000), 8.0, interval_ns=5 * S)
    assert changes == {"starting": 0, "healthy": 13}
