"""Typed access to the keys of a Compose mapping.

A key that is never read is an error, unless unsupported.py lets us ignore it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from fractions import Fraction
from math import isfinite
from typing import TypeVar

from swarm.compose.errors import ComposeError
from swarm.compose.project import Note
from swarm.compose.specs.unsupported import IGNORED, Ignored, Refused, Rule, Rules
from swarm.compose.tree import (
    Mapping,
    Node,
    Plain,
    Scalar,
    as_listing,
    as_mapping,
    as_text,
    to_plain,
)
from swarm.model.docker.enum_names import EnumNames, Member
from swarm.model.quantities import parse_bytes, parse_cpus
from swarm.model.time.durations import NS_PER_HOUR, parse_duration

_T = TypeVar("_T")
_INT64_MIN, _INT64_MAX = -(2**63), 2**63 - 1
_MODE_MAX = 0o7777
_DAYS = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)([dw])")
_HOURS = {"d": 24, "w": 7 * 24}


class Fields:
    def __init__(self, node: Mapping, path: str) -> None:
        self.node = node
        self.path = path
        self._left = {k: v for k, v in node.entries.items() if not k.startswith("x-")}
        self._inner: list[tuple[str, Fields]] = []

    def pop_node(self, key: str) -> Node | None:
        """Mark the key as read and return its YAML node.

        Return None if the value is missing, null or an empty string.
        """
        node = self._left.pop(key, None)
        return None if isinstance(node, Scalar) and node.value in (None, "") else node

    def use_extension(self, key: str) -> None:
        """Let the other methods read a key that begins with x-. They ignore all other such keys."""
        if key in self.node.entries:
            self._left[key] = self.node.entries[key]

    def text(self, key: str) -> str:
        """Return the string at `key`, or "" if it is not set."""
        node = self.pop_node(key)
        return "" if node is None else as_text(node, self.path_of(key))

    def text_list(self, key: str) -> list[str]:
        listing = as_listing(self.pop_node(key), self.path_of(key))
        return [as_text(item, self.path_of(key)) for item in listing]

    def text_map(self, key: str) -> dict[str, str]:
        """Return the mapping of strings at `key`, with null values converted to ""."""
        mapping = as_mapping(self.pop_node(key), self.path_of(key))
        return {k: as_text(v, f"{self.path_of(key)}.{k}") for k, v in mapping.entries.items()}

    def integer(self, key: str, low: int = _INT64_MIN, high: int = _INT64_MAX) -> int | None:
        def parse_in_range(value: Plain) -> int:
            number = int(str(value).removesuffix(".0"))
            if not low <= number <= high:
                raise ValueError
            return number

        wanted = "an integer"
        if high != _INT64_MAX:
            wanted += f" from {low} to {high}"
        elif not low:
            wanted += ", 0 or more"
        return self._read_scalar(key, wanted, parse_in_range)

    def count(self, key: str, high: int = _INT64_MAX) -> int | None:
        """Return the value at `key` as an integer between 0 and `high`."""
        return self.integer(key, 0, high)

    def number(self, key: str) -> float | None:
        return self._read_scalar(key, "a number", _parse_finite)

    def boolean(self, key: str) -> bool | None:
        return self._read_scalar(key, "true or false", _as_bool)

    def duration_ns(self, key: str) -> int | None:
        return self._read_scalar(key, 'a duration such as "1m30s"', _parse_duration)

    def size_bytes(self, key: str) -> int | None:
        return self._read_scalar(key, 'a size such as "512M"', lambda v: parse_bytes(str(v)))

    def nano_cpus(self, key: str) -> int | None:
        return self._read_scalar(key, "a number of CPUs", _parse_cpus)

    def one_of(self, key: str, words: dict[str, _T]) -> _T | None:
        """Look up the key's value in `words`, in any case. Raise ComposeError if it is missing."""
        node = self.pop_node(key)
        if node is None:
            return None
        written = as_text(node, self.path_of(key))
        if written.lower() not in words:
            raise ComposeError(
                node.place, f"{self.path_of(key)} is {written}. Use one of {', '.join(words)}."
            )
        return words[written.lower()]

    def enum_value(self, key: str, names: EnumNames[Member]) -> Member:
        """Parse the value at `key` as an enum, defaulting to the enum's zero value."""
        return self.one_of(key, names.by_name) or names.value_of(names.name_of(0))

    def file_mode(self, key: str) -> int | None:
        """Return a file mode that is given as a YAML number or as an octal string."""
        return self._read_scalar(key, "a file's mode", _parse_mode)

    def section(self, key: str) -> Fields | None:
        """Return the nested mapping at `key`, wrapped in its own Fields object."""
        node = self.pop_node(key)
        if node is None:
            return None
        return self._add_child(key, node)

    def section_list(self, key: str) -> list[Fields]:
        """Return the list of nested mappings at `key`."""
        listing = as_listing(self.pop_node(key), self.path_of(key))
        return [self._add_child(key, item, f"[{number}]") for number, item in enumerate(listing)]

    def path_of(self, key: str) -> str:
        return f"{self.path}.{key}" if key else self.path

    def error(self, key: str, reason: str) -> ComposeError:
        return ComposeError(self.node.place_of(key), f"{self.path_of(key)} {reason}")

    def note(self, key: str, text: str, item: str = "") -> Note:
        """Return a note whose text starts with the key."""
        return Note(self.node.place_of(key), f"{key} {text}", item)

    def note_ignored(self, key: str, rule: Ignored = IGNORED, item: str = "") -> Note:
        """Return the note that a key is ignored, or only its option `item`."""
        return Note(self.node.place_of(key), rule.text, item or key)

    def unsupported(self, key: str, remedy: str, value: str = "") -> ComposeError:
        """Return the error for a key, or one of its values, that must not be ignored."""
        what = f"has {value}, which is" if value else "is"
        return self.error(key, f"{what} not supported, and ignoring it would be unsafe. {remedy}")

    def unread_notes(self, rules: Rules, prefix: str = "") -> list[Note]:
        """Return warnings for the keys that were never read, sorted by line number.

        Keys in nested mappings are included. Raise ComposeError unless `rules` lets us ignore them.
        """
        notes = [
            note
            for key in self._left
            for note in self._ignore_key(key, rules.get(prefix + key, Refused()))
        ]
        for key, inner in self._inner:
            notes += inner.unread_notes(rules, f"{prefix}{key}.")
        return sorted(notes, key=lambda note: note.place.line)

    def _ignore_key(self, key: str, rule: Rule) -> Iterator[Note]:
        node = self._left[key]
        if rule is None or not (node.text if isinstance(node, Scalar) else to_plain(node)):
            return
        if isinstance(rule, Ignored):
            if to_plain(node) is not False:
                yield self.note_ignored(key, rule)
        elif not isinstance(node, Scalar):
            raise self.unsupported(key, rule.remedy)
        elif re.fullmatch(rule.harmless, value := node.spelling or node.text):
            yield self.note_ignored(key)
        elif not re.fullmatch(rule.default, value):
            raise self.unsupported(key, rule.remedy, f"the value {value}")

    def ignore_rest(self) -> None:
        """Suppress the warnings and errors about this mapping's unread keys."""
        self._left.clear()

    def _add_child(self, key: str, node: Node, position: str = "") -> Fields:
        inner = Fields(as_mapping(node, self.path_of(key)), self.path_of(key) + position)
        self._inner.append((key, inner))
        return inner

    def _read_scalar(self, key: str, wanted: str, convert: Callable[[Plain], _T]) -> _T | None:
        node = self.pop_node(key)
        if node is None:
            return None
        if not isinstance(node, Scalar):
            raise ComposeError(node.place, f"{self.path_of(key)} must be {wanted}")
        try:
            return convert(node.value)
        except (ValueError, TypeError):
            raise ComposeError(
                node.place, f"{self.path_of(key)} is {node.text}, but it must be {wanted}"
            ) from None


