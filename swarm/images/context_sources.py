"""Decide which files of a build context a Dockerfile can read. If in doubt, it reads them all."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterable
from contextlib import suppress

from swarm.images.dockerfile import Instruction, sources_of, split_words
from swarm.images.path_patterns import BadPattern, PathPatterns
from swarm.model.images.reference import image_key

# Variables, escapes and wildcards across folders are left to the builder.
_UNCLEAR_PATH = re.compile(r"[$\\`]|\*\*")


class ContextSources:
    """Matches names in a context against the paths that a build reads, which may have wildcards."""

    def __init__(self, paths: Iterable[str]) -> None:
        cleaned = [posixpath.normpath(f"/{path}").lstrip("/") for path in paths]
        # Without patterns, the build may read every file.
        self._patterns: PathPatterns | None = None
        if all(cleaned) and not any(map(_UNCLEAR_PATH.search, cleaned)):
            with suppress(BadPattern):
                self._patterns = PathPatterns(cleaned)

    def includes(self, name: str) -> bool:
        """Return True if `name` is one of the paths or lies inside one."""
        return self._patterns is None or self._patterns.find_last(name) is not None

    def leads_to(self, name: str) -> bool:
        """Return True if `name` is one of the paths or a parent of one."""
        patterns = self._patterns
        return patterns is not None and (patterns.matches(name) or patterns.may_match_below(name))


def list_sources(instructions: Iterable[Instruction], context: str = "") -> list[str]:
    """Return the paths that a Dockerfile reads from an additional context, or from the main one."""
    return [path for one in instructions for path in _list_sources(one, context)]


def _list_sources(one: Instruction, context: str) -> list[str]:
    def is_context(name: str) -> bool:
        return image_key(name.lower()) == image_key(context.lower())

    if one.keyword == "ONBUILD":
        return ["."]  # A later stage may run its trigger.
    flags, arguments = one.split_flags()
    if one.keyword == "FROM":
        names = split_words(arguments)[::2]  # A context can replace the base or the stage.
        return ["."] if context and any("$" in name or is_context(name) for name in names) else []
    if one.keyword == "RUN":
        mounts = (_parse_mount(flag) for flag in flags if flag.startswith("--mount="))
        return [
            mount.get("source", mount.get("src", "."))
            for mount in mounts
            if is_context(mount.get("from", ""))
            and (context or mount.get("type", "bind") not in ("cache", "secret", "ssh", "tmpfs"))
        ]
    if one.keyword not in ("COPY", "ADD") or not is_context("".join(sources_of(one, {}))):
        return []
    with suppress(ValueError, RecursionError):
        if arguments.startswith("["):
            return [str(path) for path in json.loads(arguments)[:-1]]
    return ["."] if "\\" in arguments else split_words(arguments)[:-1]


def _parse_mount(flag: str) -> dict[str, str]:
    options = "".join(split_words(flag)).removeprefix("--mount=").split(",")
    return {name.lower(): value for name, _, value in (each.partition("=") for each in options)}
