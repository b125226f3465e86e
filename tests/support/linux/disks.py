"""Small file systems that a test can fill."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.needs import require


@contextmanager
def mount_tmpfs(folder: Path, size: str) -> Iterator[Path]:
    """Create the folder, and mount a file system with a size such as "40m" on it."""
    require("root", "mount")
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", folder], check=True)


@contextmanager
def mount_image(folder: Path, kind: str, size_mib: int = 400) -> Iterator[Path]:
    """Create the folder, and mount a new file system such as "xfs" on it."""
    require("root", "mount", f"mkfs.{kind}")
    folder.mkdir()
    image = folder.with_suffix(".img")
    with image.open("wb") as file:
        file.truncate(size_mib << 20)
    subprocess.run([f"mkfs.{kind}", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        yield folder
    finally:
        # A pool's loop device keeps its file open while another test's mount namespace has a copy.
        subprocess.run(["umount", "--lazy", folder], check=True)
        image.unlink()


def fill(path: Path) -> None:
    with path.open("wb", buffering=0) as handle:
        for size in (1 << 20, 256):
            with suppress(OSError):
                while True:
                    handle.write(bytes(size))
