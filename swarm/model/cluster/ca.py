"""The cluster's root certificates, and the nodes that a rotation waits for.

See docs/design/security.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from swarm import api

# A client sends the id of its root in this header. If the root has been replaced, the manager
# returns the new one in the trailer.
ROOT_HEADER = "swarm-root"
NEW_ROOT_TRAILER = "swarm-new-root-bin"
# Such a client also gets the managers' current addresses, separated by commas
# (docs/design/security.md).
MANAGERS_TRAILER = "swarm-managers-bin"

_PEM_END = b"-----END CERTIFICATE-----\n"
_ID_LENGTH = 32


@dataclass(frozen=True, slots=True)
class NewRoot:
    """A new root, the same root signed by the current one, and join tokens for it."""

    certificate_pem: bytes
    cross_certificate_pem: bytes
    key_pem: bytes = field(repr=False)
    worker_token: str = field(repr=False)
    manager_token: str = field(repr=False)


def root_id_of(certificate_pem: bytes) -> str:
    import hashlib  # This import is slow, and swarmctl's daily commands don't need it.

    return hashlib.sha256(certificate_pem).hexdigest()[:_ID_LENGTH]


def split_pem(certificates_pem: bytes) -> list[bytes]:
    return [part + _PEM_END for part in certificates_pem.split(_PEM_END)[:-1]]


def is_rotating(cluster: api.Cluster) -> bool:
    return any(root.is_trusted for root in cluster.former_roots)


def trusted_roots(cluster: api.Cluster) -> list[bytes]:
    """Return the roots by which nodes verify a server, newest first."""
    former = (root.certificate_pem for root in cluster.former_roots if root.is_trusted)
    return [cluster.root_certificate_pem, *former]


def trusted_root_ids(cluster: api.Cluster) -> list[str]:
    return list(map(root_id_of, trusted_roots(cluster)))


def root_by_id(cluster: api.Cluster) -> dict[str, bytes]:
    """Return all roots that pass a TLS handshake as a caller's issuer, newest first."""
    roots = (cluster.root_certificate_pem, *(root.certificate_pem for root in cluster.former_roots))
    return {root_id_of(pem): pem for pem in roots}


def cross_certificates(cluster: api.Cluster) -> bytes:
    """Return the chain that leads from the newest root to each former one."""
    return b"".join(root.cross_certificate_pem for root in cluster.former_roots)


def issuer_of(node: api.Node) -> str:
    """Return the id of the root that has issued the node's certificate, or "" if it is unknown."""
    return next(iter(node.description.root_ids), "")


def nodes_to_wait_for(
    root_ids: Sequence[str], nodes: Iterable[api.Node], manager_ids: Collection[str]
) -> Iterator[api.Node]:
    """Yield the managers, and the workers that aren't down, that lack these roots."""
    for node in nodes:
        is_needed = node.id in manager_ids or node.status.state != api.NODE_STATE_DOWN
        if is_needed and node.description.root_ids != root_ids:
            yield node
