"""Parse and format durations as Go's `time.ParseDuration` and docker/go-units do."""

import re

from swarm.model.quantities import INT64_MAX, LONGEST_NUMBER, with_fraction
from swarm.model.text import quote

NS_PER_US = 1_000
NS_PER_MS = 1_000_000
NS_PER_SECOND = 1_000_000_000
NS_PER_MINUTE = 60 * NS_PER_SECOND
NS_PER_HOUR = 60 * NS_PER_MINUTE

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
_DURATION_PART = re.compile(r"(?=.)([0-9]*)(\.[0-9]*)?([^0-9.]*)", re.DOTALL)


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
    for part in _DURATION_PART.finditer(rest):
        whole, fraction, unit = part[1], part[2] or "", part[3]
        if (not whole and not fraction[1:]) or len(whole) > LONGEST_NUMBER:
            raise ValueError(invalid)
        if not unit:
            raise ValueError(f"time: missing unit in duration {quote(text)}")
        if unit not in _DURATION_UNITS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        scale = _DURATION_UNITS[unit]
        digits = fraction[1:LONGEST_NUMBER]
        total += int(whole or "0") * scale
        total += int(digits or "0") * scale // 10 ** len(digits)
        if total > INT64_MAX:
            raise ValueError(invalid)
    if not total and re.search("[1-9]", rest):
        # Go returns 0, which often means "no limit" or "the default".
        raise ValueError(f"{invalid}: it is shorter than a nanosecond")
    return sign * total


def format_duration(duration_ns: int) -> str:
    """Format a duration as Go does, for example "1.5ms", "1m30s" or "1h2m3.5s"."""
    if duration_ns == 0:
        return "0s"
    sign, ns = ("-", -duration_ns) if duration_ns < 0 else ("", duration_ns)
    if ns < NS_PER_US:
        return f"{sign}{ns}ns"
    if ns < NS_PER_MS:
        return f"{sign}{with_fraction(ns, NS_PER_US)}µs"
    if ns < NS_PER_SECOND:
        return f"{sign}{with_fraction(ns, NS_PER_MS)}ms"
    minutes, rest = divmod(ns, NS_PER_MINUTE)
    hours, minutes = divmod(minutes, 60)
    text = f"{with_fraction(rest, NS_PER_SECOND)}s"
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
