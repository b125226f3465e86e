"""Docker-compatible health checks for runtimes that have no built-in support for them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.worker.actions import count_health_check
from swarm.worker.runtime.driver import Exit, Health, HealthStatus, RuntimeFailed

DEFAULT_INTERVAL_NS = 30_000_000_000
DEFAULT_TIMEOUT_NS = 30_000_000_000
DEFAULT_START_INTERVAL_NS = 5_000_000_000
DEFAULT_RETRIES = 3
_EXTRA_PAUSE_MIN_NS = 250_000_000
_EXTRA_CHECKS_PER_AGE = 5  # So a task waits at most a fifth longer than it needs to start.
OUTPUT_BYTES_MAX = 4096
SHELL = ("/bin/sh", "-c")

Check = Callable[[tuple[str, ...]], Awaitable[tuple[int, bytes]]]


def merge_checks(
    spec: api.HealthCheck | None, image: api.HealthCheck | None
) -> api.HealthCheck | None:
    """Return the image's health check with the service's overrides, or None if there is none."""
    merged = api.HealthCheck()
    for check in filter(None, (image, spec)):
        if check.test:
            merged.ClearField("test")
        merged.MergeFrom(check)
    return merged if merged.test and merged.test[0] != "NONE" else None


def check_command(check: api.HealthCheck, shell: tuple[str, ...] = SHELL) -> tuple[str, ...]:
    """Return the health check's command line, wrapped in a shell for CMD-SHELL."""
    kind, rest = check.test[0], check.test[1:]
    return (*shell, *rest) if kind == "CMD-SHELL" else tuple(rest)


def timeout_ns_of(check: api.HealthCheck) -> int:
    return check.timeout_ns or DEFAULT_TIMEOUT_NS


def extra_pause_ns(check: api.HealthCheck, age_ns: int, took_ns: int) -> int | None:
    """Return the delay until a starting task's next extra check, or None if it gets no more.

    `took_ns` is the last check's duration. A slow check thus runs at most half of the time.
    """
    pause_ns = max(_EXTRA_PAUSE_MIN_NS, age_ns // _EXTRA_CHECKS_PER_AGE, took_ns)
    is_useless = pause_ns >= (check.interval_ns or DEFAULT_INTERVAL_NS)
    return None if is_useless or check.start_interval_ns else pause_ns


@dataclass
class HealthState:
    """A task's health, following the HEALTHCHECK rules in Docker's Dockerfile reference."""

    check: api.HealthCheck
    started_at_ns: int
    status: HealthStatus = HealthStatus.STARTING
    failing_streak: int = 0

    def pause_ns(self, now_ns: int) -> int:
        """Return the delay until the next health check."""
        if self._in_start_period(now_ns):
            return self.check.start_interval_ns or DEFAULT_START_INTERVAL_NS
        return self.check.interval_ns or DEFAULT_INTERVAL_NS

    def record_result(self, exit_code: int, began_ns: int) -> None:
        """Update the health status with the result of a check that started at `began_ns`."""
        if exit_code == 0:
            self.status, self.failing_streak = HealthStatus.HEALTHY, 0
            return
        if self._in_start_period(began_ns):
            return
        self.failing_streak += 1
        if self.failing_streak >= (self.check.retries or DEFAULT_RETRIES):
            self.status = HealthStatus.UNHEALTHY

    def _in_start_period(self, now_ns: int) -> bool:
        """Return True during the start period, in which failed checks don't count.

        The first successful check ends the period early.
        """
        within = now_ns - self.started_at_ns < self.check.start_period_ns
        return within and self.status is HealthStatus.STARTING


async def watch_health(
    check: api.HealthCheck | None,
    started_at_ns: int,
    run: Check,
    ended: Callable[[], Awaitable[Exit]],
    shell: tuple[str, ...] = SHELL,
    count_pauses: Callable[[], Awaitable[int]] = lambda: asyncio.sleep(0, 0),
    *,
    extra_checks: bool = False,
) -> AsyncIterator[Health]:
    """Yield STARTING and then every change of health, until `ended()` returns.

    After an agent restart, a check that is overdue runs immediately. `count_pauses` waits while
    the task is paused. A check that overlaps with a pause and fails doesn't count.
    An extra check is ended when a regular one is due, so it delays none.
    """
    if check is None:
        yield Health(HealthStatus.NONE)
        return
    state = HealthState(check, started_at_ns)
    yield Health(state.status)
    timeout_ns = timeout_ns_of(check)
    argv = check_command(check, shell)
    now_ns = time.time_ns()
    pause_ns = state.pause_ns(now_ns)
    pause_ns = min(pause_ns, max(0, started_at_ns + pause_ns - now_ns))
    end, took_ns = asyncio.ensure_future(ended()), 0
    try:
        while True:
            is_early = extra_checks and state.status is HealthStatus.STARTING
            extra_ns = extra_pause_ns(check, time.time_ns() - started_at_ns, took_ns)
            wait_ns = min(pause_ns, extra_ns) if is_early and extra_ns else pause_ns
            done, _ = await asyncio.wait({end}, timeout=wait_ns / 1e9)
            if done:
                return
            # After the wait for an extra check, some of the regular pause is left.
            left_ns = pause_ns - wait_ns
            pauses = await count_pauses()
            before, began_ns = state.status, time.time_ns()
            exit_code, output = await run_once(run, argv, min(timeout_ns, left_ns or timeout_ns))
            took_ns = max(0, time.time_ns() - began_ns)
            if end.done():
                return
            if exit_code and left_ns:
                pause_ns = max(0, left_ns - took_ns)
                continue
            if exit_code and await count_pauses() != pauses:
                continue
            count_health_check(exit_code)
            state.record_result(exit_code, began_ns)
            if state.status is not before:
                text = output[:OUTPUT_BYTES_MAX].decode(errors="replace").strip()
                yield Health(state.status, state.failing_streak, text)
            pause_ns = state.pause_ns(time.time_ns())
    finally:
        await cancel_and_wait(end)


async def run_once(run: Check, argv: tuple[str, ...], timeout_ns: int) -> tuple[int, bytes]:
    """Return a check's exit code and output. The code is -1 if it hangs or can't be started."""
    timeout_s = timeout_ns / 1e9
    try:
        async with asyncio.timeout(timeout_s):
            return await run(argv)
    except TimeoutError:
        return -1, f"health check exceeded its timeout of {timeout_s:g} s".encode()
    except RuntimeFailed as error:
        return -1, str(error).encode()
