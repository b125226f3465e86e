"""The directory of a task, as its monitor writes it. The agent's side is task_dir.py."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

# What a file with a few numbers in it takes.
RESERVED_BYTES = 512


class Directory:
    def __init__(self, path: str) -> None:
        self.path = path

    def file(self, name: str) -> str:
        return f"{self.path}/{name}"

    def reserve_space(self, name: str) -> None:
        """Room for `write`: the task may end because it has filled the disk."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(self.file(f"{name}.new"), flags, 0o600)
        os.write(descriptor, b" " * RESERVED_BYTES)
        os.close(descriptor)

    def write_json(self, name: str, content: dict[str, Any], sync: bool = False) -> None:
        path = self.file(name)
        fresh = f"{path}.new"
        descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.write(descriptor, json.dumps(content).encode().ljust(RESERVED_BYTES))
        if sync:
            os.fsync(descriptor)
        os.close(descriptor)
        os.rename(fresh, path)  # noqa: PTH104 - pathlib is slow to import
        if sync:
            directory = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
            os.fsync(directory)
            os.close(directory)

    def listen(self, name: str) -> socket.socket:
        listener = socket.socket(socket.AF_UNIX)
        # By a relative name: a socket's path may have 108 bytes at most.
        os.chdir(self.path)
        mask = os.umask(0o177)
        listener.bind(name)
        os.umask(mask)
        os.chdir("/")
        listener.listen(8)
        return listener
