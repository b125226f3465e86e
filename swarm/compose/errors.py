"""Errors in Compose files and their source locations."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto

WINDOWS_PATH_REASON = "doesn't exist. Write the path with / and without a drive, as in ./data."
_WINDOWS_PATH = re.compile(r"\\[^/\\]*+$|/[A-Za-z]:/")


def is_windows_path(path: str) -> bool:
    """Return True if a resolved path was written with a backslash or a drive's letter."""
    return _WINDOWS_PATH.search(path) is not None


@dataclass(frozen=True, slots=True)
class Place:
    """A location in a file. Lines start at 1, and line 0 means the whole file."""

    file: str
    line: int = 0
    # The unset variables in the value at this place. Every form of that value keeps its place.
    gaps: tuple[Gap, ...] = field(default=(), compare=False)

    def __str__(self) -> str:
        return f"{self.file}:{self.line}" if self.line else self.file


class GapKind(Enum):
    VARIABLE = auto()
    # A key without a value takes the variable of the same name.
    BARE = auto()
    # ${NAME:+text} leaves its text out.
    CONDITION = auto()
    # An optional `env_file` is missing. The gap's key is its path.
    FILE = auto()


@dataclass(frozen=True, slots=True)
class Gap:
    """A variable that isn't set, in the value of `key`, or a file of variables that is missing."""

    place: Place
    key: str
    # This is empty if the text after the $ may be a part of a password.
    variable: str = ""
    kind: GapKind = GapKind.VARIABLE


class ComposeError(Exception):
    """An error in a Compose file, with a one-line message that starts with its location."""

    def __init__(self, place: Place, reason: str) -> None:
        # Escape control characters in quoted user input to keep the message on one line.
        self.reason = "".join(
            c if c.isprintable() else c.encode("unicode_escape").decode() for c in reason
        )
        super().__init__(f"{place}: {self.reason}")
        self.place = place


class PathsError(Exception):
    """Some of a project's relative paths are refused. The message has a line for each."""

    def __init__(self, errors: Iterable[ComposeError]) -> None:
        super().__init__("\n".join(map(str, errors)))


class NoSuchServiceError(Exception):
    """The user named a service that the Compose files don't define."""

    def __init__(self, name: str) -> None:
        super().__init__(f"no such service: {name}")
