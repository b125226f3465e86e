"""Lists the files that a deployment sends, and chooses those that travel as secrets.

A node keeps a secret only in memory, but a stack can have few and small ones. The other files of a
path travel in an image, together with its folders and links. A container can't tell them apart.
"""

from __future__ import annotations

import posixpath
import re
import stat
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field

from swarm.compose.files.disk import GIT_FOLDER, Disk, Status, is_in_project, is_placeholder
from swarm.model.containers.key_files import has_private_key, is_key
from swarm.model.images.file_trees import BAD_NAME_CHARACTER, IN_SECRET, TOP, Entry, hash_content
from swarm.model.limits import (
    SECRET_BYTES_END,
    SENT_SECRET_BYTES_MAX,
    SENT_SECRETS_MAX,
    TREE_ENTRIES_MAX,
)

FOLDER_MODE = stat.S_IFDIR | 0o755
_FILE_MODE, _PROGRAM_MODE = stat.S_IFREG | 0o444, stat.S_IFREG | 0o555
_SETTINGS_NAME = re.compile(r"[^.]*|.*\.(ya?ml|json|toml|ini|conf|cfg|cnf|properties|xml|txt|php)")
_PASSWORD = re.compile(rb"(?i)(pass(word|wd)?|secret|token|key)['\"]? *[:=,]|://[^\s/@]{1,200}@")
_SQLITE_HEADER = b"SQLite format 3\0"
# These are the files of embedded databases.
_DATABASE_FILE = re.compile(r".*\.(db3?|sqlite3?|duckdb|bolt|[fmr]db|aof)|.*-(wal|shm|journal)")
# A database with such a file owns the whole folder.
_DATABASE_MARKER = re.compile(r"PG_VERSION|ibdata1|WiredTiger|LOCK|(node|write|session)\.lock")
# Without Git, nothing else tells a folder of settings or code from somebody's photos.
_UNTRACKED_FILES_MAX, _UNTRACKED_BYTES_MAX = 1_000, 50 << 20


class TooLargeError(ValueError):
    """A path has more files than settings or code usually have."""


@dataclass(slots=True)
class Listing:
    """A file or folder that is sent. Its collections have the entries' paths."""

    real_path: str = ""
    # If True, nodes copy the files into a volume.
    is_copied: bool = False
    entries: list[Entry] = field(default_factory=list[Entry])
    keys: set[str] = field(default_factory=set[str])
    # Programs such as OpenSSH check the modes of these keys.
    private_keys: set[str] = field(default_factory=set[str])
    with_passwords: set[str] = field(default_factory=set[str])
    # These are left out of a copied path, because a part of a database would destroy another one.
    databases: list[str] = field(default_factory=list[str])
    # This has the entries that travel as secrets, with the metadata for a read-only mount.
    secrets: dict[str, Entry] = field(default_factory=dict[str, Entry])
    # If False, the user's umask hides all files from others. Their modes then say nothing.
    trusts_modes: bool = True
    # Other checkouts may lack these parts of a read-only folder. It is None if Git can't tell.
    untracked: list[str] | None = None

    @property
    def is_file(self) -> bool:
        return self.entries[0].path != TOP

    @property
    def sizes(self) -> list[int]:
        """The size of each file."""
        files = (entry for entry in self.entries if stat.S_ISREG(entry.mode))
        return [self.secrets.get(entry.path, entry).size_bytes for entry in files]

    @property
    def has_files(self) -> bool:
        """False if there are only folders and placeholders."""
        return not all(stat.S_ISDIR(one.mode) or is_placeholder(one.path) for one in self.entries)

    @property
    def needs_image(self) -> bool:
        """False if a tmpfs and secrets can show everything."""
        parents = {posixpath.dirname(entry.path) for entry in self.entries} | {TOP}
        return self.is_copied or not all(
            entry.path in self.secrets
            or (entry.path in parents and entry == Entry(entry.path, FOLDER_MODE))
            for entry in self.entries
        )

    def list_contents(self) -> list[Entry]:
        """Return the entries with the sizes and hashes of those that travel as secrets."""
        return [
            entry._replace(size_bytes=own.size_bytes, content=own.content)
            for entry in self.entries
            for own in [self.secrets.get(entry.path, entry)]
        ]

    def locate(self, entry: Entry) -> str:
        """Return an entry's real path."""
        return self.move(entry.path, self.real_path)

    def move(self, name: str, top: str) -> str:
        """Return the path of an entry if the file or folder is at `top`."""
        return top if self.is_file or name == TOP else posixpath.join(top, name)

    def make_read_only(self, entry: Entry) -> Entry:
        """Return an entry as all checkouts have it, unless its owner and mode keep others out."""
        if not entry.mode & stat.S_IROTH and (self.trusts_modes or entry.path in self.private_keys):
            return entry
        mode = _PROGRAM_MODE if entry.mode & stat.S_IXUSR else _FILE_MODE
        kinds = {stat.S_IFREG: mode, stat.S_IFDIR: FOLDER_MODE}
        return entry._replace(mode=kinds.get(stat.S_IFMT(entry.mode), entry.mode), uid=0, gid=0)


