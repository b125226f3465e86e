"""An image of any size, with busybox and about as many files as a real one."""

from __future__ import annotations

import random
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.needs import find_program

_APPLETS = ("cat", "cp", "head", "httpd", "seq", "sh", "sleep", "true", "wc", "yes")
_FILES_PER_MB = 25


def write_large_image(archive: Path, reference: str, megabytes: int) -> None:
    """Write an image whose folders /lib/0, /lib/1 and so on have 1 MB each. gzip halves them."""
    content = random.Random(0).randbytes(10**6 // _FILES_PER_MB // 2).hex().encode()
    entries = [
        *map(Entry, ("bin", "dev", "etc", "lib", "proc", "sys", "tmp")),
        Entry("bin/busybox", find_program("busybox").read_bytes()),
        *(Entry(f"bin/{name}", link="busybox") for name in _APPLETS),
    ]
    for folder in range(megabytes):
        entries.append(Entry(f"lib/{folder}"))
        entries += (Entry(f"lib/{folder}/{file}", content) for file in range(_FILES_PER_MB))
    write_archive(archive, reference, entries, {"Env": ["PATH=/bin"]})
