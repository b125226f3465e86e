"""Tests for TLS authentication and root pinning, with real handshakes on loopback."""

import asyncio
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import ANY

import grpc
import grpc.aio
import pytest

from swarm.api.v1 import join_pb2, join_pb2_grpc
from swarm.security import certificates, tls, tokens
from swarm.security.certificates import Role
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.security.roles import Peer, peer_from_auth_context
from tests.support.bundles import issue_bundle
from tests.support.waiting import WAIT_S

NOW = datetime.now(UTC)


class Service(join_pb2_grpc.JoinServicer):
    """A fake join service that returns its root certificate and records its callers."""

    def __init__(self, root_pem: bytes) -> None:
        self.root_pem = root_pem
        self.callers: list[Peer | SecurityError] = []

    async def GetRootCertificate(
        self,
        request: join_pb2.RootCertificateRequest,
        context: grpc.aio.ServicerContext,  # type: ignore[type-arg]
    ) -> join_pb2.RootCertificateResponse:
        try:
            self.callers.append(peer_from_auth_context(context.auth_context()))
        except SecurityError as error:
            self.callers.append(error)
        return join_pb2.RootCertificateResponse(certificate_pem=self.root_pem)


def bundle(root: certificates.KeyPair, node_id: str, role: Role = Role.MANAGER) -> NodeBundle:
    return issue_bundle(root, role, "c1", node_id, now=NOW)


@asynccontextmanager
async def serving(
    service: Service, credentials: grpc.ServerCredentials, address: str = "127.0.0.1:0"
) -> AsyncIterator[int]:
    server = grpc.aio.server()
    join_pb2_grpc.add_JoinServicer_to_server(service, server)
    port = server.add_secure_port(address, credentials)
    await server.start()
    try:
        yield port
    finally:
        await server.stop(None)


async def ask(channel: grpc.aio.Channel) -> bytes:
    async with channel:
        answer = await join_pb2_grpc.JoinStub(channel).GetRootCertificate(
            join_pb2.RootCertificateRequest(), timeout=WAIT_S
        )
        return answer.certificate_pem


async def refused(asking: Awaitable[bytes]) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await asking
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    return str(caught.value.details())


async def test_nodes_and_users_are_authenticated(
    root: certificates.KeyPair,
) -> None:
    server, worker = bundle(root, "m1"), bundle(root, "w1", Role.WORKER)
    request = certificates.create_request()
    admin = certificates.issue_user_certificate(
        root, request.csr_pem, name="jane", cluster_id="c1", now=NOW, lifetime=timedelta(days=1)
    )
    service = Service(root.certificate_pem)
    async with serving(service, tls.node_server_credentials(lambda: server)) as port:
        target = f"127.0.0.1:{port}"
        await ask(tls.manager_channel(target, bundle(root, "m2")))
        await ask(tls.manager_channel(target, worker))
        jane = NodeBundle(request.key_pem, admin, root.certificate_pem)
        await ask(tls.manager_channel(target, jane))
    assert service.callers == [
        Peer(Role.MANAGER, "m2", "c1", "node m2", ANY, "m2"),
        Peer(Role.WORKER, "w1", "c1", "node w1", ANY, "w1"),
        Peer(Role.USER, "", "c1", "user jane", ANY, "jane"),
    ]


async def test_busy_node_has_longer_for_its_handshake_than_a_manager(
    root: certificates.KeyPair,
) -> None:
    """The node starts to serve only when a caller with a manager's timeout has given up."""
    node, service = bundle(root, "w1", Role.WORKER), Service(root.certificate_pem)
    is_awake = threading.Event()

    def read_bundle() -> NodeBundle:
        if threading.current_thread() is not threading.main_thread():
            is_awake.wait(WAIT_S)
        return node

    async with serving(service, tls.node_server_credentials(read_bundle)) as port:
        target = f"127.0.0.1:{port}"
        patient = asyncio.create_task(ask(tls.node_channel(target, "w1", node)))
        await asyncio.sleep(0)
        await refused(ask(tls.manager_channel(target, node)))
        is_awake.set()
        assert await patient == root.certificate_pem


