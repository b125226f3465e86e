"""Tests for identifying and authorizing callers."""

from datetime import UTC, datetime, timedelta
from unittest.mock import ANY

import pytest

from swarm.security import certificates
from swarm.security.certificates import Role
from swarm.security.errors import AccessDenied, SecurityError
from swarm.security.roles import Peer, authorize, local_peer, peer_from_auth_context

NOW = datetime(2026, 11, 23, tzinfo=UTC)
ALLOWED = {
    "/swarm.api.v1.Raft/Stream": {Role.MANAGER},
    "/swarm.api.v1.Control/ListNodes": {Role.USER, Role.LOCAL, Role.MANAGER},
}


def test_caller_is_identified_by_its_certificate(root: certificates.KeyPair) -> None:
    csr = certificates.create_request().csr_pem
    worker = certificates.issue_node_certificate(
        root, csr, node_id="n1", cluster_id="c1", role=Role.WORKER, now=NOW
    )
    admin = certificates.issue_user_certificate(
        root, csr, name="jane", cluster_id="c1", now=NOW, lifetime=timedelta(days=1)
    )
    tls = {"transport_security_type": [b"ssl"]}
    assert peer_from_auth_context(tls | {"x509_pem_cert": [worker]}) == Peer(
        Role.WORKER, "n1", "c1", "node n1", ANY, "n1"
    )
    assert peer_from_auth_context(tls | {"x509_pem_cert": [admin]}) == Peer(
        Role.USER, "", "c1", "user jane", ANY, "jane"
    )


def test_the_caller_on_the_unix_socket_is_local() -> None:
    caller = peer_from_auth_context({"transport_security_type": [b"local"]})
    assert caller == local_peer()
    assert caller.who == "local socket"
    assert local_peer(0).who == "root"
    assert local_peer(3_999_999).who == "uid 3999999"


@pytest.mark.parametrize(
    "context", [{}, {"transport_security_type": [b"ssl"]}, {"x509_pem_cert": [b"nonsense"]}]
)
def test_caller_without_credentials_is_rejected(context: dict[str, list[bytes]]) -> None:
    with pytest.raises(SecurityError):
        peer_from_auth_context(context)


def test_roles_are_checked_at_every_method() -> None:
    manager = Peer(Role.MANAGER, "n1", "c1", "node n1", "n1")
    worker = Peer(Role.WORKER, "n2", "c1", "node n2", "n2")
    authorize(manager, "/swarm.api.v1.Raft/Stream", ALLOWED)
    authorize(local_peer(), "/swarm.api.v1.Control/ListNodes", ALLOWED)
    with pytest.raises(AccessDenied, match="a worker is not allowed to call"):
        authorize(worker, "/swarm.api.v1.Raft/Stream", ALLOWED)
    with pytest.raises(AccessDenied, match="a manager is not allowed to call"):
        authorize(manager, "/swarm.api.v1.Raft/Unknown", ALLOWED)


def test_certificate_of_another_cluster_is_rejected() -> None:
    manager = Peer(Role.MANAGER, "n1", "c2", "node n1", "n1")
    with pytest.raises(AccessDenied, match="node n1 belongs to cluster c2, but this is c1"):
        authorize(manager, "/swarm.api.v1.Raft/Stream", ALLOWED, cluster_id="c1")
    authorize(local_peer(), "/swarm.api.v1.Control/ListNodes", ALLOWED, cluster_id="c1")
