"""Test relayed connections whose peer disappears without closing them."""

from __future__ import annotations

import asyncio
import socket

from swarm.host.sockets.listener import bind
from swarm.host.sockets.relay import Relay, connect


async def test_tcp_keepalive_is_enabled_on_both_ends() -> None:
    """Without TCP keepalive, each peer that loses power would leak two sockets forever."""
    joined: list[socket.socket] = []
    with bind("127.0.0.1", 0) as listening:
        host, port = listening.getsockname()
        ends = [await connect(host, port, 5) for _ in range(2)]
        for _ in ends:
            accepted, _ = listening.accept()
            accepted.setblocking(False)
            joined.append(accepted)
    gone = asyncio.Event()
    relay = Relay(lambda _: gone.set())
    await relay.join(joined[0], joined[1])
    for sock in joined:
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 60
    relay.abort()
    await gone.wait()
    for end in ends:
        end.close()