async def test_node_channels_ignore_the_http_proxy(
    root: certificates.KeyPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Channels between nodes must ignore an HTTP proxy that is set for pulling images."""
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, "http://127.0.0.1:9")
    server = bundle(root, "m1")
    service = Service(root.certificate_pem)
    async with serving(service, tls.node_server_credentials(lambda: server)) as port:
        await ask(tls.manager_channel(f"127.0.0.1:{port}", bundle(root, "m2")))


async def test_client_without_cluster_certificate_is_rejected(
    issue_server_only: Callable[..., bytes],
    root: certificates.KeyPair,
) -> None:
    server = bundle(root, "m1")
    stranger = bundle(certificates.create_root("c1", now=NOW), "m1")
    posing = NodeBundle(stranger.key_pem, stranger.certificate_pem, root.certificate_pem)
    listener = certificates.create_request()
    listener_certificate = issue_server_only(
        root, listener.csr_pem, hosts=[], cluster_id="c1", now=NOW
    )
    service = Service(root.certificate_pem)
    async with serving(service, tls.node_server_credentials(lambda: server)) as port:
        target = f"127.0.0.1:{port}"
        await refused(ask(tls.manager_channel(target, posing)))
        await refused(ask(tls.join_channel(target, root.certificate_pem)))
        # A server-only certificate can't be used by a client.
        await refused(
            ask(
                tls.manager_channel(
                    target,
                    NodeBundle(listener.key_pem, listener_certificate, root.certificate_pem),
                )
            )
        )
        # The client also rejects a server from another cluster.
        await refused(ask(tls.manager_channel(target, stranger)))
    assert service.callers == []


async def test_a_worker_can_not_pose_as_a_manager(root: certificates.KeyPair) -> None:
    worker = bundle(root, "w1", Role.WORKER)
    service = Service(root.certificate_pem)
    async with serving(service, tls.node_server_credentials(lambda: worker)) as port:
        await refused(ask(tls.manager_channel(f"127.0.0.1:{port}", bundle(root, "m1"))))
    assert service.callers == []


async def test_a_renewed_certificate_is_shown_to_the_next_client(
    root: certificates.KeyPair,
) -> None:
    current = bundle(root, "m1")
    service = Service(root.certificate_pem)
    async with serving(service, tls.node_server_credentials(lambda: current)) as port:
        open_channel = tls.manager_channel(f"127.0.0.1:{port}", bundle(root, "m2"))
        stub = join_pb2_grpc.JoinStub(open_channel)
        await stub.GetRootCertificate(join_pb2.RootCertificateRequest(), timeout=WAIT_S)
        current = bundle(root, "m1")
        shown = await _presented(port)
        assert shown.split() == current.certificate_pem.split()
        # The existing connection survives the renewal.
        await stub.GetRootCertificate(join_pb2.RootCertificateRequest(), timeout=WAIT_S)
        await open_channel.close()


async def _presented(port: int) -> bytes:
    return await asyncio.to_thread(tls.presented_certificate, "127.0.0.1", port, timeout=WAIT_S)


async def test_listener_reloads_only_a_changed_certificate(
    root: certificates.KeyPair,
) -> None:
    """Replacing the certificate at every handshake crashes gRPC with concurrent clients.

    A replacement also invalidates TLS sessions, so the test checks that a session can be resumed.
    """
    current = bundle(root, "m1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # TLS 1.2 creates the session during the handshake
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2"])

    def connect(
        port: int, session: ssl.SSLSession | None = None
    ) -> tuple[ssl.SSLSession | None, bool | None]:
        """Connect, and return the TLS session and whether it was resumed."""
        with (
            socket.create_connection(("127.0.0.1", port), timeout=WAIT_S) as connection,
            context.wrap_socket(connection, session=session) as secured,
        ):
            return secured.session, secured.session_reused

    async with serving(
        Service(root.certificate_pem), tls.join_server_credentials(lambda: current)
    ) as port:
        session, resumed = await asyncio.to_thread(connect, port)
        assert not resumed
        for _ in range(3):
            _, resumed = await asyncio.to_thread(connect, port, session)
            assert resumed
        current = bundle(root, "m1")
        _, resumed = await asyncio.to_thread(connect, port, session)
        assert not resumed


async def test_a_joiner_pins_the_root_by_its_token(root: certificates.KeyPair) -> None:
    server = bundle(root, "m1")
    token = tokens.parse_token(tokens.generate_token(root.certificate_pem))
    service = Service(root.certificate_pem)
    async with serving(service, tls.join_server_credentials(lambda: server)) as port:
        target = f"127.0.0.1:{port}"
        shown = await _presented(port)
        fetched = await ask(tls.unverified_channel(target, shown))
        tokens.check_root(fetched, token)
        assert await ask(tls.join_channel(target, fetched)) == root.certificate_pem
    assert all(isinstance(caller, SecurityError) for caller in service.callers)


async def test_man_in_the_middle_is_detected(root: certificates.KeyPair) -> None:
    """The attacker either relays the real root without a matching certificate, or sends a fake."""
    theirs = certificates.create_root("c1", now=NOW)
    middle = bundle(theirs, "m1")
    worker = bundle(root, "w1", Role.WORKER)
    token = tokens.parse_token(tokens.generate_token(root.certificate_pem))
    with pytest.raises(SecurityError, match="The join token doesn't belong to this cluster"):
        tokens.check_root(theirs.certificate_pem, token)
    for shown in (middle.certificate_pem, worker.certificate_pem):
        with pytest.raises(SecurityError, match="doesn't belong to this cluster"):
            certificates.verify_chain(shown, root.certificate_pem, now=NOW, name=Role.MANAGER)
    service = Service(root.certificate_pem)
    async with serving(service, tls.join_server_credentials(lambda: middle)) as port:
        await refused(ask(tls.join_channel(f"127.0.0.1:{port}", root.certificate_pem)))
        # The unverified channel trusts only the certificate that it was given.
        other = worker.certificate_pem
        await refused(ask(tls.unverified_channel(f"127.0.0.1:{port}", other)))


async def test_the_unix_socket_is_local(tmp_path: Path, root: certificates.KeyPair) -> None:
    service = Service(root.certificate_pem)
    address = f"unix:{tmp_path}/swarmd.sock"
    async with serving(service, tls.local_server_credentials(), address):
        assert await ask(grpc.aio.insecure_channel(address)) == root.certificate_pem
        local = grpc.local_channel_credentials(grpc.LocalConnectionType.UDS)
        assert await ask(grpc.aio.secure_channel(address, local)) == root.certificate_pem
    assert [caller.role for caller in service.callers if isinstance(caller, Peer)] == [
        Role.LOCAL,
        Role.LOCAL,
    ]


@pytest.fixture
def listening() -> Callable[[], int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    return lambda: port


def test_closed_port_gets_a_clear_error(listening: Callable[[], int]) -> None:
    port = listening()
    with pytest.raises(SecurityError, match=f"127.0.0.1:{port} can't be reached .*refused"):
        tls.presented_certificate("127.0.0.1", port, timeout=WAIT_S)


def test_silent_listener_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(SecurityError, match="can't be reached"):
            tls.presented_certificate("127.0.0.1", port, timeout=0.2)
