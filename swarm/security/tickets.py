"""Short-lived tickets that let a node prove it still belongs to the cluster.

A certificate isn't enough, because it stays valid after its node is removed and workers have no
list of nodes to check. Workers therefore require a ticket that a manager has signed in the last few
minutes.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.message import DecodeError

from swarm import api
from swarm.security.certificates import Role, identity_of, load_certificates, load_key, verify_chain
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
        ticket=ticket, signature=signature, certificate_pem=bundle.certificate_pem
    )
    return signed.SerializeToString()


class TicketCheck:
    """Verifies tickets, and caches those with a valid signature."""

    def __init__(self, cluster_id: str, root_pem: Callable[[], bytes]) -> None:
        self._cluster_id = cluster_id
        self._root_pem = root_pem
        self._good: dict[bytes, api.Ticket] = {}

    def check(self, signed: bytes, node_id: str, *, now: datetime | None = None) -> api.Ticket:
        """Return the ticket. Raise AccessDenied unless it is valid and belongs to the node."""
        now = now or datetime.now(UTC)
        ticket = self._good.get(signed) or self._verify_ticket(signed, now)
        if ticket.node_id != node_id or ticket.cluster_id != self._cluster_id:
            raise AccessDenied(f"the ticket of node {node_id} belongs to another node")
        if ticket.expires_at_s < now.timestamp():
            raise AccessDenied(
                f"The ticket of node {node_id} has expired. Check the clocks of all nodes, "
                "and that this node is still in the cluster."
            )
        return ticket

    def _verify_ticket(self, signed: bytes, now: datetime) -> api.Ticket:
        try:
            wrapped = api.SignedTicket.FromString(signed)
            verify_chain(wrapped.certificate_pem, self._root_pem(), now=now)
            signer = identity_of(wrapped.certificate_pem)
            key = load_certificates(wrapped.certificate_pem)[0].public_key()
            if signer.role is not Role.MANAGER or not isinstance(key, ec.EllipticCurvePublicKey):
                raise AccessDenied("the ticket doesn't come from a manager")
            key.verify(wrapped.signature, _PURPOSE + wrapped.ticket, _ALGORITHM)
            ticket = api.Ticket.FromString(wrapped.ticket)
        except (InvalidSignature, DecodeError, SecurityError):
            raise AccessDenied("a manager's ticket for this cluster is missing") from None
        if len(self._good) >= _REMEMBERED_MAX:
            self._good.clear()
        self._good[signed] = ticket
        return ticket
