"""A task's secrets and configs belong to the user that the service names, within its share."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm import api
from swarm.worker.runtime import task_files
from swarm.worker.runtime.driver import RuntimeRefused, TaskFile, TaskRun
from swarm.worker.runtime.task_files import TaskFiles
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import needs


@needs("root")
def test_owners_are_honoured(tmp_path: Path) -> None:
    files = TaskFiles(str(tmp_path))
    (laid,) = files.write("t1", (TaskFile("/run/secrets/a", b"", uid=5, gid=6),))
    found = laid.path.stat()
    files.remove("t1")
    assert (found.st_uid, found.st_gid) == (5, 6)


@needs("root")
def test_deployers_replicas_leave_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(stack: str, slot: int, *, is_confined: bool = True) -> None:
        files = (TaskFile("/a", bytes(1 << 20)),)
        name = f"{stack}{slot}"
        run = TaskRun(
            name, name, api.ContainerSpec(), files=files, is_confined=is_confined, stack=stack
        )
        TaskFiles("node").write_for_run(run)  # A new agent knows what the earlier ones wrote.

    with mount_tmpfs(tmp_path / "run", "16m") as memory:
        monkeypatch.setattr(task_files, "memory_folders", lambda: [memory])
        for stack, replicas in (("shop", 6), ("blog", 3)):
            for slot in (*range(replicas), 0):
                start(stack, slot)
            with pytest.raises(RuntimeRefused, match=f"its share is {replicas}MiB"):
                start(stack, replicas)
        for slot in range(7):
            start("bank", slot, is_confined=False)
