"""Short-lived tickets that let a node prove it still belongs to the cluster.

A certificate isn't enough, because it stays valid after its node is removed and workers have no
list of nodes to check. Workers therefore require a ticket that a manager has signed in the last few
minutes.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.message import DecodeError

from swarm import api
from swarm.model.cluster.ca import split_pem
from swarm.security.certificates import key_id_of, load_certificates, load_key
from swarm.security.errors import AccessDenied, SecurityError
from swarm.security.node_keys import NodeBundle

# Tickets stay valid long enough to outlast a leader election, even if the nodes' clocks differ.
TICKET_LIFETIME = timedelta(minutes=10)
_ALGORITHM = ec.ECDSA(hashes.SHA256())
# This prefix keeps a ticket's signature from being valid for any other purpose.
_PURPOSE = b"swarm ticket 1\0"
_REMEMBERED_MAX = 4096


def issue_ticket(bundle: NodeBundle, node_id: str, *, now: datetime, pulled_key: str = "") -> bytes:
    """Return a ticket for the node, signed with the manager's key in `bundle`."""
    ticket = api.Ticket(
        node_id=node_id,
        cluster_id=bundle.identity.cluster_id,
        pulled_key=pulled_key,
        expires_at_s=int((now + TICKET_LIFETIME).timestamp()),
    ).SerializeToString()
    signature = load_key(bundle.key_pem).sign(_PURPOSE + ticket, _ALGORITHM)
    signed = api.SignedTicket(
        ticket=ticket, signature=signature, certificate_pem=split_pem(bundle.certificate_pem)[0]
    )
    return signed.SerializeToString()


class TicketCheck:
    """Verifies tickets, and caches those with a valid signature.

    `is_manager` takes the id of the signer's key.
    """

    def __init__(self, cluster_id: str, is_manager: Callable[[str], bool]) -> None:
        self._cluster_id = cluster_id
        self._is_manager = is_manager
        # Maps a signed ticket to its contents and the id of the key that has signed it.
        self._good: dict[bytes, tuple[api.Ticket, str]] = {}

    def check(self, signed: bytes, node_id: str, *, now: datetime | None = None) -> api.Ticket:
        """Return the ticket. Raise AccessDenied unless it is valid and belongs to the node."""
        now = now or datetime.now(UTC)
        ticket, signer_id = self._good.get(signed) or _verify_signature(signed)
        if not self._is_manager(signer_id):
            raise AccessDenied("the ticket doesn't come from a current manager")
        if len(self._good) >= _REMEMBERED_MAX:
            self._good.clear()
        self._good[signed] = ticket, signer_id
        if ticket.node_id != node_id or ticket.cluster_id != self._cluster_id:
            raise AccessDenied(f"the ticket of node {node_id} belongs to another node")
        if ticket.expires_at_s < now.timestamp():
            raise AccessDenied(
                f"The ticket of node {node_id} has expired. Check the clocks of all nodes, "
                "and that this node is still in the cluster."
            )
        return ticket


def _verify_signature(signed: bytes) -> tuple[api.Ticket, str]:
    try:
        wrapped = api.SignedTicket.FromString(signed)
        key = load_certificates(wrapped.certificate_pem)[0].public_key()
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(wrapped.signature, _PURPOSE + wrapped.ticket, _ALGORITHM)
            return api.Ticket.FromString(wrapped.ticket), key_id_of(key)
    except (InvalidSignature, UnsupportedAlgorithm, ValueError, DecodeError, SecurityError):
        pass
    raise AccessDenied("a manager's ticket for this cluster is missing")
