"""Variable interpolation in the values of a Compose file.

The supported forms are $X, ${X}, ${X:-default}, ${X-default}, ${X:?error}, ${X?error}, ${X:+other},
${X+other} and $$. Keys are not interpolated. Defaults may contain variables themselves.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice

from swarm.compose.errors import ComposeError, Gap, GapKind, Place
from swarm.compose.tree import Listing, Mapping, Node, Scalar, format_path

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATORS = (":-", ":?", ":+", "-", "?", "+")
_BRACE = re.compile(r"[{}]")
_VARIABLE_BRACE = re.compile(r"\$\{|\}")
# Passwords rarely have braces, and never around the whole text or next to a separator.
_BRACED = r"\$\{(\w++)(?::?\?[^}]{0,200})?\}"
_SEPARATE_VARIABLE = re.compile(rf"(?<![^\s=:/\"',])(?={_BRACED}(?![^\s=:/\"',@.]))")
_WHOLE_VARIABLE = re.compile(f"^{_BRACED}$")
_DEPTH_MAX = 30
# One gap is enough to refuse a value, and an error names only a few.
GAPS_MAX = 20
# Cap the size of interpolated text, since nested variables could otherwise exhaust memory.
CHARACTERS_MAX = 4 << 20

_OnUnset = Callable[[tuple[str, GapKind]], object]


class MissingVariableError(ValueError):
    """A variable required by ${X:?message} is not set."""

    def __init__(self, name: str, message: str) -> None:
        said = f"required variable {name} is missing a value"
        super().__init__(f"{said}: {message}" if message else said)
        self.name = name


class InvalidTemplateError(ValueError):
    """A ${...} expression is malformed."""


class TooLongError(ValueError):
    """Interpolation has produced more than CHARACTERS_MAX characters."""

    def __init__(self) -> None:
        super().__init__(
            f"the variables in this file expand to more than {CHARACTERS_MAX >> 20} MiB"
        )


def substitute(text: str, variables: Variables[str, str], unset: _OnUnset) -> str:
    """Interpolate `text`, calling `unset` for each variable without a value or default.

    Raise MissingVariableError, InvalidTemplateError or TooLongError.
    """
    return _Template(text, variables, unset).expand_part(0, len(text), 0)


class _Template:
    """A text with variables. Its methods take positions, so that nested defaults copy nothing."""

    def __init__(self, text: str, variables: Variables[str, str], unset: _OnUnset) -> None:
        self._text, self._variables, self._unset = text, variables, unset
        # A default may contain pairs of braces, as JSON does. If they don't pair up, only "${"
        # opens one.
        self._pairings = [_pair_braces(text, pattern) for pattern in (_BRACE, _VARIABLE_BRACE)]

    def expand_part(self, start: int, end: int, depth: int) -> str:
        text, parts, size = self._text, list[str](), 0
        while (dollar := text.find("$", start, end)) >= 0:
            if depth > _DEPTH_MAX:
                raise InvalidTemplateError
            parts.append(text[start:dollar])
            after = dollar + 1
            if text.startswith("$", after, end):
                parts.append("$")
                start = after + 1
            elif text.startswith("{", after, end):
                closing = self._find_closing(after, end)
                parts.append(self._expand_braced(after + 1, closing, depth))
                start = closing + 1
            elif match := _NAME.match(text, after, end):
                parts.append(_look_up(match[0], self._variables, self._unset))
                start = match.end()
            else:
                # A "$" that doesn't start a variable is kept as is, for example in $(date).
                parts.append("$")
                start = after
            size += len(parts[-1])
            if size > CHARACTERS_MAX:
                raise TooLongError
        return "".join([*parts, text[start:end]])

    def _find_closing(self, opening: int, end: int) -> int:
        for closing_by_opening in self._pairings:
            if (closing := closing_by_opening.get(opening, end)) < end:
                return closing
        raise InvalidTemplateError

    def _expand_braced(self, start: int, end: int, depth: int) -> str:
        if (match := _NAME.match(self._text, start, end)) is None:
            raise InvalidTemplateError
        name, after = match[0], match.end()
        if after == end:
            return _look_up(name, self._variables, self._unset)
        operator = next((one for one in _OPERATORS if self._text.startswith(one, after, end)), None)
        if operator is None:
            raise InvalidTemplateError
        expand_operand = partial(self.expand_part, after + len(operator), end, depth + 1)
        value = self._variables.get(name)
        there = value is not None and (value != "" or not operator.startswith(":"))
        match operator[-1]:
            case "-":
                return value if there and value is not None else expand_operand()
            case "+":
                if value is None:
                    self._unset((name, GapKind.CONDITION))
                return expand_operand() if there else ""
            case _:
                if there and value is not None:
                    return value
                raise MissingVariableError(name, expand_operand())


def _pair_braces(text: str, pattern: re.Pattern[str]) -> dict[int, int]:
    """Map the index of each "{" that the pattern finds to that of the brace that closes it."""
    closing_by_opening: dict[int, int] = {}
    unclosed: list[int] = []
    for brace in pattern.finditer(text):
        if brace[0] != "}":
            unclosed.append(brace.end() - 1)
        elif unclosed:
            closing_by_opening[unclosed.pop()] = brace.start()
    return closing_by_opening


def _look_up(name: str, variables: Variables[str, str], unset: _OnUnset) -> str:
    value = variables.get(name)
    if value is None:
        unset((name, GapKind.VARIABLE))
        return ""
    return value


class PartialText(str):
    """The value of a variable in an env file, in which other variables aren't set."""

    __slots__ = ("gaps",)
    gaps: tuple[Gap, ...]


