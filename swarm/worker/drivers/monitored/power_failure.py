"""Simulates a power failure on a node of a local test cluster."""

from __future__ import annotations

import os
import select
import signal
import time
from contextlib import suppress
from pathlib import Path

from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.runtime.processes import ProcessId, is_alive, open_pidfd, process_tree

GONE_TIMEOUT_S = 10.0


def kill_node(state_dir: Path) -> int:
    """Kill all monitors and tasks of the process and oci runtimes under `state_dir`.

    As in a real power failure, no exit status is recorded. Mounts and namespaces remain until the
    tasks are removed. Wait for the processes to die, and return the number of tasks that were
    running.
    """
    tasks = map(TaskDir, state_dir.glob("*/tasks/*"))
    roots: list[ProcessId] = []
    running = 0
    for task in tasks:
        started = task.read_started()
        recorded = [task.read_monitor(), started.process if started else None]
        alive = [process for process in recorded if process is not None and is_alive(process)]
        roots += alive
        running += bool(alive)
    pids = {process.pid for process in roots}
    # Freeze all processes before killing any, so that none can fork or record a task's exit.
    _signal_all(process_tree(pids, pids), signal.SIGSTOP)
    doomed = process_tree(pids, pids)
    descriptors = [found for found in map(open_pidfd, doomed) if found is not None]
    _signal_all(doomed, signal.SIGKILL)
    _wait_gone(descriptors)
    return running


def _wait_gone(descriptors: list[int]) -> None:
    """Wait until the processes behind these pidfds have exited, and close the pidfds."""
    deadline = time.monotonic() + GONE_TIMEOUT_S
    for descriptor in descriptors:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.poll(max(0.0, deadline - time.monotonic()) * 1000)
        os.close(descriptor)


def _signal_all(processes: set[ProcessId], number: int) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process.pid, number)
