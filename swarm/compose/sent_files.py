"""Lists the files that a deployment sends, within the limits of a stack's secrets."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from swarm.compose.disk import GIT_FOLDER, Disk, Status, is_in_project
from swarm.model.limits import SECRET_BYTES_END, SENT_BYTES_MAX, SENT_FILES_MAX
from swarm.model.units import bytes_size


@dataclass(slots=True)
class Listing:
    """A file or folder that is sent. It maps absolute paths to their status."""

    files: dict[str, Status] = field(default_factory=dict[str, Status])
    empty_folders: list[str] = field(default_factory=list[str])

    @property
    def size_bytes(self) -> int:
        return sum(status.size_bytes for status in self.files.values())

    @property
    def share(self) -> float:
        """The part of a stack's limits that this takes. It is too large above 1."""
        count = len(self.files) + len(self.empty_folders)
        return max(count / SENT_FILES_MAX, self.size_bytes / SENT_BYTES_MAX)


def list_files(disk: Disk, top: str, skipped: Collection[str]) -> Listing:
    """List a file or folder without the paths in `skipped`, and stop beyond a stack's limits.

    Links are followed. Raise ValueError with the rest of a sentence about `top`, or OSError.
    """
    listing = Listing()
    pending: list[tuple[str, tuple[str, ...]]] = [(top, ())]
    while pending and listing.share <= 1:
        path, real_parents = pending.pop()
        status = disk.read_status(path)
        if problem := _find_problem(disk, path, status, real_parents):
            part = "is" if path == top else f"contains {posixpath.relpath(path, top)}, which is"
            raise ValueError(f"{part} {problem}.")
        if status.is_file:
            listing.files[path] = status
            continue
        names = sorted(set(disk.list_names(path)) - {GIT_FOLDER}, reverse=True)
        inside = [one for name in names if (one := posixpath.join(path, name)) not in skipped]
        pending += ((one, (*real_parents, status.real_path)) for one in inside)
        if not names and path != top:
            listing.empty_folders.append(path)
    return listing


def _find_problem(disk: Disk, path: str, status: Status, real_parents: Collection[str]) -> str:
    if not is_in_project(disk, status):
        return f"outside the project, at {status.real_path}"
    if not status.mode or status.real_path in real_parents:
        return "a broken link"
    if not (status.is_file or status.is_folder):
        return "a socket, FIFO or device"
    if not path.isprintable():
        return "named with unprintable characters"
    if status.is_file and status.size_bytes >= SECRET_BYTES_END:
        return f"too large to be sent. A file must be smaller than {bytes_size(SECRET_BYTES_END)}"
    return ""


def merge_listings(listings: Iterable[Listing]) -> Listing:
    """Return one listing that has each path once."""
    merged = Listing()
    for listing in listings:
        merged.files |= listing.files
        merged.empty_folders = [*dict.fromkeys([*merged.empty_folders, *listing.empty_folders])]
    return merged


def find_excess(listing_by_path: Mapping[str, Listing]) -> list[str]:
    """Return the largest paths, without which the others fit into a stack's limits."""
    paths = sorted(listing_by_path, key=lambda path: listing_by_path[path].share)
    excess: list[str] = []
    while merge_listings(listing_by_path[path] for path in paths).share > 1:
        excess.append(paths.pop())
    return excess
