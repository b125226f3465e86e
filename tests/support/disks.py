"""Small file systems that a test can fill."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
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
