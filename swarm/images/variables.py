"""Tracks the values that ARG and ENV set in a Dockerfile, without running a build.

A variable that the Dockerfile doesn't set is unknown, because the base image may set it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm.images.dockerfile import (
    VALUES_TOO_LONG,
    DockerfileError,
    Instruction,
    expand,
    split_words,
)
from swarm.model.limits import DOCKERFILE_BYTES_MAX

# Matches a backslash escape, a variable reference, or a `${...}` form that we can't expand.
_SPECIAL = re.compile(r"\\.|\$\{(\w+)(?::[-+][^}$\\]*)?\}|\$(\w+)|\$\{", re.DOTALL)
# A stage copies the variables of its base. Each takes at least this much memory.
_ENTRY_BYTES = 32


class Variables:
    def __init__(self, build_args: Mapping[str, str], automatic: Mapping[str, str]) -> None:
        self._build_args = build_args
        self._before_first_stage = dict(automatic)
        self._values = self._before_first_stage
        self._values_by_stage: dict[str, dict[str, str]] = {}
        self._read_length = 0

    def apply(self, one: Instruction) -> None:
        """Update the variables. Call this on each instruction in turn."""
        if one.keyword == "FROM":
            words = one.split_flags()[1].lower().split() or [""]
            self._values = dict(self._values_by_stage.get(words[0], {}))
            self._count_read(len(self._values) * _ENTRY_BYTES)
            if len(words) == 3:
                self._values_by_stage[words[2]] = self._values
        elif one.keyword in ("ARG", "ENV"):
            for name, value in self._assignments(one).items():
                self._set(name, value)

    def expand(self, text: str) -> str | None:
        """Expand the variables in `text`.

        Return None if it uses an unknown variable, or an escape or `${...}` form that isn't
        supported.
        """
        for match in _SPECIAL.finditer(text):
            if match[0] != "\\$" and (match[1] or match[2]) not in self._values:
                return None
            self._count_read(len(self._values.get(match[1] or match[2], "")))
        return "$".join(expand(part, self._values) for part in text.split("\\$"))

    def _count_read(self, length: int) -> None:
        self._read_length += length
        if self._read_length > DOCKERFILE_BYTES_MAX:
            raise DockerfileError(1, VALUES_TOO_LONG)

    def _set(self, name: str, value: str | None) -> None:
        self._values.pop(name, None)
        if value is not None:
            self._values[name] = value

    def _assignments(self, one: Instruction) -> dict[str, str | None]:
        """Return the values that an ARG or ENV sets. None stands for an unknown value."""
        words = split_words(one.rest)
        if one.keyword == "ENV" and "=" not in words[0]:
            words = [f"{words[0]}={words[1]}" if len(words) == 2 else words[0]]
        # `split_words` strips single quotes and backslashes, so we can't tell whether a `$` was
        # escaped. In that case, treat the values as unknown.
        is_ambiguous = "$" in one.rest and re.search(r"['\\]", one.rest) is not None
        found: dict[str, str | None] = {}
        for name, equals, value in (word.partition("=") for word in words):
            found[name] = self.expand(value) if equals and not is_ambiguous else None
            if one.keyword == "ARG":
                default = found[name] if equals else self._before_first_stage.get(name)
                found[name] = self._build_args.get(name, default)
        return found
