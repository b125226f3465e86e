"""The folder in which a node keeps its logs. All methods block.

<task id>/of.<service id>.<slot>   an empty file that says whose log this is
<task id>/<number>                 the segments
<task id>/position                 how far the runtime's own log was copied, if it must be
<service id>.deleted               an empty file with the time of the newest deleted log
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from swarm.worker.core.machine.log_retention import Segment, TaskLog
from swarm.worker.runtime.monitor.log import list_segments

# A file and its folder each take a block of the disk, which matters for jobs that run often.
_OVERHEAD_BYTES = 8 << 10
_DELETED = ".deleted"


class LogFolder:
    def __init__(self, path: Path) -> None:
        self.path = path

    def create_log(self, log: TaskLog) -> None:
        self.path.mkdir(0o700, exist_ok=True)
        (self.path / log.task_id).mkdir(exist_ok=True)
        (self.path / log.task_id / f"of.{log.service_id}.{log.slot}").touch()

    def load(self) -> tuple[list[TaskLog], dict[str, int]]:
        """Return all logs, and a map from a service's id to the time of its newest deleted log."""
        logs: list[TaskLog] = []
        deleted_ns_by_service: dict[str, int] = {}
        for path in self.path.glob("*"):
            if path.suffix == _DELETED:
                deleted_ns_by_service[path.stem] = path.stat().st_mtime_ns
                continue
            if not path.is_dir():
                continue
            # After a power failure, a log may have no owner. It then expires unread.
            owner = next((name for name in path.glob("of.*.*")), Path("of..0")).name
            _, service_id, slot = owner.split(".")
            logs.append(TaskLog(path.name, service_id, int(slot), self.list_segments(path.name)))
        return logs, deleted_ns_by_service

    def list_segments(self, task_id: str) -> list[Segment]:
        found: list[Segment] = []
        folder = f"{self.path}/{task_id}"
        for number in list_segments(folder):
            with suppress(FileNotFoundError):
                stat = os.stat(f"{folder}/{number}")  # noqa: PTH116 - this runs for each segment
                found.append(Segment(number, stat.st_size + _OVERHEAD_BYTES, stat.st_mtime_ns))
        return found

    def measure_disk(self) -> tuple[int, int]:
        """Return the size of the disk and its free space, in bytes."""
        usage = shutil.disk_usage(self.path.parent)
        return usage.total, usage.free

    def delete_segment(self, task_id: str, number: int) -> None:
        (self.path / task_id / str(number)).unlink(missing_ok=True)

    def delete_log(self, task_id: str) -> None:
        shutil.rmtree(self.path / task_id, ignore_errors=True)

    def mark_deleted(self, service_id: str, until_ns: int) -> None:
        """Record the time of a service's newest deleted log. With 0, forget it."""
        marker = self.path / f"{service_id}{_DELETED}"
        with suppress(OSError):  # A full disk must not stop the deletions.
            if until_ns:
                marker.touch()
                os.utime(marker, ns=(until_ns, until_ns))
            else:
                marker.unlink()
