"""Issue a node's key and certificate without a manager."""

from datetime import UTC, datetime

from swarm.security import certificates
from swarm.security.certificates import KeyPair, Request, Role
from swarm.security.node_keys import NodeBundle


def issue_bundle(
    root: KeyPair,
    role: Role,
    cluster_id: str,
    node_id: str = "",
    keys: Request | None = None,
    now: datetime | None = None,
) -> NodeBundle:
    """By default the key is new, and the node's id is the id of that key."""
    keys, now = keys or certificates.create_request(), now or datetime.now(UTC)
    node_id = node_id or certificates.key_id_of_request(keys.csr_pem)
    certificate = certificates.issue_node_certificate(
        root, keys.csr_pem, node_id=node_id, cluster_id=cluster_id, role=role, now=now
    )
    return NodeBundle(keys.key_pem, certificate, root.certificate_pem)