def _parse_finite(value: Plain) -> float:
    number = float(str(value))
    if not isfinite(number):
        raise ValueError
    return number


def _parse_cpus(value: Plain) -> int:
    """Parse a number of CPUs. Compose takes more digits than the nine that `--cpus` allows."""
    nine_digits = re.fullmatch(r"([0-9]*\.[0-9]{9})[0-9]+", str(value))
    return (nine_digits and parse_cpus(nine_digits[1])) or parse_cpus(str(value))


def _parse_duration(value: Plain) -> int:
    """Parse a Go duration, extended with Compose's units for days and weeks."""

    def to_nanoseconds(match: re.Match[str]) -> str:
        return f"{int(Fraction(match[1]) * _HOURS[match[2]] * NS_PER_HOUR)}ns"

    return parse_duration(_DAYS.sub(to_nanoseconds, str(value)))


def _parse_mode(value: Plain) -> int:
    mode = value if isinstance(value, int) else int(str(value), 8)
    if not 0 <= mode <= _MODE_MAX:
        raise ValueError
    return mode


def _as_bool(value: Plain) -> bool:
    if isinstance(value, bool):
        return value
    word = str(value).lower()
    if word in ("true", "yes", "on", "y", "1"):
        return True
    if word in ("false", "no", "off", "n", "0"):
        return False
    raise ValueError(word)
