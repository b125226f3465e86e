"""Tests for a real manager's join port, its addresses and expired certificates."""

import asyncio
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import grpc.aio
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from swarm import api
from swarm.api.v1.join_pb2_grpc import CertificatesStub, JoinStub
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.manager.api.calls.callers import CallContext
from swarm.model import limits
from swarm.node.addresses import Addresses
from swarm.node.config import NodeConfig
from swarm.node.errors import JoinError
from swarm.node.joining import renew_certificate
from swarm.node.node import Node
from swarm.node.state import StoredState
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    create_root,
    validity_of,
)
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import (
    join_channel,
    node_server_credentials,
)
from swarm.security.tokens import generate_token
from tests.support.loopback.one_manager import OneManager, refused
from tests.support.users import ROOT

GET_ROOT = "/swarm.api.v1.Join/GetRootCertificate"


async def test_joining_node_gets_new_address_of_only_manager(manager: OneManager) -> None:
    """A manager's address can change, or it can gain a VPN address that others can't reach."""
    (before,) = manager.store.members()
    now = Addresses("0.0.0.0", "203.0.113.7", 2377)
    await manager.role.update_addresses(now, is_given=False)
    assert list(manager.store.members()) == [before]
    await manager.role.update_addresses(now, is_given=True)
    (member,) = manager.store.members()
    assert (member.address, member.join_address) == ("203.0.113.7:2378", "203.0.113.7:2377")
    _, answer = await manager.join(manager.token("worker"))
    assert [one.address for one in answer.managers] == ["203.0.113.7:2378"]
    revision = manager.store.store_version
    await manager.role.update_addresses(now, is_given=True)
    assert manager.store.store_version == revision


async def test_manager_with_peers_keeps_its_known_address(
    manager: OneManager,
) -> None:
    """Other managers couldn't reach it at a wrong address, and could never learn the right one."""
    (before,) = manager.store.members()
    other = api.Member(id="7", raft_id=7, node_id="n7", learner=True, address="203.0.113.8:2378")
    await manager.role.manager.propose(
        api.Transaction(changes=[api.Change(create=api.Object(member=other))])
    )
    await manager.role.update_addresses(Addresses("0.0.0.0", "203.0.113.7", 2377), is_given=True)
    assert manager.store.member(before.raft_id) == before


async def test_idle_unauthenticated_connections_are_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unauthenticated clients on the join port must not use up the manager's file descriptors."""
    monkeypatch.setattr(limits, "JOIN_CONNECTION_S", 1.0)
    monkeypatch.setattr("swarm.security.tls.HANDSHAKE_S", 1.0)
    one = OneManager(tmp_path, Addresses("127.9.9.1", "127.9.9.1", 2377))
    await one.role.start()
    try:
        async with join_channel("127.9.9.1:2377", one.bundle.root_pem) as channel:
            silent = channel.stream_stream(GET_ROOT)(timeout=60)
            assert await silent.code() is grpc.StatusCode.UNAVAILABLE
        for port in (2377, 2378):
            reader, writer = await asyncio.open_connection("127.9.9.1", port)
            async with asyncio.timeout(10):
                with suppress(ConnectionResetError):
                    assert not await reader.read(1000)
            writer.close()
    finally:
        await one.role.stop()


