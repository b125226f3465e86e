"""A task's secrets and configs belong to the user that the service names."""

from __future__ import annotations

from pathlib import Path

from swarm.worker.drivers.task_files import TaskFiles
from swarm.worker.runtime.driver import TaskFile
from tests.support.needs import needs


@needs("root")
def test_owners_are_honoured(tmp_path: Path) -> None:
    files = TaskFiles(str(tmp_path))
    (laid,) = files.write("t1", (TaskFile("/run/secrets/a", b"", uid=5, gid=6),))
    found = laid.path.stat()
    files.remove("t1")
    assert (found.st_uid, found.st_gid) == (5, 6)
