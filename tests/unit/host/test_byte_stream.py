"""Reading and writing a pipe on the event loop."""

import asyncio
from contextlib import closing

import pytest

from swarm.host.byte_stream import CHUNK_BYTES, ByteStream, open_pipe


async def test_writer_waits_for_its_reader() -> None:
    data = bytes(range(251)) * (CHUNK_BYTES // 50)
    reader, writer = map(ByteStream, open_pipe())
    with closing(reader), closing(writer):
        writing = asyncio.create_task(writer.write(data))
        first = await reader.read_full(10)
        assert not writing.done()
        writing.add_done_callback(lambda _: writer.close())
        assert first + await reader.read_full(2 * len(data)) == data


async def test_close_wakes_a_waiting_reader() -> None:
    reader, writer = map(ByteStream, open_pipe())
    with closing(writer):
        asyncio.get_running_loop().call_later(0.01, reader.close)
        assert await reader.read() == b""


async def test_close_fails_a_waiting_writer() -> None:
    reader, writer = map(ByteStream, open_pipe())
    asyncio.get_running_loop().call_later(0.01, writer.close)
    with closing(reader), pytest.raises(OSError, match="Bad file descriptor"):
        await writer.write(bytes(2 * CHUNK_BYTES))
