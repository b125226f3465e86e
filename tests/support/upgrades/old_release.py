"""Unpack the previous release from Git's history, for clusters that run two versions."""

import subprocess
from pathlib import Path

_COMMIT = "83de146a"  # release 0.2.0
_CHECKOUT = Path(__file__).parents[3]


def unpack_old_release(folder: Path) -> Path:
    """Write the release's whole tree into the folder, and return the folder."""
    archive = subprocess.run(
        ["git", "-C", _CHECKOUT, "archive", _COMMIT], capture_output=True, check=False
    )
    assert archive.returncode == 0, (
        f"Git can't read commit {_COMMIT}. In a shallow clone, run `git fetch --unshallow`.\n"
        f"{archive.stderr.decode()}"
    )
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return folder
