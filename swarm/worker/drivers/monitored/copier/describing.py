"""The copier's action "stat"."""

from __future__ import annotations

import json
import os
import stat
import sys

from swarm.worker.drivers.monitored.copier.file_system import enter_files
from swarm.worker.runtime import jail


def main() -> None:
    job = json.loads(sys.argv[1])
    enter_files(job, jail.READ_FILES)
    describe_path(job["path"], job.get("top_name", "."))


def describe_path(path: str, top_name: str) -> str:
    """Print a line of JSON about a path, and return the name that it has in an archive."""
    found = os.lstat(path)
    last = path.rstrip("/").rpartition("/")[2]
    name = top_name if last in ("", "..") else last
    described = {
        "name": name,
        "size_bytes": found.st_size,
        "mode": found.st_mode,
        "modified_at_ns": max(found.st_mtime_ns, 0),
        "link_target": os.path.realpath(path) if stat.S_ISLNK(found.st_mode) else "",
    }
    sys.stdout.buffer.write(json.dumps(described).encode() + b"\n")
    return name
