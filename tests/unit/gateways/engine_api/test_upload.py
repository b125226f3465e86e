"""Raw request bodies, read from a handler's thread."""

import asyncio

import pytest

from swarm.gateways.engine_api.upload import open_upload
from swarm.model.docker.json_values import ApiError


def body_of(data: bytes) -> asyncio.StreamReader:
    body = asyncio.StreamReader()
    body.feed_data(data)
    return body


async def test_upload_is_readable_before_it_has_ended() -> None:
    body = body_of(b"first")
    upload = open_upload(body, bytes_max=9)
    assert await asyncio.to_thread(upload.read, 5) == b"first"
    body.feed_data(b"last")
    body.feed_eof()
    assert await asyncio.to_thread(upload.read) == b"last"


async def test_large_read_joins_the_pieces_of_an_upload() -> None:
    body, data = body_of(b""), bytes(range(251)) * 5000
    reading = asyncio.create_task(asyncio.to_thread(open_upload(body, len(data)).read, 1 << 20))
    for at in range(0, len(data), 100_000):
        body.feed_data(data[at : at + 100_000])
        await asyncio.sleep(0)
    body.feed_eof()
    assert await reading == data[: 1 << 20]


async def test_upload_over_its_limit_is_rejected() -> None:
    upload = open_upload(body_of(b"0123456789"), bytes_max=9)
    with pytest.raises(ApiError, match="limit of 9 bytes"):
        await asyncio.to_thread(upload.read)


async def test_broken_upload_is_not_taken_as_complete() -> None:
    body = body_of(b"half")
    body.set_exception(ConnectionResetError())
    with pytest.raises(ApiError, match="before it was complete"):
        await asyncio.to_thread(open_upload(body, bytes_max=9).read)
