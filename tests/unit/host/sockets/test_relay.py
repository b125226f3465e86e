"""Test a relay between real sockets."""

from __future__ import annotations

import asyncio
import random
import socket
import tracemalloc
from contextlib import suppress
from types import SimpleNamespace

import pytest

from swarm.host.background import cancel_and_wait
from swarm.host.sockets import relay
from swarm.host.sockets.relay import PAUSE_S, Relay, reset

tcp_only = pytest.mark.parametrize("ends", ["tcp"], indirect=True)


def connect_pair(kind: str) -> tuple[socket.socket, socket.socket]:
    if kind == "unix":
        return socket.socketpair()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        return socket.create_connection(listening.getsockname()), listening.accept()[0]


@pytest.fixture(params=["tcp", "unix"])
async def ends(request, virtual_time, monkeypatch):
    """Yield a running relay and its two peers. Afterwards, it must have closed its sockets."""
    monkeypatch.setattr(relay, "time", SimpleNamespace(monotonic=virtual_time))
    (client, front), (backend, back) = connect_pair(request.param), connect_pair(request.param)
    for sock in (client, front, backend, back):
        sock.setblocking(False)
    descriptors, made = {front.fileno(), back.fileno()}, Relay()
    running = asyncio.create_task(made.run(front, back))
    with client, backend:
        yield SimpleNamespace(
            client=client, backend=backend, own=(front, back), relay=made, running=running
        )
        await cancel_and_wait(running)
    assert front.fileno() == back.fileno() == -1
    assert descriptors.isdisjoint(asyncio.get_running_loop()._selector.get_map())


async def settle() -> None:
    """Wait until the relay has nothing to do. Only then does the virtual clock move."""
    await asyncio.sleep(2 * PAUSE_S)


async def send_and_finish(sock: socket.socket, data: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(sock, data)
    sock.shutdown(socket.SHUT_WR)


async def read_slowly(sock: socket.socket) -> bytes:
    received = bytearray()
    while piece := await asyncio.get_running_loop().sock_recv(sock, 100_003):
        received += piece
        await asyncio.sleep(0.001)
    return bytes(received)


async def fill(sock: socket.socket) -> int:
    """Send until all buffers on the way are full, and return the number of bytes."""
    total, before = 0, -1
    while total > before:
        before = total
        with suppress(BlockingIOError):
            while True:
                total += sock.send(bytes(1 << 16))
        await settle()
    return total


async def test_slow_readers_get_every_byte_in_both_directions(ends) -> None:
    up, down = random.randbytes(12 << 20), random.randbytes(9 << 20)
    sending = asyncio.gather(send_and_finish(ends.client, up), send_and_finish(ends.backend, down))
    assert await asyncio.gather(read_slowly(ends.backend), read_slowly(ends.client)) == [up, down]
    await asyncio.gather(sending, ends.running)


async def test_answer_arrives_after_a_half_close(ends) -> None:
    await send_and_finish(ends.client, b"question")
    assert await read_slowly(ends.backend) == b"question"
    await settle()
    await send_and_finish(ends.backend, b"answer")
    assert await read_slowly(ends.client) == b"answer"
    await ends.running


async def test_stalled_receiver_costs_the_process_no_memory(ends) -> None:
    tracemalloc.start()
    sent_bytes = await fill(ends.backend)
    held_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert held_bytes < 16 << 10
    assert ends.relay.is_busy
    ends.backend.close()
    assert len(await read_slowly(ends.client)) == sent_bytes


async def test_relay_is_busy_until_a_pause_after_the_answer(ends) -> None:
    await settle()
    assert not ends.relay.is_busy
    ends.client.send(b"question")
    await settle()
    assert ends.relay.is_busy
    ends.backend.send(b"answer")
    await asyncio.get_running_loop().sock_recv(ends.client, 6)
    assert ends.relay.is_busy
    await settle()
    assert not ends.relay.is_busy


async def test_last_answer_survives_an_upload_that_it_refuses(ends) -> None:
    """A server may answer and close while the client still sends."""
    await settle()
    ends.client.send(b"upload")
    ends.backend.send(b"too large")
    ends.backend.close()
    assert await asyncio.get_running_loop().sock_recv(ends.client, 99) == b"too large"


@tcp_only
@pytest.mark.parametrize("is_stalled", [False, True])
@pytest.mark.parametrize("step", [1, -1])
async def test_reset_of_one_side_resets_the_other(ends, step: int, is_stalled: bool) -> None:
    """After an orderly close, half of an answer would look complete."""
    failing, other = (ends.client, ends.backend)[::step]
    await (fill(other) if is_stalled else settle())
    reset(failing)
    await ends.running
    with pytest.raises(ConnectionResetError):
        await read_slowly(other)


@tcp_only
async def test_cancel_resets_both_sides(ends) -> None:
    await settle()
    ends.running.cancel()
    for sock in (ends.client, ends.backend):
        with pytest.raises(ConnectionResetError):
            await read_slowly(sock)


async def test_close_ends_an_idle_connection_in_order(ends) -> None:
    ends.relay.close()
    assert await read_slowly(ends.client) == await read_slowly(ends.backend) == b""


@tcp_only
async def test_tcp_keepalive_is_enabled_on_both_ends(ends) -> None:
    """Without TCP keepalive, each peer that loses power would leak two sockets forever."""
    await settle()
    for sock in ends.own:
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 60
