"""Helpers for inspecting and signalling local processes.

A process is identified by both its PID and its start time, because PIDs can be reused.
"""

from __future__ import annotations

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.host.background import wait_readable
from swarm.host.descriptors import pidfd_open, pidfd_send_signal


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


def is_paused(process: ProcessId) -> bool:
    fields = _read_stat(process.pid)
    return fields is not None and fields[0] == "T"


def open_pidfd(process: ProcessId) -> int | None:
    """Return a pidfd that the caller must close, or None if the process has exited."""
    try:
        descriptor = pidfd_open(process.pid)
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
            pidfd_send_signal(descriptor, number)
    finally:
        os.close(descriptor)


async def wait_gone(process: ProcessId) -> None:
    descriptor = open_pidfd(process)
    if descriptor is None:
        return
    try:
        await wait_readable(descriptor)
    finally:
        os.close(descriptor)


class ProcessTable:
    """The machine's live processes at one moment."""

    def __init__(self) -> None:
        self._stat_by_pid: dict[int, list[str]] = {}
        self._pids_by_parent: defaultdict[int, list[int]] = defaultdict(list)
        self._pids_by_session: defaultdict[int, list[int]] = defaultdict(list)
        for pid in (int(entry.name) for entry in os.scandir("/proc") if entry.name.isdigit()):
            fields = _read_stat(pid)
            if fields is not None and fields[0] not in "ZX":
                self._stat_by_pid[pid] = fields
                self._pids_by_parent[int(fields[1])].append(pid)
                self._pids_by_session[int(fields[3])].append(pid)

    def find_tree(self, roots: set[int], sessions: set[int]) -> set[int]:
        """Return the PIDs in `roots` and `sessions`, and those of all their descendants."""
        members = roots.union(*(self._pids_by_session[session] for session in sessions))
        added = members
        while added:
            added = {pid for parent in added for pid in self._pids_by_parent[parent]} - members
            members = members | added
        return {pid for pid in members if pid in self._stat_by_pid}

    def identify(self, pid: int) -> ProcessId:
        return ProcessId(pid, int(self._stat_by_pid[pid][19]))

    def cpu_total_ns(self, pid: int) -> int:
        """Return the CPU time of a process and of the ended children that it has waited for."""
        ticks = sum(map(int, self._stat_by_pid[pid][11:15]))
        return ticks * 1_000_000_000 // os.sysconf("SC_CLK_TCK")


def process_tree(roots: set[int], sessions: set[int]) -> set[ProcessId]:
    """Return the live processes in `roots` and `sessions`, and all their descendants."""
    table = ProcessTable()
    return set(map(table.identify, table.find_tree(roots, sessions)))
