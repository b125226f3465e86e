"""Stream a local tree of any size into a container, with its owners, modes, links and times."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

from swarm.client import Client, SwarmError
from swarm.client.archives import describe_tree, send_archive, walk_tree
from swarm.compose.files.disk import SUDO_HINT

# A node keeps an archive's headers in memory, so a large tree takes several archives.
_ARCHIVE_MEMBERS_MAX = 20_000


def send_tree(
    client: Client, task_id: str, source: str, target: str, *, only_folders: bool = False
) -> None:
    """Copy a file or folder to the absolute path `target`. A missing source is left out.

    Raise SwarmError if a file can't be read, or if the tree changes during the copy.
    """
    top = Path(source).resolve()
    if not top.exists():
        return
    members = describe_tree(top, target.lstrip("/"))
    wanted = ((member, path) for member, path in members if not only_folders or member.isdir())
    try:
        before = stamp_tree(source)
        while batch := list(islice(wanted, _ARCHIVE_MEMBERS_MAX)):
            send_archive(client, task_id, "/", batch)
        has_changed = stamp_tree(source) != before
    except PermissionError as error:
        raise SwarmError(f"Can't read {error.filename}. {SUDO_HINT}") from None
    except (FileNotFoundError, EOFError):
        has_changed = True
    except OSError as error:
        raise SwarmError(
            f"Can't read {error.filename or top}: {error.strerror}. Check that path, and run the "
            "command again."
        ) from None
    if has_changed:
        raise SwarmError(
            f"{source} has changed while it was copied. Stop the program that writes to it, and "
            "run the command again."
        )


def stamp_tree(source: str) -> str:
    """Return a short text that changes with any file at or below a path. Raise OSError."""
    top = Path(source).resolve()
    files = walk_tree(top) if top.exists() else ()
    # A new, renamed or deleted file changes its folder's time too.
    return f"{sum(status.st_ctime_ns for _, _, status in files) % 2**64:x}"
