"""restic may write the end of its archive later than the last entry."""

import io
import subprocess
import tarfile

from swarm.worker.volumes.sandbox import python_command
from swarm.worker.volumes.sandboxed import archives

SLOW_RESTIC = """
[ "$1" = ls ] && exec echo '{"path": "/v", "type": "dir", "mtime": "2027-01-01T00:00:00Z"}'
head -c 512 /dev/zero; sleep 0.3; head -c 512 /dev/zero
"""


def test_empty_folder_is_copied_from_a_slow_restic() -> None:
    restic = ("sh", "-c", SLOW_RESTIC, "restic")
    command = python_command(archives.__name__, "dump", "latest", "/v", *restic)
    with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(command))) as archive:
        assert archive.getnames() == ["v"]
