"""The kinds of peers that may call each gRPC method of a manager.

Methods that are not in `ALLOWED` are denied. A peer's role is the OU of its certificate, or LOCAL
on the unix socket, which is protected by file permissions. `node_admission.py` then confirms a
node's role in the store, and `guard.py` checks a user's rights.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.manager.api.calls.interceptor import Check, Context
from swarm.security import roles
from swarm.security.certificates import Role

_USERS: Final = frozenset({Role.LOCAL, Role.USER})
_ON_THE_NODE: Final = frozenset({Role.LOCAL})
_MANAGERS: Final = frozenset({Role.MANAGER})
_NODES: Final = frozenset({Role.MANAGER, Role.WORKER})
_CONTROL = "/swarm.api.v1.Control/"

_METHODS = [m for m in DESCRIPTOR.services_by_name["Control"].methods if m.name != "Calls"]
CONTROL_METHODS: Final = tuple(method.name for method in _METHODS)
STREAMED_METHODS: Final = frozenset(method.name for method in _METHODS if method.server_streaming)

# These calls run on the manager that receives them, so only users may make them.
_NEVER_FORWARDED = (
    *("Attach", "Audit", "Backup", "WatchManagers"),
    *("CommitContainer", "CompareFiles", "ListProcesses", "ReadFiles", "ReadRoot", "WriteFiles"),
    *("BuildImage", "LoadImage", "PullImage", "PushImage", "ResolveImages", "SaveImage"),
)
ALLOWED: Final[Mapping[str, Collection[Role]]] = {
    "/swarm.api.v1.Raft/Stream": _MANAGERS,
    "/swarm.api.v1.Raft/SendSnapshot": _MANAGERS,
    "/swarm.api.v1.Managers/GetRaftStatus": _MANAGERS,
    "/swarm.api.v1.Managers/JoinRaft": _MANAGERS,
    "/swarm.api.v1.Managers/Relay": _MANAGERS,
    "/swarm.api.v1.Managers/Logs": _MANAGERS,
    "/swarm.api.v1.Managers/Attach": _MANAGERS,
    "/swarm.api.v1.Managers/SaveState": _MANAGERS,
    "/swarm.api.v1.Dispatcher/Session": _NODES,
    "/swarm.api.v1.Dispatcher/FindImage": _NODES,
    "/swarm.api.v1.Dispatcher/FindRemovedServices": _NODES,
    "/swarm.api.v1.Dispatcher/ReleaseImages": _NODES,
    "/swarm.api.v1.Dispatcher/Attach": _NODES,
    "/swarm.api.v1.Certificates/RenewCertificate": _NODES,
    # Only local users may unlock a node or change its cluster membership.
    "/swarm.api.v1.Daemon/Init": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Join": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Unlock": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Resume": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Leave": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Restore": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Info": _USERS,
    # Managers call control methods to forward users' requests to the leader. Each call inside a
    # `Calls` stream is authorized separately.
    **{_CONTROL + name: _USERS | _MANAGERS for name in CONTROL_METHODS},
    _CONTROL + "Calls": _USERS | _MANAGERS,
    **{_CONTROL + name: _USERS for name in _NEVER_FORWARDED},
    # Only managers may register an image. They do so once the image is stored on a node.
    _CONTROL + "RegisterImages": _MANAGERS,
    _CONTROL + "AppendAudit": _MANAGERS,
    # The registry subprocess requests its TLS certificate from the manager on the same node.
    _CONTROL + "CreateRegistryCertificate": _ON_THE_NODE,
}

RAFT_METHODS: Final = frozenset(name for name in ALLOWED if name.startswith("/swarm.api.v1.Raft/"))


def peer_of(context: Context) -> roles.Peer:
    """Identify the peer by certificate or unix socket. Raise SecurityError if that fails."""
    peer = roles.peer_from_auth_context(context.auth_context())
    if peer.role is Role.LOCAL:
        return roles.local_peer(roles.uid_of_peer(context.peer()))
    return peer


def check_certificates(
    cluster_id: Callable[[], str],
    check_node: Callable[[Context, str], Awaitable[None]] | None = None,
) -> Check:
    """Return an authorization check for an `Interceptor`.

    `check_node` can deny a node that has a valid certificate. The check returns the peer's node id
    if the method is one that workers may call.
    """

    async def check(context: Context, method: str) -> str | None:
        peer = peer_of(context)
        roles.authorize(peer, method, ALLOWED, cluster_id=cluster_id())
        if peer.node_id and check_node is not None:
            await check_node(context, method)
        return peer.node_id if Role.WORKER in ALLOWED[method] else None

    return check
