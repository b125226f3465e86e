"""A test image that declares an anonymous volume, as database images do."""

from __future__ import annotations

import shutil
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive

DATABASE = "database:1"
# Each task appends one row to the volume, and exits immediately on SIGTERM.
SCRIPT = "echo row >> /data/rows; trap exit TERM; sleep 1000 & wait"


def write_database_image(archive: Path, reference: str = DATABASE) -> None:
    """Write the image for `docker load` or `swarmctl image load`. It needs a static busybox."""
    busybox = shutil.which("busybox")
    assert busybox is not None, "install busybox-static"
    names = ("sh", "cat", "echo", "sleep", "rm", "ls")
    entries = [
        *(Entry(folder) for folder in ("bin", "etc", "proc", "sys", "dev", "data")),
        Entry("bin/busybox", Path(busybox).read_bytes()),
        *(Entry(f"bin/{name}", link="busybox") for name in names),
        Entry("data/made-by-image", b"once\n", mode=0o644),
    ]
    config = {"Cmd": ["/bin/sh", "-c", SCRIPT], "Volumes": {"/data": {}}}
    write_archive(archive, reference, entries, config)