def with_gaps(text: str, gaps: tuple[Gap, ...]) -> str:
    if not gaps:
        return text
    marked = PartialText(text)
    marked.gaps = gaps
    return marked


def gaps_of(value: str | None) -> tuple[Gap, ...]:
    return value.gaps if isinstance(value, PartialText) else ()


def to_scalar(value: str, place: Place) -> Scalar:
    """Return the node for a variable's value."""
    gaps = gaps_of(value)
    return Scalar(str(value), place if gaps == place.gaps else replace(place, gaps=gaps))


class _WatchedVariables(Variables[str, str]):
    """Collects the gaps of the values that are read."""

    def __init__(self, variables: Variables[str, str]) -> None:
        self._variables = variables
        self.gaps: dict[Gap, None] = {}

    def __getitem__(self, name: str) -> str:
        self.gaps |= dict.fromkeys(gaps_of(value := self._variables[name]))
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)


def expand_value(
    text: str, variables: Variables[str, str], place: Place, key: str, unset: dict[str, Place]
) -> str:
    """Interpolate the value of a key, and record its unset variables in `unset` for a note.

    The result knows its gaps. Raise ComposeError, InvalidTemplateError or TooLongError.
    """
    watched, names = _WatchedVariables(variables), dict[tuple[str, GapKind], None]()
    try:
        value = substitute(text, watched, names.setdefault)
    except MissingVariableError as error:
        hidden = "a required variable after $ is missing a value. Write a literal $ as $$."
        reason = error if _is_surely_variable(error.name, text) else hidden
        raise ComposeError(place, f"{key}: {reason}") from None
    gaps = dict.fromkeys(
        Gap(place, key, name if _is_surely_variable(name, text) else "", kind)
        for name, kind in islice(names, GAPS_MAX)
    )
    for gap in (one for one in gaps if one.kind is GapKind.VARIABLE):
        unset.setdefault(gap.variable or f"the one after $ in {key.rpartition('.')[2]}", place)
    return with_gaps(value, (*gaps, *watched.gaps)[:GAPS_MAX])


def _is_surely_variable(name: str, text: str) -> bool:
    """Return False if the name may be the part of a password that follows its $."""
    if name.isupper() and ("_" in name or f"${{{name}:?" in text or f"${{{name}:+" in text):
        return f"${{{name}" in text
    pattern = _SEPARATE_VARIABLE if name.isupper() else _WHOLE_VARIABLE
    return name in pattern.findall(text)


@dataclass(slots=True)
class Interpolator:
    """Expands variables in a YAML tree and records where undefined variables are first used."""

    variables: Variables[str, str]
    unset: dict[str, Place] = field(default_factory=dict[str, Place])
    _characters: int = 0

    def expand_tree(self, node: Node, path: tuple[str | int, ...] = ()) -> Node:
        """Return the tree with all its strings interpolated, or raise ComposeError."""
        if isinstance(node, Mapping):
            entries = {k: self.expand_tree(value, (*path, k)) for k, value in node.entries.items()}
            return Mapping(entries, node.place, node.tag, node.keys)
        if isinstance(node, Listing):
            items = tuple(self.expand_tree(item, (*path, n)) for n, item in enumerate(node.items))
            return Listing(items, node.place, node.tag)
        is_template = isinstance(node.value, str) and "$" in node.value
        return self._expand_scalar(node, format_path(path)) if is_template else node

    def _expand_scalar(self, node: Scalar, path: str) -> Scalar:
        try:
            value = expand_value(node.text, self.variables, node.place, path, self.unset)
            self._characters += max(len(value), len(node.text))
            if self._characters > CHARACTERS_MAX:
                raise TooLongError
            return replace(node, value=str(value), place=replace(node.place, gaps=gaps_of(value)))
        except TooLongError as error:
            raise ComposeError(node.place, str(error)) from None
        except InvalidTemplateError:
            raise ComposeError(
                node.place, f"invalid interpolation format for {path}. Write a literal $ as $$."
            ) from None
