"""The directory of one task that a monitor looks after: its files, and what they say."""

from __future__ import annotations

import fcntl
import json
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from swarm.worker.runtime.monitor.identity import boot_id
from swarm.worker.runtime.port import ContainerState, Exit
from swarm.worker.runtime.processes import ProcessId, is_alive


@dataclass(frozen=True, slots=True)
class TaskProcess:
    """The first process of a task."""

    process: ProcessId
    started_at_ns: int


# When no process started: of a monitor from before the machine was started anew.
NEVER = -1


class TaskDir:
    """`run.json` is the driver's and comes last in `prepare`; of the others monitor/ tells."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @property
    def task_id(self) -> str:
        return self.path.name

    @property
    def log(self) -> Path:
        return self.path / "log"

    def exists(self) -> bool:
        return self.path.is_dir()

    def read_run(self) -> dict[str, Any] | None:
        """What `prepare` noted; None where it did not come to its end."""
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
        """None also after a start of the machine: whoever has its number now is somebody else."""
        content = self._read_json("started.json")
        if content is None or not _is_this_boot(content):
            return None
        process = ProcessId(content["pid"], content["start_time"])
        return TaskProcess(process, content["started_at_ns"])

    def read_child(self) -> ProcessId | None:
        """What was to become the task's first process, also where the monitor was killed before it
        could say that it has."""
        # A monitor of an earlier version has not written the first.
        content = self._read_json("child.json") or self._read_json("started.json")
        if content is None or not _is_this_boot(content):
            return None
        return ProcessId(content["pid"], content["start_time"])

    def read_exit(self) -> Exit | None:
        content = self._read_json("exit.json")
        return Exit(**content) if content else None

    def write_lost(self) -> Exit:
        """Notes that nobody saw the end, as the monitor was killed."""
        lost = Exit(
            None,
            time.time_ns(),
            False,
            "its exit code is unknown, because its monitor process was killed",
        )
        content = {
            "exit_code": lost.exit_code,
            "finished_at_ns": lost.finished_at_ns,
            "oom": lost.oom,
            "message": lost.message,
        }
        with suppress(OSError):  # on a full disk it is found out again
            self._write_json("exit.json", content)
        return lost

    def state(self) -> ContainerState:
        """EXITED without `exit()` means that the monitor was killed."""
        if self.read_exit() is not None:
            return ContainerState.EXITED
        monitor = self.read_monitor()
        if monitor is None:
            return ContainerState.CREATED
        if is_alive(monitor):
            return ContainerState.RUNNING
        return ContainerState.EXITED

    def forbid_start(self) -> bool:
        """No monitor starts it from now on. False: one is about to, and will say who it is."""
        try:
            lock = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError:
            return True  # on a full disk a monitor gets no further, either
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
        """None also where a power cut has left the name and not its content."""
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
    """Whether the machine has run on since this was written."""
    return content["boot"] == boot_id()
