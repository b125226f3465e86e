"""Go's Sprint, Sprintln and Sprintf for JSON-like values, with a limit on output size.

As in Go's fmt package, a verb that doesn't suit its value prints a marker such as `%!d(string=hi)`
instead of raising an error.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from swarm.model.gotemplate import values
from swarm.model.gotemplate.errors import TemplateError
from swarm.model.text import quote

MAX_WIDTH = 1_000_000
_MAX_DEPTH = 100
_FLAGS = re.compile("[-+# 0]*")
_DIGITS = re.compile("[0-9]*")
_INTEGER_BASES = {"d": "d", "b": "b", "o": "o", "x": "x", "X": "X"}
_PREFIXES = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}


class Directive(NamedTuple):
    """One printf directive, such as `%-8.2f`, split into its parts."""

    verb: str
    flags: str = ""
    width: int = 0
    precision: int | None = None


PLAIN = Directive("v")


class Formatter:
    """Formats values, and raises TemplateError once the output exceeds `limit` characters."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._used = 0

    def sprint(self, *operands: Any) -> str:
        """Concatenate the operands, adding a space between two non-strings (fmt.Sprint)."""
        pieces: list[str] = []
        previous_is_text = True
        for operand in operands:
            is_text = isinstance(operand, str)
            if pieces and not is_text and not previous_is_text:
                pieces.append(" ")
            pieces.append(self.format(operand))
            previous_is_text = is_text
        return "".join(pieces)

    def sprintln(self, *operands: Any) -> str:
        """Join the operands with spaces and append a newline (fmt.Sprintln)."""
        return " ".join([self.format(operand) for operand in operands]) + "\n"

    def sprintf(self, template: str, *operands: Any) -> str:
        """Format the operands according to a printf format string (fmt.Sprintf)."""
        return _Printf(self, template, operands).render()

    def format(self, value: Any, directive: Directive = PLAIN, depth: int = 0) -> str:
        """Format one value. For a list or map, the directive applies to each element."""
        if depth > _MAX_DEPTH:
            raise TemplateError(f"value nested deeper than {_MAX_DEPTH}")
        if isinstance(value, bytes) and directive.verb in "sqxX":
            return self.count_text(_pad_text(_format_bytes(value, directive), directive))
        if values.is_sequence(value) and directive.verb != "T":
            return self._format_list(value, directive, depth)
        if values.is_mapping(value) and directive.verb != "T":
            return self._format_map(value, directive, depth)
        if depth and values.is_nil(value):
            return self.count_text("<nil>")
        return self.count_text(_pad_text(_format_scalar(value, directive), directive))

    def count_text(self, text: str) -> str:
        """Count `text` against the output limit and return it."""
        self.reserve_chars(len(text))
        return text

    def reserve_chars(self, characters: int) -> None:
        """Count this many characters against the output limit, and fail if it is exceeded."""
        self._used += characters
        if self._used > self._limit:
            raise TemplateError(f"output is longer than {self._limit} characters")

    def _format_list(self, value: Any, directive: Directive, depth: int) -> str:
        items = [self.format(item, directive, depth + 1) for item in values.as_sequence(value)]
        self.reserve_chars(2 + len(items))
        if _is_go_syntax(directive):
            return f"[]interface {{}}{{{', '.join(items)}}}"
        return f"[{' '.join(items)}]"

    def _format_map(self, value: Any, directive: Directive, depth: int) -> str:
        items = [
            f"{self.format(key, directive, depth + 1)}:{self.format(item, directive, depth + 1)}"
            for key, item in values.sorted_items(values.as_mapping(value))
        ]
        self.reserve_chars(5 + 2 * len(items))
        if _is_go_syntax(directive):
            return f"map[string]interface {{}}{{{', '.join(items)}}}"
        return f"map[{' '.join(items)}]"