async def test_lost_manager_gets_new_address_if_reachable(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A loopback address, for example, would make the leader connect to itself."""
    bundle, _ = await manager.join(manager.token("manager"))
    lost = api.Member(
        id="7", raft_id=7, node_id=bundle.identity.node_id, address="203.0.113.8:2378"
    )
    change = api.Change(create=api.Object(member=lost))
    await manager.role.manager.propose(api.Transaction(changes=[change]))
    monkeypatch.setattr(manager.role.manager.core, "reachable_members", lambda: frozenset({1}))
    server = grpc.aio.server()
    port = server.add_secure_port("127.0.0.1:0", node_server_credentials(lambda: bundle))
    await server.start()
    for address, after in (
        (manager.addresses.node_address, lost.address),
        (f"127.0.0.1:{port}", f"127.0.0.1:{port}"),
    ):
        manager.role.manager.introduce_peer(7, address)
        await manager.role.update_addresses(manager.addresses, is_given=True)
        found = manager.store.member(7)
        assert found is not None
        assert found.address == after
    assert found.join_address == f"127.0.0.1:{port - 1}"
    await server.stop(0)


async def test_manager_keeps_known_address_if_it_answers_there(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restarted manager may report a VPN address that the others can't reach.

    Raft's activity flag can't decide this, because every quorum check resets it.
    """
    bundle, _ = await manager.join(manager.token("manager"))
    server = grpc.aio.server()
    known, other = (
        f"{host}:{server.add_secure_port(f'{host}:0', node_server_credentials(lambda: bundle))}"
        for host in ("127.0.0.1", "127.0.0.2")
    )
    await server.start()
    member = api.Member(id="7", raft_id=7, node_id=bundle.identity.node_id, address=known)
    change = api.Change(create=api.Object(member=member))
    await manager.role.manager.propose(api.Transaction(changes=[change]))
    monkeypatch.setattr(manager.role.manager.core, "reachable_members", lambda: frozenset({1}))
    manager.role.manager.introduce_peer(7, other)
    await manager.role.update_addresses(manager.addresses, is_given=True)
    found = manager.store.member(7)
    assert found is not None
    assert found.address == known
    await server.stop(0)


async def test_foreign_and_expired_certificates_are_rejected(manager: OneManager) -> None:
    foreign = manager.forge(create_root("someothercluster", now=datetime.now(UTC)))
    bundle, _ = await manager.join(manager.token("manager"))
    for certificate, key in (
        (foreign.certificate_pem, foreign.key_pem),
        (expired(bundle.certificate_pem, manager.root), bundle.key_pem),
    ):
        caller = NodeBundle(key, certificate, manager.root.certificate_pem)
        async with manager.channel(caller) as channel:
            code, _ = await refused(
                ManagersStub(channel).JoinRaft(api.JoinRaftRequest(), timeout=3)
            )
            assert code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


async def test_manager_renews_its_own_expired_certificate(
    manager: OneManager,
) -> None:
    """After months without power, no other manager could renew the expired certificate."""
    node = Node(manager.config)
    old = expired(manager.bundle.certificate_pem, manager.root)
    manager.bundle = NodeBundle(manager.bundle.key_pem, old, manager.bundle.root_pem)
    node.identity.set_identity(manager.state, manager.bundle)
    node.manager.server = manager.role
    await node._roles._renew_certificate()
    manager.bundle = node.identity.bundle
    assert validity_of(manager.bundle.certificate_pem)[1] > datetime.now(UTC) + timedelta(days=80)
    async with manager.channel(manager.bundle) as channel:
        ask = CertificatesStub(channel).RenewCertificate
        answer = await ask(
            api.RenewCertificateRequest(csr_pem=create_request(manager.bundle.key_pem).csr_pem)
        )
        code, said = await refused(
            ask(api.RenewCertificateRequest(csr_pem=create_request().csr_pem))
        )
    assert answer.role == api.NODE_ROLE_MANAGER
    assert (code, said[:24]) == (grpc.StatusCode.PERMISSION_DENIED, "A node must keep its key")


async def test_expired_worker_returns_unless_it_was_removed(
    manager: OneManager, tmp_path: Path
) -> None:
    bundle, joined = await manager.join(manager.token("worker"))
    old = replace(bundle, certificate_pem=expired(bundle.certificate_pem, manager.root))
    for _ in range(limits.FORMER_ROOTS_MAX):
        await manager.rotate_root()
    managers = [manager.addresses.node_address]
    # Only the agent has heard of this manager.
    node = Node(NodeConfig(tmp_path / "w1", tmp_path / "w1.sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState(joined.cluster_id, joined.node_id), old)
    node._on_agent_event({"event": "no_session", "managers": managers})
    await node._roles._renew_certificate()
    renewed = await renew_certificate(node.identity.bundle, managers)
    assert (renewed.identity, renewed.root_pem) == (bundle.identity, manager.root.certificate_pem)

    removal = api.RemoveNodeRequest(reference=joined.node_id, force=True)
    await manager.role.unguarded.RemoveNode(removal, CallContext(ROOT))
    with pytest.raises(JoinError, match="was removed"):
        await renew_certificate(old, managers)


async def test_join_port_renews_only_for_a_nodes_private_key(manager: OneManager) -> None:
    assert manager.alice is not None
    own = x509.load_pem_x509_csr(create_request(manager.bundle.key_pem).csr_pem)
    der = own.public_bytes(Encoding.DER)
    # A copy of the certificate gives a thief the public key, but no signature.
    unsigned = x509.load_der_x509_csr(der[:-1] + bytes([der[-1] ^ 1]))
    async with join_channel(manager.addresses.join_address, manager.bundle.root_pem) as channel:
        for csr_pem, reason in (
            (unsigned.public_bytes(Encoding.PEM), "not signed with its own key"),
            (manager.bundle.certificate_pem, "not a certificate request"),
            (create_request().csr_pem, "was removed"),
            (create_request(manager.alice.key_pem).csr_pem, "was removed"),
        ):
            request = api.RenewCertificateRequest(csr_pem=csr_pem)
            assert reason in (await refused(JoinStub(channel).RenewCertificate(request)))[1]


async def test_expired_worker_trusts_no_other_clusters_manager(manager: OneManager) -> None:
    bundle, _ = await manager.join(manager.token("worker"))
    other_root = create_root("other", now=datetime.now(UTC)).certificate_pem
    old = NodeBundle(bundle.key_pem, expired(bundle.certificate_pem, manager.root), other_root)
    with pytest.raises(JoinError, match="CERTIFICATE_VERIFY_FAILED"):
        await renew_certificate(old, [manager.addresses.node_address])


def expired(certificate_pem: bytes, root: KeyPair) -> bytes:
    """Return a validly signed copy of the certificate that expired a minute ago."""
    old = x509.load_pem_x509_certificate(certificate_pem)
    issuer = x509.load_pem_x509_certificate(root.certificate_pem)
    key = load_pem_private_key(root.key_pem, None)
    builder = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(issuer.subject)
        .public_key(old.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(old.not_valid_before_utc)
        .not_valid_after(datetime.now(UTC) - timedelta(minutes=1))
    )
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    signed = builder.sign(key, hashes.SHA256())  # type: ignore[arg-type]
    return signed.public_bytes(Encoding.PEM)


async def test_tokens_choose_the_role_and_wrong_ones_are_refused(manager: OneManager) -> None:
    _, worker = await manager.join(manager.token("worker"))
    assert worker.role == api.NODE_ROLE_WORKER
    bundle, joined = await manager.join(manager.token("manager"), "m2")
    assert joined.role == api.NODE_ROLE_MANAGER
    assert bundle.identity.role is Role.MANAGER
    with pytest.raises((JoinError, SecurityError), match="token"):
        await manager.join(manager.token("worker")[:-5] + "aaaaa")
    with pytest.raises(SecurityError):
        await manager.join("SWMTKN-1-nonsense")
    assert len(list(manager.store.nodes())) == 3


async def test_token_of_another_cluster_is_never_revealed(
    manager: OneManager, tmp_path: Path
) -> None:
    """The CA digest is checked before the join secret is sent, so an impostor learns nothing."""
    other_root = create_root("another", now=datetime.now(UTC))
    with pytest.raises(SecurityError, match=r"digest|root|token"):
        await manager.join(generate_token(other_root.certificate_pem))


async def test_joining_again_with_the_same_key_is_the_same_node(manager: OneManager) -> None:
    keys = create_request()
    request = api.JoinClusterRequest(
        token=manager.token("worker"),
        csr_pem=keys.csr_pem,
        description=api.NodeDescription(hostname="w"),
        address="127.0.0.1",
    )
    root = manager.root.certificate_pem
    async with join_channel(manager.addresses.join_address, root) as channel:
        first = await JoinStub(channel).JoinCluster(request)
        second = await JoinStub(channel).JoinCluster(request)
    assert first.node_id == second.node_id
    assert len([n for n in manager.store.nodes() if n.id == first.node_id]) == 1


async def test_full_join_port_evicts_the_greediest_address(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "JOIN_CONNECTION_S", 600.0)
    host = manager.addresses.listen_host
    with ExitStack() as stack:

        async def connect(source: str) -> asyncio.StreamReader:
            reader, writer = await asyncio.open_connection(host, 2377, local_addr=(source, 0))
            stack.callback(writer.close)
            return reader

        slow_node = await connect("127.9.9.2")
        oldest, *_ = [await connect("127.9.9.3") for _ in range(limits.JOIN_CONNECTIONS_MAX)]
        with pytest.raises(ConnectionResetError):
            await oldest.read()
        await manager.join(manager.token("worker"))
        assert not slow_node.at_eof()
        assert slow_node.exception() is None


async def test_wrong_tokens_leave_the_rate_limit_to_nodes(manager: OneManager) -> None:
    root = manager.root.certificate_pem
    async with join_channel(manager.addresses.join_address, root) as channel:
        for _ in range(limits.JOIN_PORT_CALLS.burst):  # The port itself refuses more.
            code, _ = await refused(JoinStub(channel).JoinCluster(api.JoinClusterRequest()))
            assert code is grpc.StatusCode.PERMISSION_DENIED


async def test_the_join_listener_takes_no_large_messages(manager: OneManager) -> None:
    root = manager.root.certificate_pem
    async with join_channel(manager.addresses.join_address, root) as channel:
        request = api.JoinClusterRequest(token="x" * 200_000)
        code, _ = await refused(JoinStub(channel).JoinCluster(request))
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
