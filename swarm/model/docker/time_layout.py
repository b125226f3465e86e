"""Format times using Go's layout strings, such as "2006-01-02 15:04"."""

from __future__ import annotations

import re
from datetime import datetime

_WORDS = {
    "2006": "%Y", "06": "%y", "January": "%B", "Jan": "%b", "01": "%m", "Monday": "%A", "Mon": "%a",
    "02": "%d", "002": "%j", "15": "%H", "03": "%I", "04": "%M", "05": "%S", "PM": "%p",
}  # fmt: skip
_UNPADDED = {"1": "%m", "2": "%d", "3": "%I", "4": "%M", "5": "%S"}
_PART = re.compile(
    r"January|Jan(?![a-z])|Monday|Mon(?![a-z])|MST|2006|_2(?!006)|002|0[1-6]|15|PM|pm"
    r"|Z07(?::?00(?::?00)?)?|-07(?::?00(?::?00)?)?|[.,](?:0+|9+)(?![0-9])|[1-5]"
)


def unix_seconds(moment: str) -> int:
    """Convert an RFC 3339 time to Unix seconds."""
    return int(datetime.fromisoformat(moment).timestamp())


def format_time(moment: str, layout: str) -> str:
    """Format an RFC 3339 time in UTC like Go's `Time.Format`."""
    whole, _, fraction = moment.removesuffix("Z").partition(".")
    at, nanoseconds = datetime.fromisoformat(whole), fraction.ljust(9, "0")

    def format_part(match: re.Match[str]) -> str:
        part = match[0]
        if part in _WORDS:
            return at.strftime(_WORDS[part])
        if part in _UNPADDED:
            return at.strftime(_UNPADDED[part]).lstrip("0") or "0"
        if part == "_2":
            return f"{at.day:2}"
        if part == "pm":
            return at.strftime("%p").lower()
        if part[0] in ".,":
            digits = nanoseconds[: len(part) - 1]
            digits = digits.rstrip("0") if part[1] == "9" else digits
            return part[0] + digits if digits else ""
        if part == "MST":
            return "UTC"
        return "Z" if part[0] == "Z" else "+" + part[1:].replace("7", "0")

    return _PART.sub(format_part, layout)
