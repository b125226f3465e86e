"""What names a process for good: its pid, when it started, and in which run of the machine."""

from __future__ import annotations

from typing import Any


def process_identity(pid: int) -> dict[str, Any]:
    return {"pid": pid, "start_time": start_time(pid), "boot": boot_id()}


def start_time(pid: int) -> int:
    """When a process started, in clock ticks since boot (proc(5))."""
    with open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        return int(file.read().rpartition(b")")[2].split()[19])


def boot_id() -> str:
    """Machines that start alike give the same pids at the same times: this is another each time."""
    with open("/proc/sys/kernel/random/boot_id") as file:  # noqa: PTH123
        return file.read().strip()
