"""Gives each manager its own ext4 file system on a loop device.

This makes fsync and full-disk errors behave realistically. It requires root.
"""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from pathlib import Path

# This leaves room for snapshots and three 64 MiB log segments (active, spare and being deleted).
SIZE_BYTES = 400 << 20
_SMALLEST = 4096


class Disk:
    """A file system that is mounted at `folder` until `close` is called.

    The backing file is already unlinked, so the kernel frees it on unmount or when the mount
    namespace ends.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.full = False
        image = folder.with_name(f"{folder.name}.img")
        folder.mkdir(exist_ok=True)
        with image.open("wb") as file:
            file.truncate(SIZE_BYTES)
        try:
            # Reserve no blocks for root, because the daemons run as root.
            subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", str(image)], check=True)
            subprocess.run(["mount", "-o", "loop", str(image), str(folder)], check=True)
        finally:
            image.unlink()

    @property
    def _ballast(self) -> Path:
        return self.folder / "ballast"

    def fill(self) -> None:
        """Fill the disk completely. Call again to use up any space freed since."""
        self.full = True
        ballast = os.open(self._ballast, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            space = os.statvfs(self.folder)
            step = max(space.f_bavail * space.f_frsize, _SMALLEST)
            while step >= _SMALLEST:
                try:
                    os.posix_fallocate(ballast, os.fstat(ballast).st_size, step)
                except OSError:
                    step //= 2
        finally:
            os.close(ballast)

    def free(self) -> None:
        self._ballast.unlink(missing_ok=True)
        self.full = False

    def close(self) -> None:
        with suppress(OSError):
            subprocess.run(["umount", "-l", str(self.folder)], check=False, capture_output=True)
