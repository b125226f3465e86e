"""Reads and writes a pipe, a terminal or a socket on the event loop, without a buffer.

asyncio's streams copy each byte twice more, which takes longer than the system calls.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import sys
import termios
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

# Linux lets every user enlarge a pipe to this size.
CHUNK_BYTES = 1 << 20


class ByteStream:
    """Owns a file descriptor. One reader and one writer may use it at the same time."""

    def __init__(self, descriptor: int) -> None:
        os.set_blocking(descriptor, False)
        self._descriptor = descriptor
        self._loop = asyncio.get_running_loop()
        self._waiters: set[asyncio.Event] = set()

    def fileno(self) -> int:
        """Return the descriptor, or -1 if it is closed."""
        return self._descriptor

    def count_unread(self) -> int:
        """Return how many bytes the kernel holds for the reader."""
        if self._descriptor < 0:
            return 0
        answer = fcntl.ioctl(self._descriptor, termios.FIONREAD, bytes(4))
        return int.from_bytes(answer, sys.byteorder)

    async def read(self, size: int = CHUNK_BYTES) -> bytes:
        """Return up to `size` bytes, or none if the stream has ended or is closed."""
        await asyncio.sleep(0)  # A fast writer must not keep the event loop to itself.
        while self._descriptor >= 0:
            try:
                return os.read(self._descriptor, size)
            except BlockingIOError:
                await self._wait_readable()
        return b""

    async def read_full(self, size: int = CHUNK_BYTES) -> bytes:
        """Return `size` bytes, or fewer if the stream ends."""
        parts: list[bytes] = []
        while size and (data := await self.read(size)):
            parts.append(data)
            size -= len(data)
        return b"".join(parts)

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if data := await self.read():
            return data
        raise StopAsyncIteration

    async def write_from(self, source: AsyncIterator[bytes]) -> None:
        """Write all chunks of the source. Raise OSError as `write` does.

        If the source is a ByteStream, the kernel moves the bytes. One of the two must be a pipe.
        """
        if not isinstance(source, ByteStream):
            async for data in source:
                await self.write(data)
            return
        while True:
            await source._wait_readable()  # noqa: SLF001 - same class
            try:
                if not os.splice(source.fileno(), self._descriptor, CHUNK_BYTES):
                    return
            except BlockingIOError:
                await self._wait_writable()

    async def write(self, data: bytes) -> None:
        """Write all of the data. Raise OSError if the reader has left or the stream is closed."""
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:
                await self._wait_writable()

    def close(self) -> None:
        """Close the descriptor, and wake its reader and its writer."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
            os.close(descriptor)
        for waiter in self._waiters:
            waiter.set()

    async def _wait_readable(self) -> None:
        await self._wait(self._loop.add_reader, self._loop.remove_reader)

    async def _wait_writable(self) -> None:
        await self._wait(self._loop.add_writer, self._loop.remove_writer)

    async def _wait(self, watch: Callable[..., Any], unwatch: Callable[[int], Any]) -> None:
        if self._descriptor < 0:
            return
        ready = asyncio.Event()
        watch(self._descriptor, ready.set)
        self._waiters.add(ready)
        try:
            await ready.wait()
        finally:
            self._waiters.remove(ready)
            if self._descriptor >= 0:  # After `close`, another file may have the number.
                unwatch(self._descriptor)


def open_pipe() -> tuple[int, int]:
    """Return the reading and the writing end of a pipe that holds a whole chunk, if possible."""
    reading, writing = os.pipe()
    with suppress(OSError):  # The kernel limits the total size of an ordinary user's pipes.
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, CHUNK_BYTES)
    return reading, writing
