"""Identifies the caller of a gRPC method and checks its role.

The role is part of the certificate, so each listener can authorize calls locally. Each service
provides a table of the roles that may call its methods.
"""

import pwd
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from swarm.model.acting import is_valid_name
from swarm.security.certificates import Role, identity_of
from swarm.security.errors import AccessDenied, SecurityError

_ROLE_NAMES = {
    Role.MANAGER: "a manager",
    Role.WORKER: "a worker",
    Role.ADMIN: "an administrator",
    Role.LOCAL: "a user of the local socket",
}
_PEER_NAME = re.compile(r"/uid-(\d+)-\d+$")


@dataclass(frozen=True)
class Caller:
    """The authenticated caller of a gRPC method.

    `node_id` is empty for a person, and `cluster_id` is empty on the unix socket. `who` is recorded
    as the author of changes, for example "node ID", "admin NAME" or "anna".
    """

    role: Role
    node_id: str
    cluster_id: str
    who: str


@lru_cache(maxsize=256)
def local_caller(uid: int | None = None) -> Caller:
    return Caller(Role.LOCAL, "", "", "local socket" if uid is None else _user_name(uid))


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


def caller_from_auth_context(auth_context: Mapping[str, Iterable[bytes]]) -> Caller:
    """Return the Caller for a gRPC auth context, whose certificate gRPC has already verified.

    Raise SecurityError if a remote caller has no certificate or no role.
    """
    for pem in auth_context.get("x509_pem_cert", ()):
        return _caller_of(pem)
    if b"local" in auth_context.get("transport_security_type", ()):
        return local_caller()
    raise SecurityError(
        "You need a certificate to connect here. Create one with `swarmctl cert create`, or "
        "use the unix socket."
    )


@lru_cache(maxsize=4096)
def _caller_of(certificate_pem: bytes) -> Caller:
    # The result is cached, because parsing a certificate takes longer than handling a typical RPC.
    identity = identity_of(certificate_pem)
    kind = "admin" if identity.role is Role.ADMIN else "node"
    who = f"{kind} {identity.name}"
    return Caller(identity.role, identity.node_id, identity.cluster_id, who)


def authorize(
    caller: Caller, method: str, allowed: Mapping[str, Collection[Role]], *, cluster_id: str = ""
) -> None:
    """Raise AccessDenied unless `allowed` lists the caller's role for the method.

    `method` has the form "/package.Service/Method". A certificate for a cluster other than
    `cluster_id` is rejected, even if both clusters share a certificate authority.
    """
    if caller.role not in allowed.get(method, ()):
        raise AccessDenied(
            f"{_ROLE_NAMES[caller.role]} is not allowed to call {method}{_denial_hint(caller.role)}"
        )
    if cluster_id and caller.role is not Role.LOCAL and caller.cluster_id != cluster_id:
        raise AccessDenied(
            f"The certificate of {caller.who} belongs to cluster {caller.cluster_id}, but "
            f"this is {cluster_id}. Use a certificate of this cluster."
        )


def _denial_hint(role: Role) -> str:
    if role is Role.WORKER:
        return ". Run the command on a manager, or promote this node first."
    if role is Role.ADMIN:
        return ". Run the command on that machine."
    return ""
