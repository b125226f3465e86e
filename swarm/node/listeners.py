"""The gRPC servers of a node: the unix socket, and on a manager the two ports.

Frame limits are set once, here.
"""

import errno
import logging
import socket
from collections.abc import Callable, Sequence
from pathlib import Path

import grpc
import grpc.aio

from swarm.api.v1.control_pb2_grpc import add_ControlServicer_to_server
from swarm.api.v1.daemon_pb2_grpc import DaemonServicer, add_DaemonServicer_to_server
from swarm.api.v1.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from swarm.api.v1.join_pb2_grpc import (
    add_CertificatesServicer_to_server,
    add_JoinServicer_to_server,
)
from swarm.api.v1.managers_pb2_grpc import add_ManagersServicer_to_server
from swarm.api.v1.raft_pb2_grpc import add_RaftServicer_to_server
from swarm.daemon.keepalive import SERVER_KEEPALIVE
from swarm.manager.api.calls import ControlWithCalls
from swarm.manager.api.control import ControlApi
from swarm.manager.api.dispatcher import DispatcherApi
from swarm.manager.api.interceptor import Interceptor
from swarm.manager.api.join import CertificatesApi, JoinApi
from swarm.manager.api.managers import ManagersApi
from swarm.manager.api.raft import RaftApi
from swarm.node.addresses import Addresses, join_host_port
from swarm.worker.network.port_holder import holder_of

log = logging.getLogger(__name__)

_MESSAGE_BYTES_MAX = 32 << 20
_JOIN_MESSAGE_BYTES_MAX = 64 << 10
_JOIN_CALLS_MAX = 32
# Who asks nothing for so long is no machine that joins, and takes a descriptor.
_JOIN_IDLE_MS = 20_000
# The same of who does not even begin with TLS, on either port: nodes give up long before.
_HANDSHAKE_MS = 20_000

_SERVER_OPTIONS = (
    ("grpc.max_receive_message_length", _MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", -1),
    ("grpc.so_reuseport", 0),
    *SERVER_KEEPALIVE,
)
# How channels reconnect, and notice that nobody is there, is `swarm.security.tls`'s to say.
CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", _MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", -1),
    # Connections are the caller's own: closing one must not leave another half dead.
    ("grpc.use_local_subchannel_pool", 1),
)


class ListenError(Exception):
    """One line: which address can't be listened on, and what to do."""


def _create_server(
    interceptors: Sequence[grpc.aio.ServerInterceptor],
    options: Sequence[tuple[str, int]],
    calls_max: int | None = None,
) -> grpc.aio.Server:
    """One whose methods are found by their names, as they come.

    For a registered method gRPC keeps a task that waits for its next call, and each call of any
    method begins by looking at all those tasks: a tenth of a millisecond for our 70.
    """
    server = grpc.aio.server(
        interceptors=interceptors, options=options, maximum_concurrent_rpcs=calls_max
    )
    server.add_registered_method_handlers = _register_nothing  # type: ignore[method-assign]
    return server


def _register_nothing(service_name: str, method_handlers: object) -> None:
    """They are generic handlers too."""


async def serve_socket(
    path: Path,
    credentials: grpc.ServerCredentials,
    interceptor: Interceptor,
    daemon: DaemonServicer,
    control: object,
) -> grpc.aio.Server:
    """Behind the local daemon's socket (`local_socket`), which lets its users in."""
    server = _create_server((interceptor,), _SERVER_OPTIONS)
    add_DaemonServicer_to_server(daemon, server)
    add_ControlServicer_to_server(ControlWithCalls(control, interceptor.check), server)  # type: ignore[arg-type]
    _bind_port(server, f"unix:{path}", credentials, str(path))
    await server.start()
    return server


