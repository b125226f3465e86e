"""Variable interpolation in the values of a Compose file.

The supported forms are $X, ${X}, ${X:-default}, ${X-default}, ${X:?error}, ${X?error}, ${X:+other},
${X+other} and $$. Keys are not interpolated. Defaults may contain variables themselves.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field, replace

from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Listing, Mapping, Node, Scalar

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATORS = (":-", ":?", ":+", "-", "?", "+")
_BRACE = re.compile(r"[{}]")
_VARIABLE_BRACE = re.compile(r"\$\{|\}")
_DEPTH_MAX = 30
# Cap the size of interpolated text, since nested variables could otherwise exhaust memory.
CHARACTERS_MAX = 4 << 20


class MissingVariableError(ValueError):
    """A variable required by ${X:?message} is not set."""


class InvalidTemplateError(ValueError):
    """A ${...} expression is malformed."""


class TooLongError(ValueError):
    """Interpolation has produced more than CHARACTERS_MAX characters."""

    def __init__(self) -> None:
        super().__init__(
            f"the variables in this file expand to more than {CHARACTERS_MAX >> 20} MiB"
        )


def substitute(
    text: str, variables: Variables[str, str], unset: Callable[[str], object], depth: int = 0
) -> str:
    """Interpolate `text`, calling `unset` for each variable without a value or default.

    Raise MissingVariableError, InvalidTemplateError or TooLongError.
    """
    if "$" not in text:
        return text
    if depth > _DEPTH_MAX:
        raise InvalidTemplateError(text)
    parts: list[str] = []
    start = size = 0
    while (dollar := text.find("$", start)) >= 0:
        parts.append(text[start:dollar])
        after = dollar + 1
        if text.startswith("$", after):
            parts.append("$")
            start = after + 1
        elif text.startswith("{", after):
            end = _closing_brace(text, dollar)
            parts.append(_expand_braced(text[after + 1 : end], variables, unset, depth))
            start = end + 1
        elif match := _NAME.match(text, after):
            parts.append(_look_up(match[0], variables, unset))
            start = match.end()
        else:
            # A "$" that doesn't start a variable is kept as is, for example in $(date).
            parts.append("$")
            start = after
        size += len(parts[-1])
        if size > CHARACTERS_MAX:
            raise TooLongError
    return "".join([*parts, text[start:]])


def _closing_brace(text: str, dollar: int) -> int:
    """Return the index of the brace that closes the "${" at `dollar`.

    A default may contain pairs of braces, as JSON does. If they don't pair up, only "${" opens one.
    """
    for pattern in (_BRACE, _VARIABLE_BRACE):
        depth = 0
        for brace in pattern.finditer(text, dollar):
            depth += -1 if brace[0] == "}" else 1
            if not depth:
                return brace.start()
    raise InvalidTemplateError(text)


def _expand_braced(
    inner: str, variables: Variables[str, str], unset: Callable[[str], object], depth: int
) -> str:
    match = _NAME.match(inner)
    if match is None:
        raise InvalidTemplateError("${" + inner + "}")
    name, rest = match[0], inner[match.end() :]
    if not rest:
        return _look_up(name, variables, unset)
    operator = next((o for o in _OPERATORS if rest.startswith(o)), None)
    if operator is None:
        raise InvalidTemplateError("${" + inner + "}")

    def expand_operand() -> str:
        return substitute(rest[len(operator) :], variables, unset, depth + 1)

    value = variables.get(name)
    there = value is not None and (value != "" or not operator.startswith(":"))
    match operator[-1]:
        case "-":
            return value if there and value is not None else expand_operand()
        case "+":
            return expand_operand() if there else ""
        case _:
            if there and value is not None:
                return value
            said = f"required variable {name} is missing a value"
            message = expand_operand()
            raise MissingVariableError(f"{said}: {message}" if message else said)


def _look_up(name: str, variables: Variables[str, str], unset: Callable[[str], object]) -> str:
    value = variables.get(name)
    if value is None:
        unset(name)
        return ""
    return value


@dataclass(slots=True)
class Interpolator:
    """Expands variables in a YAML tree and records where undefined variables are first used."""

    variables: Variables[str, str]
    unset: dict[str, Place] = field(default_factory=dict[str, Place])
    _characters: int = 0

    def expand_tree(self, node: Node, path: str = "") -> Node:
        """Return the tree with all its strings interpolated, or raise ComposeError."""
        if isinstance(node, Mapping):
            entries = {
                key: self.expand_tree(value, f"{path}.{key}" if path else key)
                for key, value in node.entries.items()
            }
            return replace(node, entries=entries)
        if isinstance(node, Listing):
            items = tuple(
                self.expand_tree(item, f"{path}[{n}]") for n, item in enumerate(node.items)
            )
            return replace(node, items=items)
        return self._expand_scalar(node, path)

    def _expand_scalar(self, node: Scalar, path: str) -> Scalar:
        if not isinstance(node.value, str) or "$" not in node.value:
            return node
        try:
            value = substitute(
                node.value, self.variables, lambda name: self.unset.setdefault(name, node.place)
            )
            self._characters += len(value)
            if self._characters > CHARACTERS_MAX:
                raise TooLongError
            return replace(node, value=value)
        except TooLongError as error:
            raise ComposeError(node.place, str(error)) from None
        except MissingVariableError as error:
            raise ComposeError(node.place, f"{path}: {error}") from None
        except InvalidTemplateError:
            raise ComposeError(
                node.place, f"invalid interpolation format for {path}. Write a literal $ as $$."
            ) from None
