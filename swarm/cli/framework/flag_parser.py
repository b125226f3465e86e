"""Splits a command line into flags and arguments like pflag, Docker's flag library.

Unlike click's parser, it accepts `-f=value`, `--detach=false`, `-dq=false` and values that start
with a dash, and it uses pflag's error messages. See the syntax section of github.com/spf13/pflag.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple


class FlagError(Exception):
    """A flag is unknown or is missing its value. The message matches Docker's."""


class UnsupportedFlagError(FlagError):
    """Docker has this flag, but swarmctl doesn't."""


class UnknownFlagError(FlagError):
    """Raised for an unrecognized long flag."""

    def __init__(self, name: str) -> None:
        super().__init__(f"unknown flag: {name}")
        self.name = name


class FlagSpec(NamedTuple):
    """Describes a flag to the parser, including whether it takes a value."""

    key: str
    is_bool: bool = False
    supported: bool = True


class ParsedLine(NamedTuple):
    """A command line split into ordered (flag, value) pairs and positional arguments."""

    flags: list[tuple[FlagSpec, str]]
    arguments: list[str]


def parse_line(
    line: Sequence[str], specs: Mapping[str, FlagSpec], *, interspersed: bool
) -> ParsedLine:
    """Parse a command line, or raise FlagError.

    `specs` maps each spelling ("--name", "-n") to its flag. Unless `interspersed` is set, flag
    parsing stops at the first argument.
    """
    parsed = ParsedLine(flags=[], arguments=[])
    rest = list(reversed(line))
    while rest:
        word = rest.pop()
        if word == "--":
            parsed.arguments.extend(reversed(rest))
            break
        if word.startswith("--"):
            _long_flag(word, rest, specs, parsed)
        elif word.startswith("-") and len(word) > 1:
            _short_flags(word, rest, specs, parsed)
        else:
            parsed.arguments.append(word)
            if not interspersed:
                parsed.arguments.extend(reversed(rest))
                break
    return parsed


def _long_flag(
    word: str, rest: list[str], specs: Mapping[str, FlagSpec], parsed: ParsedLine
) -> None:
    name, equals, value = word.partition("=")
    if len(name) == 2 or name[2] == "-":
        raise FlagError(f"bad flag syntax: {word}")
    spec = specs.get(name)
    if spec is None:
        raise UnknownFlagError(name)
    _require_supported(spec, name)
    if equals:
        parsed.flags.append((spec, value))
    elif spec.is_bool:
        parsed.flags.append((spec, "true"))
    elif rest:
        parsed.flags.append((spec, rest.pop()))
    else:
        raise FlagError(f"flag needs an argument: {name}")


def _short_flags(
    word: str, rest: list[str], specs: Mapping[str, FlagSpec], parsed: ParsedLine
) -> None:
    """Parse one group of short flags, such as `-dq`, `-fvalue`, `-f=value` or `-d=false`."""
    letters = word[1:]
    while letters:
        letter, letters = letters[0], letters[1:]
        spec = specs.get(f"-{letter}")
        if spec is None:
            raise FlagError(f"unknown shorthand flag: '{letter}' in {word}")
        _require_supported(spec, f"-{letter}")
        if letters.startswith("=") and len(letters) > 1:
            parsed.flags.append((spec, letters[1:]))
            return
        if spec.is_bool:
            parsed.flags.append((spec, "true"))
        elif letters:
            parsed.flags.append((spec, letters))
            return
        elif rest:
            parsed.flags.append((spec, rest.pop()))
        else:
            raise FlagError(f"flag needs an argument: '{letter}' in {word}")


def _require_supported(spec: FlagSpec, name: str) -> None:
    if not spec.supported:
        raise UnsupportedFlagError(f"{name} is not supported yet")
