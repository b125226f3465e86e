"""TLS credentials for gRPC servers and channels.

Nodes use mutual TLS. A client verifies the name `swarm-manager`, which only managers' certificates
have, instead of a host name. A joining node has no root certificate yet. It fetches the root over
an unverified connection and checks it against the digest in the join token.
"""

import os
import resource
import socket
import ssl
import time
from collections.abc import Callable, Sequence

import grpc
import grpc.aio

from swarm.host.keepalive import CHANNEL_KEEPALIVE
from swarm.model.limits import HANDSHAKE_BYTES, HANDSHAKE_S
from swarm.security.certificates import Role
from swarm.security.errors import SecurityError, Unreachable
from swarm.security.node_keys import NodeBundle

ChannelOptions = Sequence[tuple[str, str | int]]

# Reconnect quickly enough for a failover, without flooding a dead peer.
_RECONNECT: ChannelOptions = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
)
# After this time, the caller is better off with another manager.
_MANAGER_CONNECT_S = 2.0

# Before replacing a certificate, wait this long for TLS handshakes that are about to use it.
_HANDSHAKE_GRACE_S = 0.1


def node_server_credentials(current: Callable[[], NodeBundle]) -> grpc.ServerCredentials:
    """Return server credentials that require a client certificate from this cluster.

    gRPC calls `current` from its own thread at each handshake. New connections therefore get a
    renewed certificate, and open ones are unaffected.
    """
    return _dynamic_credentials(current, require_client_authentication=True)


def limit_strangers() -> Sequence[tuple[str, int]]:
    """Return the options that protect a mutual TLS server from clients without a certificate."""
    open_files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # The process must still be able to open its files, above all the Raft log. The limit on memory
    # matters only without a router, whose firewall lets far fewer strangers in.
    connections_max = min(open_files_max // 2, memory_bytes // 8 // HANDSHAKE_BYTES)
    return (
        ("grpc.server_handshake_timeout_ms", int(HANDSHAKE_S * 1000)),
        ("grpc.max_allowed_incoming_connections", connections_max),
    )


def join_server_credentials(current: Callable[[], NodeBundle]) -> grpc.ServerCredentials:
    """Return credentials for the join port, which doesn't ask for a client certificate."""
    return _dynamic_credentials(current, require_client_authentication=False)


def local_server_credentials() -> grpc.ServerCredentials:
    """Return credentials for the unix socket, whose file mode controls access."""
    return grpc.local_server_credentials(grpc.LocalConnectionType.UDS)


def _dynamic_credentials(
    current: Callable[[], NodeBundle], *, require_client_authentication: bool
) -> grpc.ServerCredentials:
    certificate = ServerCertificate(current)
    return grpc.dynamic_ssl_server_credentials(
        certificate.initial_config(),
        certificate.renewed_config,  # pyright: ignore[reportArgumentType] - None is for no change
        require_client_authentication,
    )


class ServerCertificate:
    """Supplies a gRPC server's certificate, replacing it only after a renewal.

    gRPC frees the old certificate even if a handshake in another thread is about to use it
    (https://github.com/grpc/grpc/issues/36693). Replacing it for every handshake would crash the
    process when two clients connect at the same time.
    """

    def __init__(self, current: Callable[[], NodeBundle]) -> None:
        self._current = current
        self._shown = current()

    def initial_config(self) -> grpc.ServerCertificateConfiguration:
        return _server_config(self._shown)

    def renewed_config(self) -> grpc.ServerCertificateConfiguration | None:
        """Return the new certificate, or None if it is unchanged."""
        bundle = self._current()
        if bundle == self._shown:
            return None
        # Wait for TLS handshakes that still need the old certificate. No new handshake can start,
        # because gRPC holds the listener's lock during this call.
        time.sleep(_HANDSHAKE_GRACE_S)
        self._shown = bundle
        return _server_config(bundle)


def _server_config(bundle: NodeBundle) -> grpc.ServerCertificateConfiguration:
    # Former roots can pass the handshake, because each call is then authorized by the caller's key.
    return grpc.ssl_server_certificate_configuration(
        [(bundle.key_pem, bundle.certificate_pem)], bundle.root_pem + bundle.former_roots_pem
    )


def manager_channel(
    target: str, bundle: NodeBundle, options: ChannelOptions = ()
) -> grpc.aio.Channel:
    """Open a channel from this node to a manager.

    gRPC can't change a channel's certificate, so open a new channel after a renewal.
    """
    return _tls_channel(target, bundle.root_pem, bundle.key_pem, bundle.certificate_pem, options)


def node_channel(
    target: str, node_id: str, bundle: NodeBundle, options: ChannelOptions = ()
) -> grpc.aio.Channel:
    """Open a channel that connects only to the node with the given id.

    No other node can answer, so a busy one gets all the time that its port allows for a handshake.
    The kernel notices a dead machine sooner (see swarm.host.keepalive).
    """
    credentials = (bundle.root_pem, bundle.key_pem, bundle.certificate_pem)
    return _tls_channel(target, *credentials, options, name=node_id, connect_s=HANDSHAKE_S)


def join_channel(target: str, root_pem: bytes, options: ChannelOptions = ()) -> grpc.aio.Channel:
    """Open a channel to a manager's join port, trusting the verified root certificate."""
    return _tls_channel(target, root_pem, None, None, options)


def unverified_channel(
    target: str, certificate_pem: bytes, options: ChannelOptions = ()
) -> grpc.aio.Channel:
    """Open a channel that trusts whichever certificate the server presented.

    Use this channel only to fetch the root certificate, and compare that with the join token.
    """
    return _tls_channel(target, certificate_pem, None, None, options)


def _tls_channel(
    target: str,
    root_pem: bytes,
    key_pem: bytes | None,
    certificate_pem: bytes | None,
    options: ChannelOptions,
    name: str = Role.MANAGER.value,
    connect_s: float = _MANAGER_CONNECT_S,
) -> grpc.aio.Channel:
    credentials = grpc.ssl_channel_credentials(root_pem, key_pem, certificate_pem)
    own = [
        ("grpc.ssl_target_name_override", name),
        # The node may have an HTTP proxy for pulling images, but that proxy can't reach other
        # nodes.
        ("grpc.enable_http_proxy", 0),
        # gRPC's "minimum backoff" is really the timeout of one connection attempt.
        ("grpc.min_reconnect_backoff_ms", int(connect_s * 1000)),
    ]
    options = [*own, *_RECONNECT, *CHANNEL_KEEPALIVE, *options]
    return grpc.aio.secure_channel(target, credentials, options=options)


def presented_certificate(host: str, port: int, *, timeout: float) -> bytes:
    """Fetch a server's certificate in PEM format, without verifying it.

    `timeout` is in seconds and applies to each network operation. Raise Unreachable if no TLS
    server answers.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    try:
        with (
            socket.create_connection((host, port), timeout=timeout) as connection,
            context.wrap_socket(connection, server_hostname=host) as secured,
        ):
            der = secured.getpeercert(binary_form=True)
    except ssl.SSLError as error:
        raise Unreachable(
            f"{host}:{port} doesn't answer like a manager ({error.reason or error}). Check "
            "the address and port."
        ) from error
    except OSError as error:
        raise Unreachable(
            f"{host}:{port} can't be reached ({error.strerror or error}). Check the address, "
            "the firewall, and that swarmd is running there."
        ) from error
    if not der:
        raise SecurityError(f"{host}:{port} has no certificate. Check the address and port.")
    return ssl.DER_cert_to_PEM_cert(der).encode()
