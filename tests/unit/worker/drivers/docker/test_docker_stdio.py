"""Tests for the Docker connections that carry standard streams."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import aiodocker
import pytest
from aiodocker.execs import Exec

from swarm.worker.drivers.docker import stdio
from swarm.worker.runtime.driver import RuntimeFailed
from tests.support.waiting import WAIT_S


async def test_close_detaches_despite_unread_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stdio, "_FLUSH_TIMEOUT_S", 0.05)
    over = asyncio.Event()

    async def deaf(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await over.wait()
        writer.close()

    server = await asyncio.start_unix_server(deaf, tmp_path / "engine", limit=1)  # noqa: TID251
    _, writer = await asyncio.open_unix_connection(tmp_path / "engine")
    writer.write(bytes(10 << 20))

    async def close() -> None:
        writer.transport.close()

    connection = SimpleNamespace(transport=writer.transport)
    stream = cast("Any", SimpleNamespace(_resp=SimpleNamespace(connection=connection), close=close))
    attachment = stdio.DockerAttachment(cast("Any", None), stream, tty=False, stdin=True)
    try:
        await attachment.close()
        async with asyncio.timeout(WAIT_S):
            with suppress(OSError):
                await writer.wait_closed()
        assert writer.transport.get_write_buffer_size() == 0
    finally:
        over.set()
        server.close()


async def test_output_ends_despite_unread_input(tmp_path: Path) -> None:
    over = asyncio.Event()

    async def engine(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"}")
        writer.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        await reader.readexactly(1)
        writer.write(b"bye")
        writer.write_eof()
        await over.wait()
        writer.close()

    server = await asyncio.start_unix_server(engine, tmp_path / "engine")  # noqa: TID251
    docker = aiodocker.Docker(f"unix://{tmp_path}/engine", api_version="v1.41")
    command = Exec(docker, "id", tty=True)
    try:
        async with asyncio.timeout(WAIT_S), command.start() as stream:
            process = stdio.DockerExec(command, stream)
            with suppress(RuntimeFailed):
                await process.write(bytes(10 << 20))
            await process.write(b"too late")
            assert [line.data async for line in process.output()] == [b"bye"]
    finally:
        over.set()
        server.close()
        await docker.close()