def list_files(
    disk: Disk,
    top: str,
    skipped: Collection[str],
    *,
    is_copied: bool,
    must_be_small: bool = False,
    is_unsent: Callable[[str], bool] = lambda _: False,
) -> Listing:
    """List a file or folder. The paths in `skipped` are empty, and links inside it stay links.

    `is_unsent` gets the names in a folder, such as "a/b", and says which are left out.
    Raise ValueError with the rest of a sentence about `top`, or OSError.
    """
    status = disk.read_status(top)
    listing = Listing(status.real_path, is_copied, trusts_modes=disk.trusts_modes)
    if not status.mode:
        listing.entries.append(Entry(TOP, FOLDER_MODE))
        return listing
    if not is_in_project(disk, status):
        raise ValueError(
            f"is outside the project, at {status.real_path}. To send it with each deployment, "
            f"put it into {disk.root}, and mount it from there."
        )
    inner = {posixpath.relpath(path, top) for path in skipped} - {TOP}
    name = TOP if status.is_folder else posixpath.basename(top)
    file_count = total_bytes = 0
    for entry in _walk(disk, listing, (name, status, stat.S_IROTH), inner, is_unsent):
        listing.entries.append(entry if is_copied else listing.make_read_only(entry))
        file_count += stat.S_ISREG(entry.mode)
        total_bytes += entry.size_bytes
        is_large = file_count > _UNTRACKED_FILES_MAX or total_bytes > _UNTRACKED_BYTES_MAX
        if must_be_small and is_large:
            raise TooLargeError("is large, and may hold data.")
        if len(listing.entries) > TREE_ENTRIES_MAX:
            raise ValueError(f"has more than {TREE_ENTRIES_MAX} files. Build it into an image.")
    return listing


def _walk(
    disk: Disk,
    listing: Listing,
    top: tuple[str, Status, int],
    inner: Collection[str],
    is_unsent: Callable[[str], bool],
) -> Iterator[Entry]:
    """Yield the entries below `top`, which is a name, its status and the mode of its folder."""
    pending = [top]
    while pending:
        name, status, folder_mode = pending.pop()
        entry = Entry(name, status.mode, status.uid, status.gid)
        if BAD_NAME_CHARACTER.search(name):
            raise ValueError(f"has unprintable characters in the name {name!r}. Rename that file.")
        if not (status.is_file or status.is_folder):
            part = "is" if name == top[0] else f"contains {name}, which is"
            raise ValueError(
                f"{part} a socket, FIFO or device. Remove that, or mount another path."
            )
        if status.is_file:
            yield from _read_file(disk, listing, entry, status, folder_mode)
            continue
        names = set(disk.list_names(status.real_path)) - {GIT_FOLDER}
        if listing.is_copied and any(map(_DATABASE_MARKER.fullmatch, names)):
            listing.databases.append(name)
            continue
        yield entry
        below = {posixpath.normpath(f"{name}/{one}"): f"{status.real_path}/{one}" for one in names}
        for child, path in sorted(below.items(), reverse=True):
            if child in inner:
                # Another mount covers this path, and needs a mount point.
                mode = _FILE_MODE if disk.read_status(path).is_file else FOLDER_MODE
                yield Entry(child, mode, is_untracked=True)
            elif is_unsent(child):
                continue
            elif target := disk.read_link(path):
                yield Entry(child, stat.S_IFLNK | 0o777, content=target)
            else:
                pending.append((child, disk.read_status(path), status.mode))


