"""Keep swarmd away from a state folder that it can't read.

The name of the file `format-N` says which layout the folder has. It is the first file that swarmd
creates, and the oldest releases created none. deploy/install.sh makes the same check.
"""

from pathlib import Path

from swarm.host.disk import write_durably
from swarm.model.cluster.features import OLDER_RELEASE_ADVICE
from swarm.node.errors import StateFormatError

_FILE = "format-2"  # The file is empty, so that swarmd can start on a full disk.
# Every swarmd creates the first of these files when it starts, and the second in a cluster.
# The third names the format that had no generations.
_SIGNS_OF_USE = ("lock", "node.json", "format-1")


def check_format(folder: Path) -> None:
    """Raise StateFormatError unless the folder is unused or has our format. This only reads."""
    if (folder / _FILE).exists():
        return
    if other := next(folder.glob("format-[3-9]"), None):
        raise StateFormatError(
            f"{other} names an unknown format, so nothing was changed. If a newer swarmd has "
            "written it, install that version again."
        )
    if any((folder / name).exists() for name in _SIGNS_OF_USE):
        raise StateFormatError(
            f"{folder} has the state of an older release, which this version can't read. Nothing "
            f"was changed. {OLDER_RELEASE_ADVICE}"
        )


def record_format(folder: Path) -> None:
    """Record our format in a folder that has passed `check_format`."""
    if not (folder / _FILE).exists():
        write_durably(folder / _FILE, b"")
