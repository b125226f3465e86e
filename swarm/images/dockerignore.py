"""Decides which files `.dockerignore` excludes from a build context.

Patterns use Go's filepath.Match syntax plus `**`. The last pattern that matches a file or one of
its parent folders wins, and `!` includes the file again. Source: moby patternmatcher.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass


class BadPattern(ValueError):  # noqa: N818
    """A .dockerignore pattern is invalid. The message starts with the line number."""


@dataclass(frozen=True, slots=True)
class _Pattern:
    regex: re.Pattern[str]
    is_negated: bool
    literal_start: str  # the text before the first wildcard


class Ignore:
    def __init__(self, text: str) -> None:
        """Parse the content of a .dockerignore file, or raise BadPattern."""
        self._patterns: list[_Pattern] = []
        for number, line in enumerate(text.removeprefix("\ufeff").splitlines(), start=1):
            pattern = line.strip()
            if not pattern or line.startswith("#"):
                continue
            is_negated = pattern.startswith("!")
            pattern = posixpath.normpath(pattern.removeprefix("!").strip()).lstrip("/")
            if pattern in ("", "."):
                continue
            try:
                regex = re.compile(to_regex(pattern), re.DOTALL)
            except (re.error, IndexError):
                raise BadPattern(f"{number}: syntax error in pattern: {line.strip()}") from None
            self._patterns.append(_Pattern(regex, is_negated, re.split(r"[*?[\\]", pattern)[0]))

    def may_include_below(self, folder: str) -> bool:
        """Return True if a pattern with `!` could match a path in this ignored folder."""
        starts = (pattern.literal_start for pattern in self._patterns if pattern.is_negated)
        return any(start.startswith(f"{folder}/") or folder.startswith(start) for start in starts)

    def matches(self, path: str) -> bool:
        """Return True if `path`, relative to the build context, is ignored."""
        parts = path.split("/")
        names: Sequence[str] = ["/".join(parts[:count]) for count in range(1, len(parts) + 1)]
        ignored = False
        for pattern in self._patterns:
            if pattern.is_negated == ignored and any(map(pattern.regex.fullmatch, names)):
                ignored = not pattern.is_negated
        return ignored


def to_regex(pattern: str) -> str:
    """Translate a pattern. Raise re.error or IndexError if it is invalid."""
    out = ""
    at = 0
    while at < len(pattern):
        char = pattern[at]
        at += 1
        if char == "*" and pattern[at : at + 1] == "*":
            at += 1
            if pattern[at : at + 1] == "/":
                at += 1
                out += "(?:.*/)?"
            else:
                out += ".*"
        elif char == "*":
            out += "[^/]*"
        elif char == "?":
            out += "[^/]"
        elif char == "[":
            end = pattern.index("]", at + 1) if "]" in pattern[at + 1 :] else -1
            if end < 0:
                raise re.error("unterminated set")
            out += "[" + pattern[at:end].replace("\\", "\\\\").replace("[", "\\[") + "]"
            at = end + 1
        elif char == "\\":
            out += re.escape(pattern[at])
            at += 1
        else:
            out += re.escape(char)
    return out
