"""Lets a handler's thread read a raw request body, such as a tar archive, as it arrives."""

from __future__ import annotations

import asyncio
import io
from typing import Any, BinaryIO, Protocol

from aiohttp.http import HttpProcessingError
from aiohttp.web import RequestPayloadError

from swarm.model.docker.json_values import ApiError

_BUFFER_BYTES = 256 * 1024


class _Body(Protocol):
    async def read(self, n: int, /) -> bytes: ...


def open_upload(body: _Body, bytes_max: int) -> BinaryIO:
    """Return a blocking file that reads `body`. Call this on the event loop, and read in a thread.

    Reading raises ApiError if the body is longer than `bytes_max` or the client disconnects early.
    """
    return io.BufferedReader(_Upload(body, bytes_max), _BUFFER_BYTES)


class _Upload(io.RawIOBase):
    def __init__(self, body: _Body, bytes_max: int) -> None:
        self._body = body
        self._bytes_max = bytes_max
        self._bytes_read = 0
        self._loop = asyncio.get_running_loop()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        reading = asyncio.run_coroutine_threadsafe(self._fill(memoryview(buffer)), self._loop)
        try:
            size = reading.result()
        except (OSError, HttpProcessingError, RequestPayloadError) as error:
            raise ApiError("The upload ended before it was complete.") from error
        self._bytes_read += size
        if self._bytes_read > self._bytes_max:
            raise ApiError(f"The upload is larger than the limit of {self._bytes_max} bytes.")
        return size

    async def _fill(self, buffer: memoryview) -> int:
        # Waking the thread is slow. If it reads more than `_BUFFER_BYTES`, it needs all of them.
        size, size_min = 0, len(buffer) if len(buffer) > _BUFFER_BYTES else 1
        while size < size_min and (data := await self._body.read(len(buffer) - size)):
            buffer[size : size + len(data)] = data
            size += len(data)
        return size
