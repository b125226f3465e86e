"""Helpers for inspecting and signalling local processes.

A process is identified by both its PID and its start time, because PIDs can be reused.
"""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class ProcessId(NamedTuple):
    pid: int
    start_time: int  # The start time in clock ticks since boot (field 22 of /proc/PID/stat).


def _read_stat(pid: int) -> list[str] | None:
    """Return the fields of /proc/PID/stat from the third on, or None if the process is gone."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return None
    return text.rpartition(")")[2].split()


def is_alive(process: ProcessId) -> bool:
    """Return True if the process exists, has the same start time and is not a zombie."""
    fields = _read_stat(process.pid)
    return fields is not None and fields[0] not in "ZX" and int(fields[19]) == process.start_time


def open_pidfd(process: ProcessId) -> int | None:
    """Return a pidfd that the caller must close, or None if the process has exited."""
    try:
        descriptor = os.pidfd_open(process.pid)
    except OSError:
        return None
    if is_alive(process):
        return descriptor
    os.close(descriptor)
    return None


def send_signal(process: ProcessId, number: int) -> None:
    """Send a signal to the process, unless it has already exited.

    Raise PermissionError if it has switched to another user, for example through sudo.
    """
    descriptor = open_pidfd(process)
    if descriptor is None:
        return
    try:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(descriptor, number)
    finally:
        os.close(descriptor)


async def wait_gone(process: ProcessId) -> None:
    descriptor = open_pidfd(process)
    if descriptor is None:
        return
    loop = asyncio.get_running_loop()
    gone = asyncio.Event()
    loop.add_reader(descriptor, gone.set)
    try:
        await gone.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


def process_tree(roots: set[int], sessions: set[int]) -> set[ProcessId]:
    """Return the live processes in `roots` and `sessions`, and all their descendants."""
    parents: dict[int, int] = {}
    found: dict[int, ProcessId] = {}
    members = set(roots)
    for entry in os.scandir("/proc"):
        if not entry.name.isdigit():
            continue
        pid = int(entry.name)
        fields = _read_stat(pid)
        if fields is None or fields[0] in "ZX":
            continue
        parents[pid] = int(fields[1])
        found[pid] = ProcessId(pid, int(fields[19]))
        if int(fields[3]) in sessions:
            members.add(pid)
    growing = True
    while growing:
        below = {pid for pid, parent in parents.items() if parent in members} - members
        members |= below
        growing = bool(below)
    return {found[pid] for pid in members if pid in found}