async def serve_node_port(
    addresses: Addresses,
    credentials: grpc.ServerCredentials,
    interceptor: Interceptor,
    *,
    raft: RaftApi,
    managers: ManagersApi,
    dispatcher: DispatcherApi,
    certificates: CertificatesApi,
    control: ControlApi,
    daemon: DaemonServicer | None = None,
) -> grpc.aio.Server:
    """All that is between nodes, and administrators: mutual TLS."""
    options = (*_SERVER_OPTIONS, ("grpc.server_handshake_timeout_ms", _HANDSHAKE_MS))
    server = _create_server((interceptor,), options)
    add_RaftServicer_to_server(raft, server)
    add_ManagersServicer_to_server(managers, server)
    add_DispatcherServicer_to_server(dispatcher, server)
    add_CertificatesServicer_to_server(certificates, server)
    add_ControlServicer_to_server(ControlWithCalls(control, interceptor.check), server)  # type: ignore[arg-type]
    if daemon is not None:
        add_DaemonServicer_to_server(daemon, server)
    address = join_host_port(addresses.listen_host, addresses.node_port)
    _bind_port(server, address, credentials, address)
    await server.start()
    return server


async def serve_join_port(
    addresses: Addresses,
    credentials: grpc.ServerCredentials,
    errors: grpc.aio.ServerInterceptor,
    join: JoinApi,
) -> grpc.aio.Server:
    """TLS with a server certificate only, for those that have none yet."""
    options = (
        *_SERVER_OPTIONS[1:],
        ("grpc.max_receive_message_length", _JOIN_MESSAGE_BYTES_MAX),
        ("grpc.max_connection_idle_ms", _JOIN_IDLE_MS),
        ("grpc.server_handshake_timeout_ms", _HANDSHAKE_MS),
    )
    server = _create_server((errors,), options, calls_max=_JOIN_CALLS_MAX)
    add_JoinServicer_to_server(join, server)
    address = join_host_port(addresses.listen_host, addresses.join_port)
    _bind_port(server, address, credentials, address)
    await server.start()
    return server


def check_ports_free(addresses: Addresses) -> None:
    """ListenError if a manager's two ports can't be listened on now. Blocking, for a moment."""
    for port in (addresses.node_port, addresses.join_port):
        family = socket.AF_INET6 if ":" in addresses.listen_host else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            # As gRPC does: connections of an earlier life that linger are in nobody's way.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((addresses.listen_host, port))
                probe.listen()
            except OSError as error:
                raise _cannot_listen(addresses.listen_host, port, error) from None


def check_listen_host(addresses: Addresses) -> None:
    """ListenError if the listen address is none of this machine: a worker's published ports and
    tasks are listened for on it, too."""
    family = socket.AF_INET6 if ":" in addresses.listen_host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((addresses.listen_host, 0))
        except OSError as error:
            raise _cannot_listen(addresses.listen_host, addresses.join_port, error) from None


def _cannot_listen(host: str, port: int, error: OSError) -> ListenError:
    shown = join_host_port(host, port)
    recovery_hint = "Choose another address with --listen-addr."
    match error.errno:
        case errno.EADDRINUSE:
            why = f"{holder_of(port, host=host)} uses it"
            recovery_hint = "Stop that program, or choose another address with --listen-addr."
        case errno.EADDRNOTAVAIL:
            why = "it is not an address of this machine"
            # A node that is in a swarm does not go over to all of them: `Membership.listen_addr`.
            recovery_hint = "Choose one of its addresses with --listen-addr."
        case errno.EACCES:
            why = "only root can use ports below 1024"
        case _:
            why = str(error.strerror)
    return ListenError(f"Can't listen on {shown}: {why}. {recovery_hint}")


def _bind_port(
    server: grpc.aio.Server, address: str, credentials: grpc.ServerCredentials, shown: str
) -> None:
    """What can be known beforehand was checked (`check_free`); this is for what came between."""
    bind: Callable[[str, grpc.ServerCredentials], int] = server.add_secure_port
    try:
        bound = bind(address, credentials)
    except RuntimeError as error:
        log.debug("%s: %s", address, error)
        bound = 0
    if not bound:
        raise ListenError(
            f"Can't listen on {shown}. Another process uses it, or it is not an address of "
            "this machine. Choose another with --listen-addr."
        )
