"""The limits of an HTTP connection, and how a handler lifts them."""

import asyncio
import socket
import struct
from collections.abc import AsyncGenerator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from swarm.host.sockets.http_server import serve_http, trust_client
from swarm.host.sockets.listener import bind
from swarm.model.limits import HttpLimits
from tests.support.waiting import WAIT_S

SMALL = HttpLimits(connections=2, received_bytes=4096, timeout_s=3600)


async def upload(request: web.Request) -> web.Response:
    await asyncio.sleep(0.01)  # The body arrives while the client is being authenticated.
    trust_client(request)
    return web.Response(text=str(len(await request.read())))


async def echo(request: web.Request) -> web.Response:
    return web.Response(body=await request.read())


async def fail(_request: web.Request) -> web.Response:
    raise KeyError("password")


@asynccontextmanager
async def serving(limits: HttpLimits) -> AsyncGenerator[tuple[str, int]]:
    app = web.Application(client_max_size=1 << 30)
    app.add_routes([web.post("/upload", upload), web.post("/echo", echo), web.get("/fail", fail)])
    listening = bind("127.0.0.1", 0)
    async with serve_http(app, listening, limits):
        yield listening.getsockname()


async def post(session: aiohttp.ClientSession, port: int, path: str, body: bytes) -> bytes:
    async with session.post(f"http://127.0.0.1:{port}{path}", data=body) as response:
        return await response.read()


async def test_trusted_client_uploads_more_than_the_limit() -> None:
    async with serving(SMALL) as (_, port), aiohttp.ClientSession() as session:
        assert await post(session, port, "/upload", bytes(1_000_000)) == b"1000000"


async def test_client_is_asked_to_reconnect_before_the_limit() -> None:
    async with serving(SMALL) as (_, port), aiohttp.ClientSession() as session:
        for _ in range(20):
            assert await post(session, port, "/echo", bytes(1500)) == bytes(1500)


async def test_oldest_untrusted_connection_makes_room() -> None:
    async with serving(SMALL) as address:
        trusted, writer = await asyncio.open_connection(*address)
        request = b"POST /upload HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"
        writer.write(request)
        await trusted.readuntil(b"\r\n\r\n0")
        others = [await asyncio.open_connection(*address) for _ in range(3)]
        assert await others[0][0].read() == b""
        writer.write(request)
        await trusted.readuntil(b"\r\n\r\n0")
        for one in (writer, *(one for _, one in others)):
            one.close()


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET /echo HTTP/1.1\r\nHost: a\r\n\r\n",
        b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na",
    ],
    ids=["silent", "idle", "stalled-body"],
)
async def test_slow_client_is_disconnected(sent: bytes) -> None:
    async with serving(HttpLimits(timeout_s=0.05)) as address:
        reader, writer = await asyncio.open_connection(*address)
        with closing(writer), suppress(ConnectionResetError):
            writer.write(sent)
            await reader.read()


async def test_error_from_a_stranger_is_one_line(caplog: pytest.LogCaptureFixture) -> None:
    async with serving(SMALL) as (_, port), aiohttp.ClientSession() as session:
        for _ in range(3):
            async with session.get(f"http://127.0.0.1:{port}/fail") as response:
                assert response.status == 500
    [line] = caplog.text.splitlines()
    assert "KeyError at " in line
    assert "password" not in line


@asynccontextmanager
async def downloading(
    path: Path, before_headers: Callable[[socket.socket], None]
) -> AsyncGenerator[socket.socket]:
    """Request a huge file and yield the client. Then wait until the request ends without error."""
    handler = asyncio.Future[Any]()
    with path.open("wb") as file:
        file.truncate(1 << 30)

    async def send_file(_request: web.Request) -> web.FileResponse:
        return web.FileResponse(path)

    async def prepare(*_: object) -> None:
        handler.set_result(asyncio.current_task())
        before_headers(client)

    app, listening = web.Application(), bind("127.0.0.1", 0)
    app.router.add_get("/", send_file)
    app.on_response_prepare.append(prepare)
    async with asyncio.timeout(WAIT_S), serve_http(app, listening, SMALL):
        with socket.create_connection(listening.getsockname()) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            task = await handler
            yield client
            await task


async def test_client_that_leaves_before_a_file_is_no_error(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def reset(client: socket.socket) -> None:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()

    async with downloading(tmp_path / "huge", reset):
        pass
    assert caplog.text == ""


async def test_stalled_download_ends_when_it_must_make_room(tmp_path: Path) -> None:
    with ExitStack() as others:
        async with downloading(tmp_path / "huge", lambda _: None) as client:
            for _ in range(SMALL.connections):
                others.enter_context(socket.create_connection(client.getpeername()))


async def hang(cancelled: asyncio.Event, request: web.Request) -> web.StreamResponse:
    """Start a stream that ends only when its handler is cancelled."""
    await asyncio.sleep(0.01)  # The rest of the client's bytes arrive before the answer.
    await web.StreamResponse().prepare(request)
    try:
        return await asyncio.Future[web.StreamResponse]()
    finally:
        cancelled.set()


@asynccontextmanager
async def serving_stream(path: str) -> AsyncGenerator[asyncio.Event]:
    """Serve on a unix socket, and yield an event that is set when the stream has ended."""
    app, cancelled = web.Application(), asyncio.Event()
    app.add_routes([web.post("/upload", upload), web.post("/hang", partial(hang, cancelled))])
    listening = socket.create_server(path, family=socket.AF_UNIX)
    async with asyncio.timeout(WAIT_S), serve_http(app, listening, SMALL, cancels_handlers=True):
        yield cancelled


async def test_half_closed_client_is_served_until_it_closes(tmp_path: Path) -> None:
    path = str(tmp_path / "s")

    async def send_request(target: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(f"POST {target} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        writer.write_eof()
        return reader, writer

    async with serving_stream(path) as cancelled:
        reader, writer = await send_request("/upload")
        assert (await reader.read()).endswith(b"\r\n\r\n0")
        writer.close()
        reader, writer = await send_request("/hang")
        assert b"200" in await reader.readline()
        writer.close()
        await cancelled.wait()


async def test_stream_ends_when_a_client_over_its_limit_leaves(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    async with serving_stream(path) as cancelled:
        reader, writer = await asyncio.open_unix_connection(path)
        request = b"POST /hang HTTP/1.1\r\nHost: a\r\n\r\n"
        writer.write(request * SMALL.received_bytes)
        assert b"200" in await reader.readline()
        writer.transport.abort()
        await cancelled.wait()
