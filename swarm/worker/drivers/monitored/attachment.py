"""The client that attaches to a task's standard streams through its monitor process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from pathlib import Path

from swarm.host.sockets.unix_path import short_path
from swarm.worker.runtime.driver import LogLine, RuntimeFailed
from swarm.worker.runtime.monitor import frames

# When closing, wait at most this long to flush stdin, because the task may never read it.
_FLUSH_TIMEOUT_S = 1.0


class MonitorAttachment:
    """A connection to a task's standard streams through its monitor process."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, tty: bool, stdin: bool
    ) -> None:
        self._reader = reader
        self._writer = writer
        self.tty = tty
        self.stdin = stdin

    @classmethod
    async def open(cls, directory: Path, *, tty: bool, stdin: bool) -> MonitorAttachment | None:
        """Connect to a task's monitor process, or return None if it has exited or is exiting."""
        try:
            reader, writer = await _open_socket(directory)
        except OSError:
            return None
        attachment = cls(reader, writer, tty=tty, stdin=stdin)
        if (await attachment._read_frame())[0] != frames.WELCOME:
            await attachment.close()
            return None
        return attachment

    async def output(self) -> AsyncGenerator[LogLine]:
        while (frame := await self._read_frame())[0]:
            kind, data = frame
            yield LogLine("stderr" if kind == frames.STDERR else "stdout", time.time_ns(), data)

    async def write(self, data: bytes) -> None:
        for start in range(0, len(data), frames.READ_BYTES):
            await self._send_frame(frames.STDIN, data[start : start + frames.READ_BYTES])

    async def close_stdin(self) -> None:
        await self._send_frame(frames.STDIN_END)

    async def resize(self, rows: int, columns: int) -> None:
        await self._send_frame(frames.SIZE, frames.SIZES.pack(rows & 0xFFFF, columns & 0xFFFF))

    async def close(self) -> None:
        self._writer.close()
        try:
            async with asyncio.timeout(_FLUSH_TIMEOUT_S):
                await self._writer.wait_closed()
        except OSError:  # OSError also covers TimeoutError.
            self._writer.transport.abort()

    async def _read_frame(self) -> tuple[bytes, bytes]:
        """Return the next frame's type and data, which are both empty after a disconnect."""
        try:
            kind, size = frames.HEAD.unpack(await self._reader.readexactly(frames.HEAD.size))
            return kind, await self._reader.readexactly(size)
        except (asyncio.IncompleteReadError, OSError):
            return b"", b""

    async def _send_frame(self, kind: bytes, data: bytes = b"") -> None:
        try:
            self._writer.write(frames.encode_frame(kind, data))
            await self._writer.drain()
        except OSError:
            raise RuntimeFailed("the task has ended") from None


async def _open_socket(directory: Path) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    with short_path(directory / "attach") as path:
        return await asyncio.open_unix_connection(path)
