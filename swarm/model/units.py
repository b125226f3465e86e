"""Parse and format durations, sizes and CPU shares in Docker's notation.

The parsers raise ValueError with the same messages as Docker's client.
Sources: Go's `time.ParseDuration`, docker/go-units, docker/cli `opts.NanoCPUs`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from unicodedata import east_asian_width

NS_PER_US = 1_000
NS_PER_MS = 1_000_000
NS_PER_SECOND = 1_000_000_000
NS_PER_MINUTE = 60 * NS_PER_SECOND
NS_PER_HOUR = 60 * NS_PER_MINUTE

NANO_CPUS = 1_000_000_000
"""The number of nano-CPUs in one CPU."""

# Docker and swarmctl show this many characters of an ID. They are a container's default hostname.
SHORT_ID_LENGTH = 12

_INT64_MAX = 2**63 - 1
_DURATION_UNITS = {
    "ns": 1,
    "us": NS_PER_US,
    "µs": NS_PER_US,  # Go accepts both the micro sign and the Greek letter mu.
    "μs": NS_PER_US,
    "ms": NS_PER_MS,
    "s": NS_PER_SECOND,
    "m": NS_PER_MINUTE,
    "h": NS_PER_HOUR,
}
_DURATION_PART = r"([0-9]*)(\.[0-9]*)?([^0-9.]*)"
_SIZE = r"([0-9]+(?:\.[0-9]+)?) ?(?:([kmgtp])(?:i?b)?|b)?"
_SIZE_PREFIXES = "kmgtp"
_BINARY_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB", "ZiB", "YiB")
_DECIMAL_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB", "ZB", "YB")
_RATIONAL = r"[+-]?([0-9]+/[0-9]+|([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,4})?)"
_LONGEST_NUMBER = 64


def quote(text: str) -> str:
    """Quote and escape a string like Go's `strconv.Quote`."""
    escapes = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\t": "\\t", "\r": "\\r"}
    escapes |= {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\v": "\\v"}
    return '"' + "".join(escapes.get(c) or _escape_char(c) for c in text) + '"'


def parse_duration(text: str) -> int:
    """Parse a Go duration such as "10s", "1m30s" or "-1.5h" into nanoseconds.

    Raise ValueError with Go's message, such as `time: missing unit in duration "10"`.
    """
    invalid = f"time: invalid duration {quote(text)}"
    sign = -1 if text.startswith("-") else 1
    rest = text[1:] if text[:1] in ("+", "-") else text
    if rest == "0":
        return 0
    if not rest:
        raise ValueError(invalid)
    total = 0
    while rest:
        part = re.match(_DURATION_PART, rest)
        assert part is not None, "the pattern matches the empty text"
        whole, fraction, unit = part[1], part[2] or "", part[3]
        if (not whole and not fraction[1:]) or len(whole) > _LONGEST_NUMBER:
            raise ValueError(invalid)
        if not unit:
            raise ValueError(f"time: missing unit in duration {quote(text)}")
        if unit not in _DURATION_UNITS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        scale = _DURATION_UNITS[unit]
        digits = fraction[1:_LONGEST_NUMBER]
        total += int(whole or "0") * scale
        total += int(digits or "0") * scale // 10 ** len(digits)
        if total > _INT64_MAX:
            raise ValueError(invalid)
        rest = rest[part.end() :]
    return sign * total


def format_duration(duration_ns: int) -> str:
    """Format a duration as Go does, for example "1.5ms", "1m30s" or "1h2m3.5s"."""
    if duration_ns == 0:
        return "0s"
    sign, ns = ("-", -duration_ns) if duration_ns < 0 else ("", duration_ns)
    if ns < NS_PER_US:
        return f"{sign}{ns}ns"
    if ns < NS_PER_MS:
        return f"{sign}{_with_fraction(ns, NS_PER_US)}µs"
    if ns < NS_PER_SECOND:
        return f"{sign}{_with_fraction(ns, NS_PER_MS)}ms"
    minutes, rest = divmod(ns, NS_PER_MINUTE)
    hours, minutes = divmod(minutes, 60)
    text = f"{_with_fraction(rest, NS_PER_SECOND)}s"
    if hours:
        return f"{sign}{hours}h{minutes}m{text}"
    return f"{sign}{minutes}m{text}" if minutes else f"{sign}{text}"


def human_duration(duration_ns: int) -> str:
    """Format an approximate duration as Docker does, such as "About a minute"."""
    seconds = duration_ns // NS_PER_SECOND
    if seconds < 1:
        return "Less than a second"
    if seconds == 1:
        return "1 second"
    if seconds < 60:
        return f"{seconds} seconds"
    minutes = seconds // 60
    if minutes == 1:
        return "About a minute"
    if minutes < 60:
        return f"{minutes} minutes"
    hours = (duration_ns + NS_PER_HOUR // 2) // NS_PER_HOUR
    if hours == 1:
        return "About an hour"
    for limit_hours, unit_hours, unit in (
        (48, 1, "hours"),
        (24 * 7 * 2, 24, "days"),
        (24 * 30 * 2, 24 * 7, "weeks"),
        (24 * 365 * 2, 24 * 30, "months"),
    ):
        if hours < limit_hours:
            return f"{hours // unit_hours} {unit}"
    return f"{duration_ns // NS_PER_HOUR // 24 // 365} years"


def parse_bytes(text: str) -> int:
    """Parse a size in binary units, such as "512m" or "64KiB" (go-units RAMInBytes)."""
    from fractions import Fraction  # This is slow to import, and most commands don't need it.

    match = re.fullmatch(_SIZE, text, re.IGNORECASE | re.ASCII)
    if match is None or len(text) > _LONGEST_NUMBER:
        raise ValueError(f"invalid size: '{text}'")
    number, prefix = match[1], (match[2] or "").lower()
    scale = 1024 ** (_SIZE_PREFIXES.index(prefix) + 1) if prefix else 1
    size = int(Fraction(number) * scale)
    if size > _INT64_MAX:
        raise ValueError(f"invalid size: '{text}'")
    return size


def bytes_size(size: float) -> str:
    """Format a size in binary units, such as "1.5GiB" (go-units BytesSize)."""
    return _format_size(size, 1024, _BINARY_UNITS)


def human_size(size: float, digits: int = 4) -> str:
    """Format a size in decimal units, such as "1.5GB" (go-units HumanSizeWithPrecision)."""
    return _format_size(size, 1000, _DECIMAL_UNITS, digits)


def quota_to_nano_cpus(quota_us: int, period_us: int) -> int:
    """Convert a CPU quota. A quota of 0 or -1 means no limit, and a period of 0 means 100 ms."""
    return max(quota_us, 0) * NS_PER_SECOND // (period_us or 100_000)


def parse_cpus(text: str) -> int:
    """Parse a CPU count such as "0.5" or "1/4" into nano-CPUs (docker/cli opts.ParseCPUs)."""
    from fractions import Fraction  # This is slow to import, and most commands don't need it.

    if len(text) > _LONGEST_NUMBER or not re.fullmatch(_RATIONAL, text):
        raise ValueError(f"failed to parse {text} as a rational number")
    try:
        nano = Fraction(text) * NANO_CPUS
    except ZeroDivisionError as error:
        raise ValueError(f"failed to parse {text} as a rational number") from error
    if nano.denominator != 1:
        raise ValueError("value is too precise")
    if abs(nano.numerator) > _INT64_MAX:
        raise ValueError(f"failed to parse {text}: value out of range")
    return nano.numerator


def format_cpus(nano_cpus: int) -> str:
    """Format nano-CPUs as a CPU count without trailing zeros, such as "0.5"."""
    sign, nano = ("-", -nano_cpus) if nano_cpus < 0 else ("", nano_cpus)
    return f"{sign}{_with_fraction(nano, NANO_CPUS)}"


def truncate_id(identifier: str) -> str:
    """Return the first 12 characters of an ID, without any "sha256:" prefix."""
    return identifier.rpartition(":")[2][:SHORT_ID_LENGTH]


def display_width(text: str) -> int:
    """Return the text's width in terminal columns, counting wide characters as two."""
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(c) in "WF" else 1 for c in text)


def ellipsis(text: str, width: int) -> str:
    """Truncate the text to `width` columns, ending it with "…" if it was too long."""
    if width <= 0:
        return ""
    if display_width(text) <= width:
        return text
    if width == 1:
        return text[:1]
    kept, used = 0, 0
    for char in text:
        used += display_width(char)
        if used > width - 1:
            break
        kept += 1
    return text[:kept] + "…"


def blank_unprintable(text: str) -> str:
    """Replace control characters with spaces, so that the text can't control a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)


def format_count(number: int, noun: str) -> str:
    """Return a text such as "1 file" or "2 files"."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def join_names(names: Sequence[str], shown: int = 5, separator: str = ", ") -> str:
    """Return a text such as "a, b, c and 4 more"."""
    more = f" and {len(names) - shown} more" if len(names) > shown else ""
    return separator.join(names[:shown]) + more


def name_all(noun: str, names: Sequence[str], shown: int = 5) -> str:
    """Return a text such as "service web" or "services web, db"."""
    return f"{noun}{'s' if len(names) > 1 else ''} {join_names(names, shown)}"


def _escape_char(char: str) -> str:
    if char.isprintable():
        return char
    code = ord(char)
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def _with_fraction(value: int, scale: int) -> str:
    """Format `value / scale` exactly and without trailing zeros. `scale` is a power of ten."""
    whole, fraction = divmod(value, scale)
    if not fraction:
        return str(whole)
    digits = len(str(scale)) - 1
    return f"{whole}.{fraction:0{digits}d}".rstrip("0")


def _format_size(size: float, base: int, units: tuple[str, ...], digits: int = 4) -> str:
    exponent = 0
    while size >= base and exponent < len(units) - 1:
        size /= base
        exponent += 1
    return f"{size:.{digits}g}{units[exponent]}"
