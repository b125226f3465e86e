"""Decide which files of a build context a Dockerfile can read. If in doubt, it reads them all."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterable
from contextlib import suppress

from swarm.images.dockerfile import Instruction, split_words
from swarm.images.dockerignore import BadPattern, Ignore

_EVERYTHING = "**"
# Variables and escapes are left to the builder. An ignore pattern gives "!" and "#" a meaning.
_UNCLEAR_PATH = re.compile(r"[$\\`\n]|^[!#\s]|\s$")


class ContextSources:
    """The paths that the COPY, ADD and `RUN --mount` instructions of a Dockerfile name."""

    def __init__(self, instructions: Iterable[Instruction]) -> None:
        patterns = [_to_pattern(path) for one in instructions for path in _list_sources(one)]
        try:
            self._paths = Ignore("\n".join(patterns))
            self._top_folders = Ignore("\n".join(path.partition("/")[0] for path in patterns))
        except BadPattern:
            self._paths = self._top_folders = Ignore(_EVERYTHING)

    def includes(self, path: str) -> bool:
        """Return True if `path`, relative to the context, is a source or lies inside one."""
        return self._paths.matches(path)

    def may_follow(self, link: str) -> bool:
        """Return True if the builder may follow this symbolic link to any other file."""
        return self._top_folders.matches(link)


def _list_sources(one: Instruction) -> list[str]:
    if one.keyword == "ONBUILD":
        return ["."]  # A later stage may run its trigger.
    flags, arguments = one.split_flags()
    if one.keyword == "RUN":
        mounts = (_parse_mount(flag) for flag in flags if flag.startswith("--mount="))
        return [
            mount.get("source", mount.get("src", "."))
            for mount in mounts
            if mount.get("type", "bind") not in ("cache", "secret", "ssh", "tmpfs")
            and not mount.get("from")
        ]
    if one.keyword not in ("COPY", "ADD") or any(flag.startswith("--from=") for flag in flags):
        return []
    with suppress(ValueError):
        if arguments.startswith("["):
            return [str(path) for path in json.loads(arguments)[:-1]]
    return ["."] if "\\" in arguments else split_words(arguments)[:-1]


def _parse_mount(flag: str) -> dict[str, str]:
    options = "".join(split_words(flag)).removeprefix("--mount=").split(",")
    return {name.lower(): value for name, _, value in (each.partition("=") for each in options)}


def _to_pattern(source: str) -> str:
    path = posixpath.normpath(f"/{source}").lstrip("/")
    return _EVERYTHING if not path or _UNCLEAR_PATH.search(path) else path
