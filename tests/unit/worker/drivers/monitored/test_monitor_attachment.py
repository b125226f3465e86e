"""Tests for the agent's connection to a monitor's attach socket."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from swarm.worker.drivers.monitored import attachment as monitor_attachment
from swarm.worker.drivers.monitored.attachment import MonitorAttachment
from swarm.worker.runtime.monitor import frames
from tests.support.waiting import WAIT_S


async def test_client_can_detach_with_unread_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(monitor_attachment, "_FLUSH_TIMEOUT_S", 0.05)
    over = asyncio.Event()

    async def deaf(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frames.encode_frame(frames.WELCOME))
        await over.wait()
        writer.close()

    server = await asyncio.start_unix_server(deaf, tmp_path / "attach", limit=1)  # noqa: TID251
    attachment = await MonitorAttachment.open(tmp_path, tty=False, stdin=True)
    assert attachment is not None
    with suppress(TimeoutError):
        await asyncio.wait_for(attachment.write(bytes(10 << 20)), 0.1)
    try:
        await asyncio.wait_for(attachment.close(), WAIT_S)
    finally:
        over.set()
        server.close()
