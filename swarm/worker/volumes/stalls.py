"""Notices when a program makes no progress, for example because a server never answers."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from pathlib import Path

from swarm.model.limits import STEP_STALL_S
from swarm.model.time.durations import NS_PER_SECOND, human_duration
from swarm.worker.volumes.outcome import StepFailed

STALL_S = STEP_STALL_S
_SAMPLES = 8
# A program that only waits still reads a little and computes a little, for example to show that.
_IDLE_BYTES_PER_S = 200
_IDLE_CPU_SHARE = 0.02


class Stalled(StepFailed):
    pass


def stalled(what: str) -> Stalled:
    duration = human_duration(int(STALL_S * NS_PER_SECOND)).lower()
    return Stalled(f"{what} has made no progress for {duration}. Try again.")


async def watch_session(session_id: int, what: str) -> None:
    """Raise StepFailed once the processes of a session have been idle for STALL_S."""
    idle_samples, before = 0, (0, 0.0)
    while idle_samples < _SAMPLES:
        await asyncio.sleep(STALL_S / _SAMPLES)
        now = await asyncio.to_thread(_measure_work, session_id)
        has_read = abs(now[0] - before[0]) > _IDLE_BYTES_PER_S * STALL_S
        if has_read or abs(now[1] - before[1]) > _IDLE_CPU_SHARE * STALL_S:
            idle_samples, before = 0, now
        else:
            idle_samples += 1
    raise stalled(what)


def _measure_work(session_id: int) -> tuple[int, float]:
    """Return the bytes that the processes have read or stored, and their CPU time (proc(5))."""
    total_bytes = ticks = 0
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.getsid(int(folder.name)) == session_id:
                fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
                ticks += sum(map(int, fields[11:15]))
                counts = dict(line.split(": ") for line in (folder / "io").read_text().splitlines())
                total_bytes += sum(
                    int(counts[key]) for key in ("rchar", "read_bytes", "write_bytes")
                )
    return total_bytes, ticks / os.sysconf("SC_CLK_TCK")
