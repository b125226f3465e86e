"""Parse Go's string, character and number literals."""

from __future__ import annotations

import re
import sys
from string import hexdigits, octdigits

_SIMPLE_ESCAPES = {
    "a": "\a",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
    "\\": "\\",
}
_HEX_ESCAPES = {"x": 2, "u": 4, "U": 8}
_INTEGER = re.compile(r"[+-]?(0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]+|[0-9]+(_[0-9]+)*)")
_MAX_DIGITS = 64
_INT64 = 2**63


def unquote(text: str) -> str:
    """Decode a quoted Go string or character. Raise ValueError for an invalid escape."""
    quote, body = text[0], text[1:-1]
    if quote == "`":
        return body.replace("\r", "")
    value: list[str] = []
    position = 0
    while position < len(body):
        if body[position] != "\\":
            value.append(body[position])
            position += 1
            continue
        char, position = _read_escape(body, position + 1, quote)
        value.append(char)
    return "".join(value)


def _read_escape(body: str, position: int, quote: str) -> tuple[str, int]:
    """Decode the escape sequence at `position`, and return its character and end offset."""
    letter = body[position : position + 1]
    if letter in _SIMPLE_ESCAPES:
        return _SIMPLE_ESCAPES[letter], position + 1
    if letter and letter == quote:
        return letter, position + 1
    if letter in _HEX_ESCAPES:
        start, base, length = position + 1, 16, _HEX_ESCAPES[letter]
    else:
        start, base, length = position, 8, 3
    digits = body[start : start + length]
    if len(digits) != length or not set(digits) <= set(hexdigits if base == 16 else octdigits):
        raise ValueError("invalid syntax")
    code = int(digits, base)
    # A surrogate can be neither printed nor stored in a message.
    if code > (sys.maxunicode if base == 16 else 0xFF) or 0xD800 <= code < 0xE000:
        raise ValueError("invalid syntax")
    return chr(code), start + length


def parse_number(text: str) -> int | float:
    """Parse a Go integer or float. Raise ValueError for bad syntax or overflow."""
    if len(text) > _MAX_DIGITS:
        raise ValueError("integer overflow")
    if _INTEGER.fullmatch(text):
        sign, digits = (-1, text[1:]) if text[0] == "-" else (1, text.lstrip("+"))
        if len(digits) > 1 and digits[0] == "0" and digits[1] in "01234567_":
            digits = "0o" + digits[1:].strip("_")
        try:
            number = sign * int(digits, 0)
        except ValueError as error:
            raise ValueError("illegal number syntax") from error
        if not -_INT64 <= number < _INT64:
            raise ValueError("integer overflow")
        return number
    try:
        return float(text)
    except ValueError as error:
        raise ValueError("illegal number syntax") from error
