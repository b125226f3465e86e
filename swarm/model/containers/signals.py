"""Parse the signal names that `--stop-signal` accepts."""

from __future__ import annotations

import re
from signal import Signals

SIGKILL = 9
_HIGHEST = 64
_NUMBER = re.compile(r"[0-9]{1,2}")
_REAL_TIME = re.compile(r"(RTMIN|RTMAX)([+-][0-9]{1,2})")


def signal_number(text: str) -> int:
    """Parse a signal such as "SIGINT", "INT", "rtmin+3" or "2", or raise ValueError."""
    name = text.upper().removeprefix("SIG")
    offset = 0
    if shifted := _REAL_TIME.fullmatch(name):
        name, offset = shifted[1], int(shifted[2])
    if _NUMBER.fullmatch(name):
        number = int(name)
    else:
        known = Signals.__members__.get(f"SIG{name}")
        number = known + offset if known is not None else 0
    if not 1 <= number <= _HIGHEST:
        raise ValueError(f'stop signal "{text}" is not known: use a name such as SIGTERM')
    return number
