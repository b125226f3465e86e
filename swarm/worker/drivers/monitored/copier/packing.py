"""The copier's action "read"."""

from __future__ import annotations

import json
import sys

from swarm.images.tar_streams import write_tar
from swarm.worker.drivers.monitored.copier.describing import describe_path
from swarm.worker.drivers.monitored.copier.file_system import enter_files
from swarm.worker.runtime import jail


def main() -> None:
    job = json.loads(sys.argv[1])
    enter_files(job, jail.READ_FILES)
    name = describe_path(job["path"], job.get("top_name", "."))
    with write_tar(sys.stdout.buffer) as archive:
        archive.add(job["path"], name)
