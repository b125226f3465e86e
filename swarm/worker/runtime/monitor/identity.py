"""Identifies a process by its PID, start time and boot ID, since PIDs can be reused."""

from __future__ import annotations

from typing import Any


def process_identity(pid: int) -> dict[str, Any]:
    return {"pid": pid, "start_time": start_time(pid), "boot": boot_id()}


def start_time(pid: int) -> int:
    """Return a process's start time in clock ticks since boot, as described in proc(5)."""
    with open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        return int(file.read().rpartition(b")")[2].split()[19])


def boot_id() -> str:
    """Return the kernel's boot ID, which distinguishes processes from different boots."""
    with open("/proc/sys/kernel/random/boot_id") as file:  # noqa: PTH123
        return file.read().strip()
