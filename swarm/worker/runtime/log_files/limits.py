"""Turn a task's log options into the size and the number of its log's segments."""

from __future__ import annotations

import math
from typing import NamedTuple

from swarm import api
from swarm.model.quantities import parse_bytes
from swarm.model.services.defaults import LOG_BYTES_MAX, LOG_FILES_MAX

# A node deletes, and a search with `tail` reads, a whole segment at a time.
SEGMENT_BYTES = 4 << 20
_FILES_MAX = 999


class LogLimits(NamedTuple):
    segment_bytes: int = SEGMENT_BYTES
    # With None, only the node's budget limits the log. With 0, the task has no log.
    segments_max: int | None = None


def log_limits(driver: api.LogDriver) -> LogLimits:
    """Return the limits for `max-size` and `max-file`. Raise ValueError if one is invalid."""
    if driver.name == "none":
        return LogLimits(segments_max=0)
    size, files = driver.options.get("max-size", ""), driver.options.get("max-file", "")
    if not (size or files):
        return LogLimits()
    file_bytes = _parse_size(size) if size else LOG_BYTES_MAX
    file_count = _parse_count(files) if files else LOG_FILES_MAX
    segments_per_file = math.ceil(file_bytes / SEGMENT_BYTES)
    return LogLimits(file_bytes // segments_per_file, file_count * segments_per_file)


def _parse_size(text: str) -> int:
    try:
        size = parse_bytes(text)
    except ValueError:
        size = 0
    if size <= 0:
        raise ValueError(f'log option max-size: "{text}" is not a size such as 10m')
    return size


def _parse_count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and 1 <= int(text) <= _FILES_MAX):
        raise ValueError(f'log option max-file: "{text}" is not a number from 1 to {_FILES_MAX}')
    return int(text)
