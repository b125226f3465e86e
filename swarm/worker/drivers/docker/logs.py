"""Parses Docker's log stream into timestamped lines (Engine API, "Stream format")."""

from __future__ import annotations

import re
import struct
from collections.abc import AsyncIterator, Callable, Mapping
from datetime import datetime
from functools import lru_cache
from typing import Any, Literal

from swarm.worker.drivers.docker.errors import raise_for_status
from swarm.worker.runtime.driver import LogLine, LogQuery

_STAMP = re.compile(r"([\d-]{10}T[\d:]{8})(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)")
# Docker splits long log lines into chunks of this size, which all share one timestamp.
PIECE_BYTES = 16 * 1024
HEADER = struct.Struct(">BxxxL")
STREAMS: dict[int, Literal["stdout", "stderr"]] = {1: "stdout", 2: "stderr"}


class EngineLog:
    """Reader for one container's log.

    `get` sends the log request to Docker with the given query parameters.
    """

    def __init__(self, get: Callable[[Mapping[str, str]], Any], *, tty: bool) -> None:
        self._get = get
        self._tty = tty

    async def read(self, query: LogQuery) -> AsyncIterator[LogLine]:
        """Yield log lines, with long lines split into chunks.

        Errors from aiohttp and aiodocker propagate.
        """
        params = {
            "stdout": str(int("stdout" in query.streams)),
            "stderr": str(int("stderr" in query.streams)),
            "timestamps": "1",
            "follow": str(int(query.follow)),
            "tail": "all" if query.tail is None else str(query.tail),
        }
        if query.since_ns:
            params["since"] = _format_seconds(query.since_ns)
        if query.until_ns:
            params["until"] = _format_seconds(query.until_ns)
        parser = LogParser(self._tty)
        async with self._get(params) as response:
            await raise_for_status(response)
            async for data in response.content.iter_any():
                for line in parser.feed(data):
                    yield line
        for line in parser.flush():
            yield line


class LogParser:
    """An incremental parser for Docker's timestamped log stream.

    The stream is split into frames unless the container has a TTY.
    """

    def __init__(self, tty: bool) -> None:
        self._tty = tty
        self._buffer = b""

    def feed(self, data: bytes) -> list[LogLine]:
        self._buffer += data
        return self._raw_lines() if self._tty else self._framed_lines()

    def flush(self) -> list[LogLine]:
        """Return the last line of a TTY log if it has no trailing newline."""
        text, self._buffer = self._buffer, b""
        return _parse_line("stdout", text) if self._tty and text.partition(b" ")[2] else []

    def _framed_lines(self) -> list[LogLine]:
        lines: list[LogLine] = []
        position = 0
        while len(self._buffer) - position >= HEADER.size:
            stream, size = HEADER.unpack_from(self._buffer, position)
            end = position + HEADER.size + size
            if end > len(self._buffer):
                break
            payload = self._buffer[position + HEADER.size : end]
            lines += _parse_line(STREAMS.get(stream, "stdout"), payload)
            position = end
        self._buffer = self._buffer[position:]
        return lines

    def _raw_lines(self) -> list[LogLine]:
        pieces = self._buffer.split(b"\n")
        self._buffer = pieces.pop()
        lines = [
            line
            for piece in pieces
            for line in _parse_line("stdout", _with_one_stamp(piece) + b"\n")
        ]
        if len(self._buffer) >= PIECE_BYTES:
            # Emit a partial line, because a full-screen program may never write a newline.
            text = _with_one_stamp(self._buffer)
            stamp_size = text.find(b" ") + 1
            lines += _parse_line("stdout", text[:-stamp_size])
            # Keep the end of the buffer, which may hold the start of the next chunk's timestamp.
            self._buffer = text[:stamp_size] + text[-stamp_size:]
        return lines


def _with_one_stamp(text: bytes) -> bytes:
    """Remove the timestamps that Docker inserts between the chunks of a long TTY line."""
    stamp, space, data = text.partition(b" ")
    return stamp + space + data.replace(stamp + space, b"")


def _parse_line(stream: Literal["stdout", "stderr"], text: bytes) -> list[LogLine]:
    stamp, _, data = text.partition(b" ")
    try:
        return [LogLine(stream, unix_ns(stamp.decode()), data)]
    except ValueError:
        return []


def _format_seconds(unix_ns: int) -> str:
    return f"{unix_ns // 10**9}.{unix_ns % 10**9:09d}"


def unix_ns(stamp: str) -> int:
    """Convert an RFC 3339 timestamp to Unix nanoseconds, and Go's zero time to 0.

    Zone offsets are supported, because Podman logs in local time.
    """
    if stamp.startswith("0001-"):
        return 0
    parts = _STAMP.fullmatch(stamp)
    if parts is None:
        raise ValueError(f'"{stamp}" is not a valid time')
    seconds, fraction, zone = parts.groups("")
    return _unix_seconds(seconds + zone) * 1_000_000_000 + int(fraction.ljust(9, "0"))


@lru_cache  # Many lines of a busy log share their second.
def _unix_seconds(stamp: str) -> int:
    return int(datetime.fromisoformat(stamp).timestamp())
