"""Reads and writes the status files in a task's directory."""

from __future__ import annotations

import fcntl
import json
import os
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, cast

from swarm.worker.runtime.driver import ContainerState, Exit
from swarm.worker.runtime.monitor.identity import boot_id
from swarm.worker.runtime.processes import ProcessId, is_alive


@dataclass(frozen=True, slots=True)
class TaskProcess:
    """The main process of a started task."""

    process: ProcessId
    started_at_ns: int


# A sentinel start time for processes from before the last reboot. It matches no live process.
NEVER = -1


class TaskDir:
    """A task's state directory.

    The driver writes `run.json` as the last step of `prepare`. The `monitor` package documents the
    other files.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.task_id = path.name
        self.log = path / "logs"

    def exists(self) -> bool:
        return self.path.is_dir()

    def read_run(self) -> dict[str, Any] | None:
        """Return the contents of `run.json`, or None if `prepare` hasn't completed."""
        return self._read_json("run.json")

    def write_run(self, content: dict[str, Any]) -> None:
        self._write_json("run.json", content)

    def read_launch(self) -> dict[str, Any] | None:
        return self._read_json("launch.json")

    def write_launch(self, content: dict[str, Any]) -> None:
        self._write_json("launch.json", content)

    def read_monitor(self) -> ProcessId | None:
        content = self._read_json("monitor.json")
        if content is None:
            return None
        return ProcessId(content["pid"], content["start_time"] if _is_this_boot(content) else NEVER)

    def read_started(self) -> TaskProcess | None:
        """Return the task's main process, or None if it wasn't started since the last boot."""
        content = self._read_json("started.json")
        if content is None or not _is_this_boot(content):
            return None
        process = ProcessId(content["pid"], content["start_time"])
        return TaskProcess(process, content["started_at_ns"])

    def read_child(self) -> ProcessId | None:
        """Return the process forked for the task, even if its start was never recorded."""
        content = self._read_json("child.json")
        if content is None or not _is_this_boot(content):
            return None
        return ProcessId(content["pid"], content["start_time"])

    def read_exit(self) -> Exit | None:
        content = self._read_json("exit.json")
        return Exit(**content) if content else None

    def write_lost(self) -> Exit:
        """Record an unknown exit status for a task whose monitor process was killed."""
        message = "its exit code is unknown, because its monitor process was killed"
        lost = Exit(None, time.time_ns(), message=message)
        # Write errors are harmless, because the next check will also find the monitor process dead.
        with suppress(OSError):
            self._write_json("exit.json", asdict(lost))
        return lost

    def state(self) -> ContainerState:
        """Return the task's state. A task whose monitor process has died counts as EXITED."""
        if self.read_exit() is not None:
            return ContainerState.EXITED
        monitor = self.read_monitor()
        if monitor is None:
            return ContainerState.CREATED
        if is_alive(monitor):
            return ContainerState.RUNNING
        return ContainerState.EXITED

    def forbid_start(self) -> bool:
        """Prevent the task from being started, or return False if it is already starting."""
        try:
            lock = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError:
            return True  # The disk is full, so the task can't be started anyway.
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if self.read_monitor() is None:
                with suppress(OSError):
                    self._write_json(
                        "monitor.json", {"pid": 0, "start_time": NEVER, "boot": boot_id()}
                    )
        except BlockingIOError:
            return False
        finally:
            os.close(lock)
        return True

    def _read_json(self, name: str) -> dict[str, Any] | None:
        """Read a JSON file, or return None if it is missing or a power failure truncated it."""
        try:
            return cast("dict[str, Any]", json.loads((self.path / name).read_bytes()))
        except (FileNotFoundError, NotADirectoryError, ValueError):
            return None

    def _write_json(self, name: str, content: dict[str, Any]) -> None:
        fresh = self.path / f"{name}.new"
        descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "w") as file:
            json.dump(content, file)
        fresh.rename(self.path / name)


def _is_this_boot(content: dict[str, Any]) -> bool:
    """Return True if the record was written since the machine last booted."""
    return content["boot"] == boot_id()
