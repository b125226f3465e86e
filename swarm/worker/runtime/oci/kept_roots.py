"""The root file systems that outlive a task, so that a container keeps its files when it restarts.

Each start of a container is a new task. All of its tasks on this node mount the same root, which is
deleted with the last of them.
"""

from __future__ import annotations

import hashlib
import shutil
import threading
from pathlib import Path

from swarm.worker.runtime.oci.root import bind_folder, mount_overlay, unmount


class KeptRoots:
    """Keeps each root in a folder, with one file in `users` for each task. Its methods block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()

    def mount(self, container_id: str, task_id: str, layers: list[Path], target: Path) -> None:
        """Mount a container's root at `target`. With another image, the container starts afresh."""
        key = "\0".join([container_id, *(layer.name for layer in layers)])
        folder = self._directory / hashlib.sha256(key.encode()).hexdigest()[:32]
        with self._lock:
            (folder / "users").mkdir(parents=True, exist_ok=True)
            self._directory.chmod(0o700)
            (folder / "users" / task_id).touch()
            for name in ("rootfs", "upper", "work"):
                (folder / name).mkdir(exist_ok=True)
            if not (folder / "rootfs").is_mount():
                mount_overlay(folder / "rootfs", layers, folder / "upper", folder / "work")
            bind_folder(folder / "rootfs", target)

    def release(self, task_id: str) -> None:
        """Delete the task's root, unless another task of its container still has it."""
        for user in list(self._directory.glob(f"*/users/{task_id}")):
            folder = user.parent.parent
            with self._lock:
                if list(user.parent.iterdir()) == [user]:
                    unmount(folder / "rootfs")
                    # Delete the task's entry in `users` last, so cleanup is retried after a crash.
                    shutil.rmtree(folder / "upper", ignore_errors=True)
                    shutil.rmtree(folder, ignore_errors=True)
                else:
                    user.unlink()