def _read_file(
    disk: Disk, listing: Listing, entry: Entry, status: Status, folder_mode: int
) -> Iterator[Entry]:
    is_small = status.size_bytes < SECRET_BYTES_END
    data = disk.read_file(status.real_path) if is_small else b""
    name = posixpath.basename(entry.path)
    is_named_database = status.size_bytes and _DATABASE_FILE.fullmatch(name)
    if listing.is_copied and (is_named_database or data.startswith(_SQLITE_HEADER)):
        listing.databases.append(entry.path)
        return
    is_hidden = listing.trusts_modes and folder_mode & ~status.mode & stat.S_IROTH
    if is_small and is_key(entry.path, data, is_hidden=bool(is_hidden)):
        listing.keys.add(entry.path)
        listing.private_keys.update([entry.path] if has_private_key(data) else ())
    elif _SETTINGS_NAME.fullmatch(name) and _PASSWORD.search(data):
        listing.with_passwords.add(entry.path)
    content = hash_content(data) if is_small else disk.hash_file(status.real_path)
    # Nodes refuse setuid programs.
    yield entry._replace(mode=entry.mode & ~0o7000, size_bytes=status.size_bytes, content=content)


def choose_secrets(listing_by_path: Mapping[str, Listing]) -> list[str]:
    """Let as many files as possible travel as secrets. Return the paths whose keys don't fit.

    Keys come first, then settings with passwords, and then the other files of small paths.
    """
    candidates = sorted(
        (rank, len(listing.entries), entry.path.count("/"), path, number)
        for path, listing in listing_by_path.items()
        for rank, number, entry in _rank_files(listing)
    )
    size_by_file: dict[str, int] = {}
    total_bytes, refused = 0, set[str]()
    for *_, path, number in candidates:
        listing = listing_by_path[path]
        entry = listing.entries[number]
        if (file := listing.move(entry.path, path)) not in size_by_file:
            is_full = len(size_by_file) == SENT_SECRETS_MAX
            if is_full or total_bytes + entry.size_bytes > SENT_SECRET_BYTES_MAX:
                refused.update([path] if entry.path in listing.keys else ())
                continue
            size_by_file[file] = entry.size_bytes
            total_bytes += entry.size_bytes
        listing.secrets[entry.path] = listing.make_read_only(entry)
        listing.entries[number] = entry._replace(size_bytes=0, content=IN_SECRET)
    return sorted(refused)


def _rank_files(listing: Listing) -> Iterator[tuple[int, int, Entry]]:
    """Yield the rank, the position and the entry of each file that should be a secret."""
    small = {
        number: entry
        for number, entry in enumerate(listing.entries)
        if stat.S_ISREG(entry.mode) and entry.size_bytes < SECRET_BYTES_END
        if entry.size_bytes or not entry.is_untracked
    }
    total_bytes = sum(entry.size_bytes for entry in small.values())
    is_small = len(small) <= SENT_SECRETS_MAX and total_bytes <= SENT_SECRET_BYTES_MAX
    for number, entry in small.items():
        if entry.path in listing.keys:
            yield 0, number, entry
        elif entry.path in listing.with_passwords:
            yield 1, number, entry
        elif is_small:
            yield 2, number, entry
