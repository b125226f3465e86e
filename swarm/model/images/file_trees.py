"""The format in which an image holds a file or folder of a Compose project.

Each layer is a tar archive. Its first member is a JSON list of entries, and the contents of its
files follow in that order. The image's configuration has the ids of the entries that count. So a
new version needs only a layer with the entries that have changed, and the client needs no copy of
the old version. See docs/design/deployments.md.
"""

from __future__ import annotations

import base64
import json
import posixpath
import re
import stat
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from swarm.model.limits import TREE_ENTRIES_MAX

# The path of a folder's own entry. A tree without it has one file, under that file's name.
TOP = "."
# On the image, this label identifies the set of its entries, however they are split into layers.
TREE_LABEL = "swarm.tree"
# The image's first name gives each stack its own image.
FIRST_NAME_LABEL = "swarm.tree.name"
# This content means that the task has a secret for the file.
IN_SECRET = "secret"  # noqa: S105
_IDS_KEY = "swarm.entry_ids"
# Two entries of the largest tree get the same id once in four billion trees.
_ID_BYTES = 8
_ID_MAX = 2**32 - 2
# No name has control characters, line breaks, or bytes that aren't UTF-8.
BAD_NAME_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")


class Entry(NamedTuple):
    """A file, folder or link."""

    # This is relative to the top.
    path: str
    # This includes the type.
    mode: int
    uid: int = 0
    gid: int = 0
    size_bytes: int = 0
    # This is a file's SHA-256 in hex, IN_SECRET, or a link's target. An empty file has "".
    content: str = ""
    # A volume keeps such a file if the project lacks it, because only some checkouts have it.
    is_untracked: bool = False
    # Nothing reads this field. It stays because stored entries have it, and their ids include it.
    unused: bool = False
    # True if Git tracks the file. A deployment names each other file that is new in a volume.
    is_tracked: bool = False

    @property
    def is_in_submodule(self) -> bool:
        """True if an initialised submodule tracks the entry, so that only some checkouts do."""
        return self.is_tracked and self.is_untracked

    @property
    def id(self) -> bytes:
        return _hash(json.dumps(self).encode())[:_ID_BYTES]


def hash_content(data: bytes) -> str:
    """Return `Entry.content` for a file with these bytes."""
    return _hash(data).hex() if data else ""


def hash_tree(entries: Iterable[Entry]) -> str:
    """Return the value of TREE_LABEL."""
    return _hash(b"".join(sorted(entry.id for entry in entries))).hex()


def build_config(name: str, entries_by_layer: Mapping[str, Sequence[Entry]]) -> dict[str, Any]:
    """Return an image's configuration, given the entries that count by their layer's digest."""
    layers = entries_by_layer.values()
    ids = (b"".join(entry.id for entry in entries) for entries in layers)
    tree_hash = hash_tree(one for entries in layers for one in entries)
    return {
        "os": "linux",
        "config": {"Labels": {FIRST_NAME_LABEL: name, TREE_LABEL: tree_hash}},
        "rootfs": {"type": "layers", "diff_ids": [*entries_by_layer]},
        _IDS_KEY: [base64.b64encode(joined).decode() for joined in ids],
    }


def read_ids(config: Mapping[str, Any]) -> dict[str, set[bytes]]:
    """Map each layer's digest to the ids that count. Raise ValueError for another kind of image."""
    try:
        layers = zip(config["rootfs"]["diff_ids"], config[_IDS_KEY], strict=True)
        return {
            digest: {joined[at : at + _ID_BYTES] for at in range(0, len(joined), _ID_BYTES)}
            for digest, text in layers
            for joined in [base64.b64decode(text)]
        }
    except (KeyError, TypeError):
        raise ValueError("it doesn't hold a project's files") from None


def parse_entries(text: bytes) -> list[Entry]:
    """Parse a JSON list of entries that a stranger has written, or raise ValueError."""
    try:
        entries = [Entry(*row) for row in json.loads(text)]
    except (TypeError, RecursionError):
        raise ValueError("its list of files is invalid") from None
    if len(entries) > TREE_ENTRIES_MAX or not all(map(_is_valid, entries)):
        raise ValueError("its list of files is invalid")
    return entries


def check_tree(entries: Sequence[Entry]) -> None:
    """Raise ValueError unless the entries are one file, or a folder that has all of its parents."""
    folders = {entry.path for entry in entries if stat.S_ISDIR(entry.mode)}
    parents = {posixpath.dirname(entry.path) or TOP for entry in entries}
    is_one_file = len(entries) == 1 and stat.S_ISREG(entries[0].mode) and parents == {TOP}
    has_duplicates = len({entry.path for entry in entries}) < len(entries)
    if has_duplicates or not (is_one_file or (TOP in folders and parents <= folders)):
        raise ValueError("its files don't form a tree")


def _is_valid(entry: Entry) -> bool:
    if tuple(map(type, entry)) != (str, int, int, int, int, str, bool, bool, bool):
        return False
    kind = entry.mode & ~0o7777
    is_top = entry.path == TOP and kind == stat.S_IFDIR
    return (
        (is_top or {"", ".", ".."}.isdisjoint(entry.path.split("/")))
        and kind in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
        # A program that is setuid could give the node's users the rights of its owner.
        and (kind == stat.S_IFDIR or not entry.mode & 0o7000)
        and (not entry.size_bytes or (kind == stat.S_IFREG and entry.size_bytes > 0))
        and all(0 <= number <= _ID_MAX for number in (entry.uid, entry.gid))
    )


def _hash(data: bytes) -> bytes:
    import hashlib  # This loads OpenSSL, which most commands don't need.

    return hashlib.sha256(data).digest()
