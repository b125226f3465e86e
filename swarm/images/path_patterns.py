"""Matches paths against many patterns at once, with Go's filepath.Match syntax plus `**`.

A regular expression would backtrack, and need hours for `*a*a*a*a*a*a*a*a*b`. Here, each step of a
pattern is one bit of an integer, and each character of a path costs a few operations on it.
Source: Navarro and Raffinot, "Flexible Pattern Matching in Strings", the Shift-And algorithm.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache

_STEP = re.compile(r"\*\*/?|\[\^?\]?(?:\\.|[^\]\\])*\]|\\.|.", re.DOTALL)
_RANGE = re.compile(r"(\\.|.)(?:-(\\.|.))?", re.DOTALL)
_STARS = ("*", "**", "**/")
# Paths come folder by folder, and most have only ASCII characters.
_CACHED_FOLDERS = 64
_CACHED_CHARACTERS = 128


class BadPattern(ValueError):  # noqa: N818
    """The pattern with this index is invalid."""

    def __init__(self, index: int) -> None:
        super().__init__("syntax error in pattern")
        self.index = index


class PathPatterns:
    """A state is an integer, whose bits are the steps that the text so far has reached."""

    def __init__(self, patterns: Iterable[str]) -> None:
        """Raise BadPattern if a pattern is invalid."""
        self._bits_by_step: dict[str, list[int]] = defaultdict(list)
        self._end_bits: list[int] = []
        self._size = 0
        for index, pattern in enumerate(patterns):
            # The search must stop at the first `[` without an end, as each reads the whole rest.
            for step in (found[0] for found in _STEP.finditer(pattern)):
                if step in ("[", "\\") or (step[0] == "[" and not _is_valid_class(step)):
                    raise BadPattern(index)
                self._bits_by_step[step].append(self._size)
                self._size += 1
            self._end_bits.append(self._size)
            self._size += 1
        self._ends = self._to_state(self._end_bits)
        self._stars = self._select(_STARS)
        self._start = self._skip_stars((self._ends << 1 | 1) & ((1 << self._size) - 1))
        self._masks_of = lru_cache(_CACHED_CHARACTERS)(self._compute_masks)
        self._enter = lru_cache(_CACHED_FOLDERS)(self._read_folder)

    def find_last(self, path: str) -> int | None:
        """Return the index of the last pattern that matches the path or one of its parents."""
        state, parents = self._read_path(path)
        found = state & self._ends | parents
        return bisect_left(self._end_bits, found.bit_length() - 1) if found else None

    def matches(self, path: str) -> bool:
        """Return True if a pattern matches the whole path."""
        return bool(self._read_path(path)[0] & self._ends)

    def may_match_below(self, folder: str) -> bool:
        """Return True if a pattern could match a whole path inside the folder."""
        return bool(self._enter(f"{folder}/")[0] & ~self._ends)

    def _read_path(self, path: str) -> tuple[int, int]:
        folder, slash, name = path.rpartition("/")
        state, parents = self._enter(folder + slash)
        return self._advance(state, name), parents

    def _read_folder(self, prefix: str) -> tuple[int, int]:
        """Return the state after a text such as "a/b/", and the ends that a and a/b reach."""
        state, parents = self._start, 0
        for name in prefix.split("/")[:-1]:
            state = self._advance(state, name)
            parents |= state & self._ends
            state = self._advance(state, "/")
        return state, parents

    def _advance(self, state: int, text: str) -> int:
        for char in text:
            if not state:
                break
            passes, stays, may_end = self._masks_of(char)
            state = self._skip_stars((state & passes) << 1 | state & may_end) | state & stays
        return state

    def _skip_stars(self, state: int) -> int:
        """Add the steps after each reached star. A carry runs through several stars in a row."""
        return ((state & self._stars) + self._stars) ^ self._stars | state

    def _compute_masks(self, char: str) -> tuple[int, int, int]:
        """Return the steps that match `char`, the stars that do, and those that can end with it."""
        passes = self._select(step for step in self._bits_by_step if _accepts(step, char))
        if char == "/":
            stays = self._select(["**", "**/"])
            return passes, stays, stays
        return passes, self._stars, self._select(["*", "**"])

    def _select(self, steps: Iterable[str]) -> int:
        return self._to_state(bit for step in steps for bit in self._bits_by_step.get(step, ()))

    def _to_state(self, bits: Iterable[int]) -> int:
        octets = bytearray(self._size // 8 + 1)
        for bit in bits:
            octets[bit // 8] |= 1 << bit % 8
        return int.from_bytes(octets, "little")


def _accepts(step: str, char: str) -> bool:
    if step == "?":
        return char != "/"
    if step[0] == "[":
        return any(low <= char <= high for low, high in _list_ranges(step)) != (step[1] == "^")
    return step not in _STARS and step[-1] == char


def _is_valid_class(step: str) -> bool:
    ranges = _list_ranges(step)
    return bool(ranges) and all(low <= high for low, high in ranges)


def _list_ranges(step: str) -> list[tuple[str, str]]:
    """Return the first and the last character of each range in a class such as `[^a-z_]`."""
    found = _RANGE.findall(step[1:-1].removeprefix("^"))
    return [(low[-1], (high or low)[-1]) for low, high in found]