class _Printf:
    """The state of one pass over a printf format string."""

    def __init__(self, formatter: Formatter, template: str, operands: Sequence[Any]) -> None:
        self._formatter = formatter
        self._template = template
        self._operands = operands
        self._position = 0
        self._next_operand = 0
        self._reordered = False

    def render(self) -> str:
        pieces: list[str] = []
        while self._position < len(self._template):
            percent = self._template.find("%", self._position)
            end = len(self._template) if percent < 0 else percent
            pieces.append(self._formatter.count_text(self._template[self._position : end]))
            self._position = end
            if percent >= 0:
                self._position += 1
                pieces.append(self._run_directive())
        if not self._reordered and self._next_operand < len(self._operands):
            extra = self._operands[self._next_operand :]
            shown = ", ".join(self._describe_extra(operand) for operand in extra)
            pieces.append(f"%!(EXTRA {shown})")
        return "".join(pieces)

    def _run_directive(self) -> str:
        flags = "".join(dict.fromkeys(self._read_run(_FLAGS)))
        good_index = self._read_index()
        width, flags = self._read_width(flags)
        precision = None
        if self._peek() == ".":
            self._position += 1
            good_index = self._read_index() and good_index
            precision = self._read_number() or 0
        good_index = self._read_index() and good_index
        verb = self._peek()
        self._position += 1
        if not verb:
            return "%!(NOVERB)"
        if verb == "%":
            return self._formatter.count_text("%")
        if not good_index:
            return self._formatter.count_text(f"%!{verb}(BADINDEX)")
        if self._next_operand >= len(self._operands):
            return self._formatter.count_text(f"%!{verb}(MISSING)")
        operand = self._operands[self._next_operand]
        self._next_operand += 1
        return self._formatter.format(operand, Directive(verb, flags, width, precision))

    def _read_width(self, flags: str) -> tuple[int, str]:
        if self._peek() != "*":
            return self._read_number() or 0, flags
        self._position += 1
        if self._next_operand >= len(self._operands):
            return 0, flags
        width = self._operands[self._next_operand]
        self._next_operand += 1
        if not isinstance(width, int) or abs(width) > MAX_WIDTH:
            return 0, flags
        return abs(width), flags + "-" if width < 0 else flags

    def _read_number(self) -> int | None:
        digits = self._read_run(_DIGITS)
        return min(int(digits[:8]), MAX_WIDTH) if digits else None

    def _read_run(self, pattern: re.Pattern[str]) -> str:
        found = pattern.match(self._template, self._position)
        run = found[0] if found else ""
        self._position += len(run)
        return run

    def _read_index(self) -> bool:
        """Read an optional argument index such as `[2]`. Return False if it is invalid."""
        if self._peek() != "[":
            return True
        self._reordered = True
        self._position += 1
        number = self._read_number()
        closed = self._peek() == "]"
        self._position += closed
        if number is None or not closed or not 1 <= number <= len(self._operands):
            return False
        self._next_operand = number - 1
        return True

    def _peek(self) -> str:
        return self._template[self._position : self._position + 1]

    def _describe_extra(self, operand: Any) -> str:
        if values.is_nil(operand):
            return "<nil>"
        return f"{values.type_name(operand)}={self._formatter.format(operand)}"


def _is_go_syntax(directive: Directive) -> bool:
    return directive.verb == "v" and "#" in directive.flags


def _format_scalar(value: Any, directive: Directive) -> str:
    """Format a scalar value without padding."""
    if directive.verb == "T":
        return values.type_name(value)
    if values.is_nil(value):
        return "<nil>" if directive.verb == "v" else f"%!{directive.verb}(<nil>)"
    text: str | None = None
    if isinstance(value, values.Stringer) and directive.verb in "sv":
        value = str(value)
    if isinstance(value, bool):
        text = _format_bool(value, directive)
    elif isinstance(value, int):
        text = _format_int(value, directive)
    elif isinstance(value, float):
        text = _format_float(value, directive)
    elif isinstance(value, str):
        text = _format_string(value, directive)
    elif directive.verb == "v":
        text = str(value)
    if text is None:
        return f"%!{directive.verb}({values.type_name(value)}={_format_scalar(value, PLAIN)})"
    return text


def _format_bool(value: bool, directive: Directive) -> str | None:
    return str(value).lower() if directive.verb in "tv" else None


def _format_int(value: int, directive: Directive) -> str | None:
    verb = "d" if directive.verb == "v" else directive.verb
    if verb in _INTEGER_BASES:
        digits = format(abs(value), _INTEGER_BASES[verb])
        prefix = _PREFIXES.get(verb, "") if "#" in directive.flags else ""
        if directive.precision is not None:
            digits = digits.zfill(directive.precision)
            directive = directive._replace(flags=directive.flags.replace("0", ""))
        return _add_sign(value < 0, prefix + digits, directive)
    if verb not in "cqU":
        return None
    char = chr(value) if 0 <= value < 0x110000 and not 0xD800 <= value < 0xE000 else "\ufffd"
    if verb == "U":
        return f"U+{value:04X}"
    return char if verb == "c" else f"'{_escape_rune(char)}'"


def _escape_rune(char: str) -> str:
    if char == "'":
        return "\\'"
    return char if char == '"' else quote(char)[1:-1]


def _format_float(value: float, directive: Directive) -> str | None:
    verb = directive.verb
    if verb in "vg" or verb == "G":
        text = values.float_text(abs(value), directive.precision)
    elif verb in "feEF":
        precision = 6 if directive.precision is None else directive.precision
        text = f"{abs(value):.{min(precision, 400)}{verb}}"
    else:
        return None
    return _add_sign(str(value).startswith("-"), text, directive)


def _add_sign(negative: bool, text: str, directive: Directive) -> str:
    sign = "-" if negative else "+" if "+" in directive.flags else ""
    if not sign and " " in directive.flags:
        sign = " "
    if "0" in directive.flags and "-" not in directive.flags:
        text = text.zfill(directive.width - len(sign))
    return sign + text


def _format_string(value: str, directive: Directive) -> str | None:
    verb = directive.verb
    text = value if directive.precision is None else value[: directive.precision]
    if verb == "q" or _is_go_syntax(directive):
        return quote(text)
    if verb in "xX":
        digits = text.encode("utf-8", "surrogatepass").hex()
        return digits.upper() if verb == "X" else digits
    return text if verb in "sv" else None


def _format_bytes(value: bytes, directive: Directive) -> str:
    """Format bytes as hex digits or as UTF-8 text, depending on the verb."""
    if directive.verb in "xX":
        return value.hex().upper() if directive.verb == "X" else value.hex()
    text = value.decode("utf-8", "replace")
    return quote(text) if directive.verb == "q" else text


def _pad_text(text: str, directive: Directive) -> str:
    if "-" in directive.flags:
        return text.ljust(directive.width)
    return text.rjust(directive.width)
