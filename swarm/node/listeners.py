"""A node's listening ports, its gRPC servers and their message size limits.

Every node serves a unix socket. A manager also serves the node port, and `swarm.node.join_port`.
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Sequence
from pathlib import Path

import grpc
import grpc.aio

from swarm.api.v1.control_pb2_grpc import add_ControlServicer_to_server
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer, add_DaemonServicer_to_server
from swarm.api.v1.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from swarm.api.v1.join_pb2_grpc import add_CertificatesServicer_to_server
from swarm.api.v1.managers_pb2_grpc import add_ManagersServicer_to_server
from swarm.api.v1.raft_pb2_grpc import add_RaftServicer_to_server
from swarm.host.keepalive import FIXED_WINDOW, SERVER_KEEPALIVE
from swarm.host.sockets.listener import bind
from swarm.manager.api.calls.calls import ControlWithCalls
from swarm.manager.api.calls.interceptor import Interceptor
from swarm.manager.api.guard import GuardedControl
from swarm.manager.api.peers.dispatcher import DispatcherApi
from swarm.manager.api.peers.join import CertificatesApi
from swarm.manager.api.peers.managers import ManagersApi
from swarm.manager.api.peers.raft import RaftApi
from swarm.model.limits import MESSAGE_BYTES_MAX
from swarm.model.networks.networks import join_host_port
from swarm.node.addresses import Addresses, resolve_host
from swarm.node.errors import AddressError, ListenError
from swarm.security.tls import limit_strangers
from swarm.worker.network.port_holder import holder_of

log = logging.getLogger(__name__)

_BIND_RETRY_S = 2.0

_LIMITS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", -1),
    *FIXED_WINDOW,
)
_SERVER_OPTIONS = (*_LIMITS, ("grpc.so_reuseport", 0), *SERVER_KEEPALIVE)
# The options for reconnecting and keepalive are added by `swarm.security.tls`.
CHANNEL_OPTIONS = (
    *_LIMITS,
    # Channels don't share connections, so closing one channel can't break another.
    ("grpc.use_local_subchannel_pool", 1),
)


def create_server(interceptor: Interceptor, options: Sequence[tuple[str, int]]) -> grpc.aio.Server:
    """Create a gRPC server that looks up methods by name instead of registering them.

    gRPC keeps a waiting task for each registered method and scans all of them on every call. That
    costs 0.1 ms with our 70 methods.
    """
    server = grpc.aio.server(interceptors=(interceptor,), options=options)
    # gRPC also adds every method as a generic handler, so registration can be skipped.
    server.add_registered_method_handlers = lambda *_: None  # type: ignore[method-assign]
    return server


async def serve_socket(
    path: Path,
    credentials: grpc.ServerCredentials,
    interceptor: Interceptor,
    daemon: DaemonServicer,
    control: object,
) -> grpc.aio.Server:
    """Start the gRPC server to which `LocalSocket` forwards local users' connections."""
    server = create_server(interceptor, _SERVER_OPTIONS)
    add_DaemonServicer_to_server(daemon, server)
    add_ControlServicer_to_server(ControlWithCalls(control, interceptor.check), server)  # type: ignore[arg-type]
    return await start_server(server, f"unix:{path}", credentials)


async def serve_node_port(
    addresses: Addresses,
    credentials: grpc.ServerCredentials,
    interceptor: Interceptor,
    *,
    raft: RaftApi,
    managers: ManagersApi,
    dispatcher: DispatcherApi,
    certificates: CertificatesApi,
    control: GuardedControl,
    daemon: DaemonServicer | None = None,
) -> grpc.aio.Server:
    """Start the mutual TLS server that other nodes and remote users use."""
    server = create_server(interceptor, (*_SERVER_OPTIONS, *limit_strangers()))
    add_RaftServicer_to_server(raft, server)
    add_ManagersServicer_to_server(managers, server)
    add_DispatcherServicer_to_server(dispatcher, server)
    add_CertificatesServicer_to_server(certificates, server)
    add_ControlServicer_to_server(ControlWithCalls(control, interceptor.check), server)  # type: ignore[arg-type]
    if daemon is not None:
        add_DaemonServicer_to_server(daemon, server)
    address = join_host_port(addresses.listen_host, addresses.node_port)
    return await start_server(server, address, credentials)


def check_ports_free(addresses: Addresses) -> None:
    """Raise ListenError unless both manager ports are free. This may block briefly."""
    for port in (addresses.node_port, addresses.join_port):
        listen_on(addresses.listen_host, port).close()


def check_listen_host(addresses: Addresses) -> None:
    """Raise ListenError if the listen address doesn't belong to this machine.

    This also applies to workers, which publish service ports on that address.
    """
    listen_on(addresses.listen_host, addresses.join_port, any_port=True).close()


def listen_on(host: str, port: int, *, any_port: bool = False) -> socket.socket:
    """Return a listening socket, or raise ListenError. With `any_port`, the kernel chooses."""
    try:
        return bind(host, 0 if any_port else port, dual_stack=True)
    except OSError as error:
        raise _cannot_listen(host, port, error) from None


def _cannot_listen(host: str, port: int, error: OSError) -> ListenError:
    shown = join_host_port(host, port)
    recovery_hint = "Choose another address with --listen-addr."
    match error.errno:
        case errno.EADDRINUSE:
            why = f"{holder_of(port, host=host)} uses it"
            recovery_hint = "Stop that program, or choose another address with --listen-addr."
        case errno.EADDRNOTAVAIL:
            why = "it is not an address of this machine"
            # Don't suggest listening on 0.0.0.0, because a node keeps using the address that it
            # joined with.
            recovery_hint = "Choose one of its addresses with --listen-addr."
        case errno.EACCES:
            why = "only root can use ports below 1024"
        case _:
            why = str(error.strerror)
    return ListenError(f"Can't listen on {shown}: {why}. {recovery_hint}")


async def start_server(
    server: grpc.aio.Server, address: str, credentials: grpc.ServerCredentials
) -> grpc.aio.Server:
    """Start the server, or raise ListenError if the port was taken after it was checked."""
    try:
        bound = server.add_secure_port(address, credentials)
    except RuntimeError as error:
        log.debug("%s: %s", address, error)
        bound = 0
    if not bound:
        shown = address.removeprefix("unix:")
        raise ListenError(
            f"Can't listen on {shown}. Another process uses it, or it is not an address of "
            "this machine. Choose another with --listen-addr."
        )
    await server.start()
    return server


async def bind_when_free(host: str, port: int, server_name: str) -> socket.socket:
    """Listen on the port of a host or interface, and try again until that succeeds.

    This suits servers that the node can work without. The first failure is logged as a warning,
    which begins with `server_name`.
    """
    has_warned = False
    while True:
        try:
            return bind(await asyncio.to_thread(resolve_host, host), port)
        except (OSError, OverflowError, AddressError) as error:
            if not has_warned:
                log.warning("%s can't listen on port %d yet: %s", server_name, port, error)
            has_warned = True
        await asyncio.sleep(_BIND_RETRY_S)
