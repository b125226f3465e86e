"""Identifies the caller of a gRPC method and checks its role.

Each service provides a table of the roles that may call its methods. A stolen root key can sign any
name and role, so the listener must also know the caller's key (docs/design/security.md).
"""

import pwd
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from swarm.model.calls.acting import is_valid_name
from swarm.security.certificates import Role, identity_of
from swarm.security.errors import AccessDenied, SecurityError

_ROLE_NAMES = {
    Role.MANAGER: "a manager",
    Role.WORKER: "a worker",
    Role.USER: "a remote user",
    Role.LOCAL: "a user of the local socket",
}
_PEER_NAME = re.compile(r"/uid-(\d+)-\d+$")


@dataclass(frozen=True)
class Peer:
    """The authenticated other end of a gRPC connection.

    `node_id` is empty for a person. `cluster_id` and `key_id` are empty on the unix socket. `who`
    is for example "node ID" or "anna".
    """

    role: Role
    node_id: str
    cluster_id: str
    who: str
    key_id: str = ""
    name: str = ""  # The name in the certificate


@lru_cache(maxsize=256)
def local_peer(uid: int | None = None) -> Peer:
    return Peer(Role.LOCAL, "", "", "local socket" if uid is None else _user_name(uid))


def _user_name(uid: int) -> str:
    """Return the name of this machine's user, or "uid 1000" if it has none that we can record."""
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        name = ""
    # The changes that the leader makes by itself have the author "reconciler".
    return name if is_valid_name(name) and name != "reconciler" else f"uid {uid}"


def peer_name(uid: int, number: int) -> str:
    """Return a socket name that carries the user's uid to gRPC (see `node.local_socket`)."""
    return f"uid-{uid}-{number}"


def uid_of_peer(peer: str) -> int | None:
    """Extract the uid from gRPC's `context.peer()`, or return None if it has none."""
    found = _PEER_NAME.search(peer)
    return int(found.group(1)) if found else None


def peer_from_auth_context(auth_context: Mapping[str, Iterable[bytes]]) -> Peer:
    """Return the Peer for a gRPC auth context, whose certificate gRPC has already verified.

    Raise SecurityError if a remote caller has no certificate or no role.
    """
    for pem in auth_context.get("x509_pem_cert", ()):
        return _peer_of(pem)
    if b"local" in auth_context.get("transport_security_type", ()):
        return local_peer()
    raise SecurityError(
        "You need a token to connect here. Get one with `swarmctl user create`, or use the unix "
        "socket."
    )


@lru_cache(maxsize=4096)
def _peer_of(certificate_pem: bytes) -> Peer:
    # The result is cached, because parsing a certificate takes longer than handling a typical RPC.
    identity = identity_of(certificate_pem)
    who = f"{'user' if identity.role is Role.USER else 'node'} {identity.name}"
    return Peer(
        identity.role, identity.node_id, identity.cluster_id, who, identity.key_id, identity.name
    )


def authorize(
    peer: Peer, method: str, allowed: Mapping[str, Collection[Role]], *, cluster_id: str = ""
) -> None:
    """Raise AccessDenied unless `allowed` lists the peer's role for the method.

    `method` has the form "/package.Service/Method". A certificate for a cluster other than
    `cluster_id` is rejected, even if both clusters share a certificate authority.
    """
    if peer.node_id and peer.node_id != peer.key_id:
        raise AccessDenied(f"The certificate of {peer.who} doesn't have that node's key.")
    if peer.role not in allowed.get(method, ()):
        raise AccessDenied(
            f"{_ROLE_NAMES[peer.role]} is not allowed to call {method}{_denial_hint(peer.role)}"
        )
    if cluster_id and peer.role is not Role.LOCAL and peer.cluster_id != cluster_id:
        raise AccessDenied(
            f"The certificate of {peer.who} belongs to cluster {peer.cluster_id}, but "
            f"this is {cluster_id}. Use a certificate of this cluster."
        )


def _denial_hint(role: Role) -> str:
    if role is Role.WORKER:
        return ". Run the command on a manager, or promote this node first."
    if role is Role.USER:
        return ". Run the command on that machine."
    return ""
