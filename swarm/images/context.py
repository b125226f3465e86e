"""Lists and reads the folders of a build, so that BuildKit can copy the files that have changed."""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from swarm import api
from swarm.images.context_sources import ContextSources
from swarm.images.dockerignore import Ignore

# These are the bits of Go's os.FileMode. Sockets and devices aren't sent.
GO_TYPES = {stat.S_IFREG: 0, stat.S_IFDIR: 1 << 31, stat.S_IFLNK: 1 << 27, stat.S_IFIFO: 1 << 25}
GO_SPECIAL_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}
CAPABILITIES = "security.capability"  # A layer keeps no other extended attribute.
# With the longest paths, an answer still fits into one request to a manager.
_ENTRIES_PER_ANSWER = 128
_CHUNK_BYTES = 512 << 10
_NS_PER_MS = 1_000_000


class ContextFile(NamedTuple):
    """A file, folder or link. `name` is relative to the context."""

    path: str
    name: str
    status: os.stat_result


@dataclass(frozen=True, slots=True)
class Folder:
    """A build context on this machine. If `paths` are given, the build reads nothing else."""

    root: Path
    ignore: Ignore = field(default_factory=Ignore)
    paths: tuple[str, ...] = ()

    def list_files(self, paths: Iterable[str] = ()) -> list[ContextFile]:
        """Return the files that `paths` can lead to and their parents, or raise OSError.

        Without any paths, return all files that aren't ignored.
        """
        sources = ContextSources([*paths] or self.paths or ["."])
        files = list(self._walk(str(self.root), "", sources))
        if any(stat.S_ISLNK(one.status.st_mode) and sources.leads_to(one.name) for one in files):
            return self.list_files(["."])  # BuildKit follows such a link to any other file.
        return files

    def _walk(self, folder: str, prefix: str, sources: ContextSources) -> Iterator[ContextFile]:
        for entry in sorted(os.scandir(folder), key=lambda entry: os.fsencode(entry.name)):
            name = prefix + entry.name
            if not (sources.includes(name) or sources.leads_to(name)):
                continue
            is_ignored = self.ignore.matches(name)
            below: list[ContextFile] = []
            if entry.is_dir(follow_symlinks=False) and (
                not is_ignored or self.ignore.may_include_below(name)
            ):
                below = list(self._walk(entry.path, f"{name}/", sources))
            if below or not is_ignored:
                status = entry.stat(follow_symlinks=False)
                if stat.S_IFMT(status.st_mode) in GO_TYPES:
                    yield ContextFile(entry.path, name, status)
                    yield from below


class ContextReader:
    """Answers the queries of one build. It reads only files that it has listed."""

    def __init__(self, folder_by_name: Mapping[str, Folder]) -> None:
        self._folder_by_name = folder_by_name
        self._listed: list[ContextFile] = []

    def answer(self, query: api.ContextQuery) -> Iterator[api.ContextAnswer]:
        try:
            if query.HasField("listing"):
                yield from self._list_entries(query.listing)
            else:
                yield from self._read_contents(query.contents.positions)
        except OSError as error:
            yield api.ContextAnswer(error=describe_read_error(error))

    def _list_entries(self, listing: api.ContextQuery.Listing) -> Iterator[api.ContextAnswer]:
        self._listed = self._folder_by_name[listing.context].list_files(listing.paths)
        entries = map(_to_entry, self._listed)
        while len(batch := list(islice(entries, _ENTRIES_PER_ANSWER))) == _ENTRIES_PER_ANSWER:
            yield api.ContextAnswer(entries=batch)
        yield api.ContextAnswer(entries=batch, is_last=True)

    def _read_contents(self, positions: Iterable[int]) -> Iterator[api.ContextAnswer]:
        answer, size_bytes = api.ContextAnswer(), 0
        for position in positions:
            # A node must not get a file outside the context by asking for a link's content.
            descriptor = os.open(self._listed[position].path, os.O_RDONLY | os.O_NOFOLLOW)
            with os.fdopen(descriptor, "rb") as file:
                while data := file.read(_CHUNK_BYTES):
                    answer.chunks.add(position=position, data=data)
                    size_bytes += len(data)
                    if size_bytes >= _CHUNK_BYTES:
                        yield answer
                        answer, size_bytes = api.ContextAnswer(), 0
            answer.chunks.add(position=position)
        answer.is_last = True
        yield answer


def describe_read_error(error: OSError) -> str:
    path = str(error.filename).encode(errors="replace").decode()
    return f"error checking context: {path}: {(error.strerror or str(error)).lower()}"


def version_of(status: os.stat_result) -> str:
    """Return a text that changes with a file's content, even if its size and time are restored."""
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def _to_entry(file: ContextFile) -> api.ContextEntry:
    status, mode = file.status, file.status.st_mode
    special = sum(go_bit for bit, go_bit in GO_SPECIAL_BITS.items() if mode & bit)
    # BuildKit takes a file with the same size and time for unchanged. Layers keep only whole
    # seconds, so the last digits of the time can tell the file's versions apart.
    version = zlib.crc32(version_of(status).encode()) % _NS_PER_MS
    entry = api.ContextEntry(
        path=os.fsencode(file.name),
        mode=GO_TYPES[stat.S_IFMT(mode)] | special | mode & 0o777,
        size_bytes=0 if stat.S_ISDIR(mode) else status.st_size,
        modified_ns=status.st_mtime_ns // _NS_PER_MS * _NS_PER_MS + version,
    )
    if stat.S_ISLNK(mode):
        entry.link_target = os.readlink(os.fsencode(file.path))  # noqa: PTH115 - keeps the bytes
    elif stat.S_ISREG(mode) and mode & 0o111 and hasattr(os, "getxattr"):
        with suppress(OSError):
            entry.attributes[CAPABILITIES] = os.getxattr(file.path, CAPABILITIES)
    return entry
