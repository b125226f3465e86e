"""The TCP port for joining nodes, which anybody can call because they have no certificate yet.

gRPC can only refuse new connections when it has too many, so a stranger could lock all nodes out.
This module therefore accepts the connections itself, and relays them to gRPC on a private socket.
"""

import asyncio
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import grpc

from swarm.api.v1.join_pb2_grpc import JoinServicer, add_JoinServicer_to_server
from swarm.host.background import Background
from swarm.host.sockets.connection_limit import ConnectionLimit
from swarm.host.sockets.listener import Listener
from swarm.host.sockets.relay import Relay
from swarm.host.sockets.unix_path import short_path
from swarm.manager.api.calls.interceptor import Context, Interceptor
from swarm.manager.api.peers.join import name_relay_socket
from swarm.model import limits
from swarm.node.addresses import Addresses
from swarm.node.listeners import create_server, listen_on, start_server

_SOCKET = "join.sock"
_OPTIONS = (
    ("grpc.max_receive_message_length", limits.JOIN_MESSAGE_BYTES_MAX),
    # A node opens a new connection for each call, so the limit on connections also limits calls.
    ("grpc.max_concurrent_streams", 1),
    # gRPC would otherwise widen the window, and buffer megabytes for each stalled call.
    ("grpc.http2.bdp_probe", 0),
)


@asynccontextmanager
async def serve_join_port(
    addresses: Addresses, folder: Path, credentials: grpc.ServerCredentials, join: JoinServicer
) -> AsyncGenerator[None]:
    """Serve the port during the block, or raise ListenError. gRPC's socket goes in `folder`."""
    server = create_server(Interceptor(_admit_anybody), _OPTIONS)
    add_JoinServicer_to_server(join, server)
    strangers, relays = ConnectionLimit(limits.JOIN_CONNECTIONS_MAX), Background()

    def on_accept(client: socket.socket) -> None:
        relaying = relays.spawn(_relay_client(client, path))
        relaying.add_done_callback(lambda _: client.close())
        strangers.add(client, relaying)

    with short_path(folder / _SOCKET) as path:
        await start_server(server, f"unix:{path}", credentials)
        try:
            path.chmod(0o600)
            listening = listen_on(addresses.listen_host, addresses.join_port)
            with closing(Listener(listening, on_accept)):
                yield
        finally:
            await server.stop(0)
            await relays.cancel()


async def _admit_anybody(_context: Context, _method: str) -> None:
    pass


async def _relay_client(client: socket.socket, path: Path) -> None:
    """Relay a connection until it ends or its time is over."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as to_grpc:
        to_grpc.setblocking(False)
        to_grpc.bind(name_relay_socket(client.getpeername()[0]))
        to_grpc.connect(str(path))
        async with asyncio.timeout(limits.JOIN_CONNECTION_S):
            await Relay().run(client, to_grpc)
