"""Helpers that a task's monitor process uses to access the task's state directory."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

# Status files are padded to this size, so that their disk space can be reserved in advance.
RESERVED_BYTES = 512


class Directory:
    def __init__(self, path: str) -> None:
        self.path = path

    def file(self, name: str) -> str:
        return f"{self.path}/{name}"

    def reserve_space(self, name: str) -> None:
        """Reserve disk space for a status file, in case the task fills the disk."""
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
        # Bind to a relative path, because Unix socket paths are limited to 108 bytes.
        os.chdir(self.path)
        mask = os.umask(0o177)
        listener.bind(name)
        os.umask(mask)
        os.chdir("/")
        listener.listen(8)
        return listener
