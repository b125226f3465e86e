"""Keep swarmd away from a state folder that it can't read.

The file `format` holds the number of the folder's layout. It is the first file that swarmd writes,
and older releases wrote none. deploy/install.sh makes the same check.
"""

from pathlib import Path

from swarm.host.disk import write_durably
from swarm.model.cluster.features import OLDER_RELEASE_ADVICE
from swarm.node.errors import StateFormatError

_FILE = "format"
_FORMAT = b"1\n"
# Every swarmd creates the first of these files when it starts, and the second in a cluster.
_SIGNS_OF_USE = ("lock", "node.json")


def check_format(folder: Path) -> None:
    """Raise StateFormatError unless the folder is unused or has our format. This only reads."""
    if (folder / _FILE).exists():
        if (folder / _FILE).read_bytes() != _FORMAT:
            raise StateFormatError(
                f"{folder / _FILE} names an unknown format, so nothing was changed. If a newer "
                "swarmd has written it, install that version again."
            )
    elif any((folder / name).exists() for name in _SIGNS_OF_USE):
        raise StateFormatError(
            f"{folder} has the state of an older release, which this version can't read. Nothing "
            f"was changed. {OLDER_RELEASE_ADVICE}"
        )


def record_format(folder: Path) -> None:
    """Write our format into a folder that has passed `check_format`."""
    if not (folder / _FILE).exists():
        write_durably(folder / _FILE, _FORMAT)
