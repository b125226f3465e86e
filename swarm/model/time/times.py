"""Parse the values of --since, --until and --at, and format timestamps."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta

from swarm.model.time.durations import NS_PER_SECOND, parse_duration

_SECONDS = r"([0-9]{1,10})(?:\.([0-9]+))?"
_FRACTION = r"\.([0-9]+)"
# Shorter numbers are more likely a time without its colon, or a date without its hyphens.
_UNIX_TIME = r"[0-9]{9,10}(\.[0-9]+)?"
_TIME_OF_DAY = r"([01]?[0-9]|2[0-3])(:[0-9]{2}){1,2}"
_LAST_NS = 2**63 - 1


def parse_time(flag: str, text: str | None, now_ns: int) -> int:
    """Parse a relative time ("42m" or "2d"), a time of day, a Unix time or an RFC 3339 time.

    Return Unix nanoseconds, or 0 if `text` is empty. Raise ValueError if it is invalid.
    """
    if not text:
        return 0
    if text == "0":
        return 1  # as in Docker, "0" means the epoch and not zero seconds ago
    try:
        days = re.fullmatch("([0-9]{1,5})d", text)
        at_ns = now_ns - parse_duration(f"{24 * int(days[1])}h" if days else text)
    except ValueError:
        at_ns = _absolute_ns(flag, text, now_ns)
    # Clamp dates such as 9999-12-31, which overflow 64-bit nanoseconds.
    return min(max(at_ns, 1), _LAST_NS)


def _absolute_ns(flag: str, text: str, now_ns: int) -> int:
    try:
        if re.fullmatch(_TIME_OF_DAY, text):
            return parse_past_time(text, now_ns)
        if seconds := re.fullmatch(_SECONDS, text):
            return int(seconds[1]) * NS_PER_SECOND + int((seconds[2] or "").ljust(9, "0")[:9])
        return _timestamp_ns(text)
    except ValueError:
        raise ValueError(
            f'invalid value for "{flag}": failed to parse value as time or duration: "{text}". '
            "Write a time such as 42m, 2d, 14:05 or 2027-01-05T14:05."
        ) from None


def _timestamp_ns(text: str) -> int:
    fraction = re.search(_FRACTION, text)
    ns = int(fraction[1].ljust(9, "0")[:9]) if fraction else 0
    moment = datetime.fromisoformat(re.sub(_FRACTION, "", text))
    # `timestamp` fails for the years 1 and 9999. The limits are leap years, so any day is valid.
    seconds = moment.replace(year=min(max(moment.year, 1968), 2400)).timestamp()
    return int(seconds) * NS_PER_SECOND + ns


def parse_past_time(text: str, now_ns: int) -> int:
    """Parse a moment as a person types it into Unix nanoseconds.

    Besides the values of `parse_time`, this takes the results of `format_local_time`. A time of day
    is within the last day. Raise ValueError unless the text names exactly one past moment.
    """
    text, zone = text.strip(), ""
    if named := re.fullmatch(r"(.*:[0-9]{2}) ([A-Za-z]{3,5})", text):
        text, zone = named[1], named[2].upper()
    try:
        moment = _read_moment(text, now_ns, is_utc=zone == "UTC")
        at_ns = parse_time("", text, now_ns) if moment is None else 0
    except (ValueError, OverflowError):
        raise ValueError('write a time such as 14:05, "2027-01-05 14:05" or 2h') from None
    if moment is not None:
        at_ns = _timestamp_ns(_with_zone(moment, zone).isoformat())
    if at_ns > now_ns:
        raise ValueError("that time is in the future")
    return max(at_ns, 1)


def _read_moment(text: str, now_ns: int, *, is_utc: bool) -> datetime | None:
    """Return the date and time in the text, or None for a duration or a Unix time."""
    if re.fullmatch(f"{_UNIX_TIME}|[0-9].*[dhms]", text):
        return None
    zone = UTC if is_utc else None
    if not re.fullmatch(_TIME_OF_DAY, text):
        moment = datetime.fromisoformat(text)
        moment.timestamp()  # This refuses a year that the local zone can't have.
        return moment if moment.tzinfo else moment.replace(tzinfo=zone)
    now = datetime.fromtimestamp(now_ns / NS_PER_SECOND, zone)
    clock = time.fromisoformat(text if text[2] == ":" else f"0{text}")
    today = datetime.combine(now, clock, zone)
    return today if today.timestamp() <= now.timestamp() else today - timedelta(days=1)


def _with_zone(moment: datetime, zone: str) -> datetime:
    """Give a local time its offset. Raise ValueError if the clocks have skipped or repeated it."""
    if moment.tzinfo:
        return moment
    readings = {moment.replace(fold=fold).astimezone() for fold in (0, 1)}
    real = sorted(one for one in readings if one.replace(tzinfo=None) == moment)
    if not real:
        raise ValueError("that time doesn't exist here, because the clocks were put forward")
    fitting = [one for one in real if zone in ("", one.tzname())]
    if len(fitting) != 1:
        why = "that time came twice here" if fitting else f"{zone} isn't this machine's zone"
        raise ValueError(f"{why}. Write {' or '.join(one.isoformat() for one in real)}")
    return fitting[0]


def format_local_time(unix_ns: int) -> str:
    """Return a text such as "2027-01-05 14:05:00 CET". It is rounded up, so `--at` finds it."""
    moment = datetime.fromtimestamp(-(-unix_ns // NS_PER_SECOND)).astimezone()
    return f"{moment:%Y-%m-%d %H:%M:%S %Z}"


def fixed_nano(unix_ns: int) -> str:
    """Format a timestamp with all nine fractional digits, so that columns line up."""
    seconds, ns = divmod(unix_ns, NS_PER_SECOND)
    return f"{datetime.fromtimestamp(seconds, UTC).isoformat()[:-6]}.{ns:09d}Z"
