"""A helper that reads an image from the folders of Docker's driver overlay2, in a jail (jail.py).

Its arguments are Docker's data folder, the image's id, and the chain ids of the wanted layers. It
prints a tar archive that has the image's configuration and each layer, named by these ids. The
caller must check their digests.

Docker keeps the headers of each layer's archive in the format of github.com/vbatts/tar-split.
Source for the paths: layer/filestore.go and image/fs.go in github.com/moby/moby.
"""

from __future__ import annotations

import binascii
import gzip
import json
import os
import stat
import sys
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from swarm.worker.runtime import jail

_RECORDS = Path("/image/overlay2")
_FILE_ENTRY = 1  # Any other entry of tar-split holds the archive's own bytes.


class _Content(NamedTuple):
    path: bytes
    size: int


def main() -> None:
    folder, image_id, *chain_ids = sys.argv[1:]
    jail.enter(folder, jail.READ_FILES)
    config = _RECORDS / "imagedb/content" / image_id.replace(":", "/")
    _print_member(image_id, [_Content(bytes(config), config.stat().st_size)])
    for chain_id in chain_ids:
        _print_member(
            chain_id, list(_list_parts(_RECORDS / "layerdb" / chain_id.replace(":", "/")))
        )


def _list_parts(record: Path) -> Iterator[bytes | _Content]:
    """Yield the parts of a layer's archive."""
    with os.fdopen(_open_regular(bytes(record / "cache-id")), "rb") as file:
        folder = b"/overlay2/" + file.read() + b"/diff/"
    with os.fdopen(_open_regular(bytes(record / "tar-split.json.gz")), "rb") as file:
        for entry in map(json.loads, gzip.GzipFile(fileobj=file)):
            if entry["type"] != _FILE_ENTRY:
                yield binascii.a2b_base64(entry["payload"] or "")
            elif size := entry.get("size"):
                name = binascii.a2b_base64(entry.get("name_raw", "")) or entry["name"].encode()
                yield _Content(folder + name, size)


def _print_member(name: str, parts: Sequence[bytes | _Content]) -> None:
    out, member = sys.stdout.buffer, tarfile.TarInfo(name)
    member.size = sum(len(part) if isinstance(part, bytes) else part.size for part in parts)
    out.write(member.tobuf())
    for part in parts:
        if isinstance(part, bytes):
            out.write(part)
        else:
            out.flush()
            _send_content(part, out.fileno())
    out.write(bytes(-member.size % tarfile.BLOCKSIZE))


def _send_content(content: _Content, target: int) -> None:
    source, left = _open_regular(content.path), content.size
    while left > 0:
        if not (sent := os.sendfile(target, source, None, left)):
            raise ValueError("a file of the layer is too short")
        left -= sent
    os.close(source)


def _open_regular(path: bytes) -> int:
    """Open a file, but no device or FIFO that a build has put in its place."""
    if stat.S_ISREG(os.lstat(path).st_mode):
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            return descriptor
    raise ValueError("a file of the layer is no regular file")
