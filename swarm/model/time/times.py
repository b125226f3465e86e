"""Parse the values of --since and --until, and format timestamps for logs and events."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from swarm.model.time.durations import NS_PER_SECOND, parse_duration

_SECONDS = r"([0-9]{1,10})(?:\.([0-9]+))?"
_FRACTION = r"\.([0-9]+)"
_LAST_NS = 2**63 - 1


def parse_time(flag: str, text: str | None, now_ns: int) -> int:
    """Parse a relative time ("42m"), Unix time or RFC 3339 time into Unix nanoseconds.

    Return 0 if `text` is empty. Raise ValueError if it is invalid.
    """
    if not text:
        return 0
    if text == "0":
        return 1  # as in Docker, "0" means the epoch and not zero seconds ago
    try:
        at_ns = now_ns - parse_duration(text)
    except ValueError:
        at_ns = _absolute_ns(flag, text)
    # Clamp dates such as 9999-12-31, which overflow 64-bit nanoseconds.
    return min(max(at_ns, 1), _LAST_NS)


def _absolute_ns(flag: str, text: str) -> int:
    try:
        if seconds := re.fullmatch(_SECONDS, text):
            return int(seconds[1]) * NS_PER_SECOND + int((seconds[2] or "").ljust(9, "0")[:9])
        return _timestamp_ns(text)
    except ValueError:
        raise ValueError(
            f'invalid value for "{flag}": failed to parse value as time or duration: "{text}"'
        ) from None


def _timestamp_ns(text: str) -> int:
    fraction = re.search(_FRACTION, text)
    ns = int(fraction[1].ljust(9, "0")[:9]) if fraction else 0
    moment = datetime.fromisoformat(re.sub(_FRACTION, "", text))
    # `timestamp` fails for the years 1 and 9999. The limits are leap years, so any day is valid.
    seconds = moment.replace(year=min(max(moment.year, 1968), 2400)).timestamp()
    return int(seconds) * NS_PER_SECOND + ns


def fixed_nano(unix_ns: int) -> str:
    """Format a timestamp with all nine fractional digits, so that columns line up."""
    seconds, ns = divmod(unix_ns, NS_PER_SECOND)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{ns:09d}Z"
