"""The roles that may call each gRPC method of a manager.

Methods that are not in `ALLOWED` are denied. A caller's role is the OU of its certificate, or LOCAL
on the unix socket, which is protected by file permissions.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

import grpc.aio

from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.model.acting import ACTS_FOR, describe_author, is_valid_name
from swarm.security import roles
from swarm.security.certificates import Role
from swarm.security.errors import AccessDenied

_USERS: Final = frozenset({Role.LOCAL, Role.ADMIN})
_ON_THE_NODE: Final = frozenset({Role.LOCAL})
_MANAGERS: Final = frozenset({Role.MANAGER})
_NODES: Final = frozenset({Role.MANAGER, Role.WORKER})
_CONTROL = "/swarm.api.v1.Control/"

_METHODS = [m for m in DESCRIPTOR.services_by_name["Control"].methods if m.name != "Calls"]
CONTROL_METHODS: Final = tuple(method.name for method in _METHODS)
STREAMED_METHODS: Final = frozenset(method.name for method in _METHODS if method.server_streaming)

ALLOWED: Final[Mapping[str, Collection[Role]]] = {
    "/swarm.api.v1.Raft/Stream": _MANAGERS,
    "/swarm.api.v1.Raft/SendSnapshot": _MANAGERS,
    "/swarm.api.v1.Managers/GetRaftStatus": _MANAGERS,
    "/swarm.api.v1.Managers/JoinRaft": _MANAGERS,
    "/swarm.api.v1.Managers/Relay": _MANAGERS,
    "/swarm.api.v1.Managers/Logs": _MANAGERS,
    "/swarm.api.v1.Managers/Attach": _MANAGERS,
    "/swarm.api.v1.Dispatcher/Session": _NODES,
    "/swarm.api.v1.Dispatcher/FindImage": _NODES,
    "/swarm.api.v1.Dispatcher/ReleaseImages": _NODES,
    "/swarm.api.v1.Dispatcher/Attach": _NODES,
    "/swarm.api.v1.Certificates/RenewCertificate": _NODES,
    # Only local users may unlock a node or change its cluster membership.
    "/swarm.api.v1.Daemon/Init": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Join": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Unlock": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Leave": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Restore": _ON_THE_NODE,
    "/swarm.api.v1.Daemon/Info": _USERS,
    # Managers call control methods to forward users' requests to the leader. Each call inside a
    # `Calls` stream is authorized separately.
    **{_CONTROL + name: _USERS | _MANAGERS for name in CONTROL_METHODS},
    _CONTROL + "Calls": _USERS | _MANAGERS,
    # These calls are never forwarded to the leader, so only users may make them.
    **{
        _CONTROL + name: _USERS
        for name in ("Backup", "Attach", "ReadFiles", "WriteFiles", "ListProcesses")
    },
    **{_CONTROL + name: _USERS for name in ("ReadRoot", "CommitContainer", "WatchManagers")},
    # Only managers may register an image. They do so once the image is stored on a node.
    _CONTROL + "RegisterImages": _MANAGERS,
    # The registry subprocess requests its TLS certificate from the manager on the same node.
    _CONTROL + "CreateRegistryCertificate": _ON_THE_NODE,
    # Image transfers run on the node that receives the request and are never forwarded.
    **{_CONTROL + name: _USERS for name in ("LoadImage", "SaveImage", "PullImage", "BuildImage")},
    **{_CONTROL + name: _USERS for name in ("PushImage", "ResolveImages")},
}

RAFT_METHODS: Final = frozenset(name for name in ALLOWED if name.startswith("/swarm.api.v1.Raft/"))

# This header identifies the user who made a forwarded request. Only managers may set it.
FORWARDED_FOR: Final = "swarm-forwarded-for"


def caller_of(context: "grpc.aio.ServicerContext[object, object]") -> roles.Caller:
    """Identify the caller by certificate or unix socket. Raise SecurityError if that fails."""
    caller = roles.caller_from_auth_context(context.auth_context())
    if caller.role is Role.LOCAL:
        return roles.local_caller(roles.uid_of_peer(context.peer()))
    return caller


def who_of(context: "grpc.aio.ServicerContext[object, object]") -> tuple[str, bool]:
    """Return the user who made the call, and whether another manager forwarded it.

    If the user acts for somebody else, both are named, as in "root for anna".
    """
    caller = caller_of(context)
    metadata = dict(context.invocation_metadata() or ())
    forwarded_for = metadata.get(FORWARDED_FOR)
    if caller.role is Role.MANAGER:
        if not forwarded_for:
            raise AccessDenied("a manager calls the control API only to pass a request on")
        return str(forwarded_for), True
    acts_for = str(metadata.get(ACTS_FOR, ""))
    if acts_for and not is_valid_name(acts_for):
        raise AccessDenied(f"The header {ACTS_FOR} must hold a short name without spaces.")
    return describe_author(caller.who, acts_for), False


def check_certificates(
    cluster_id: Callable[[], str], refuse: Callable[[roles.Caller, str], Awaitable[str]]
) -> "Callable[[grpc.aio.ServicerContext[object, object], str], Awaitable[str | None]]":
    """Return an authorization check for an `Interceptor`.

    `refuse(caller, method)` returns a reason to deny a caller with a valid certificate, such as a
    removed node. It returns "" to allow the call. The check returns the caller's node id if the
    method is one that workers may call.
    """

    async def check(context: "grpc.aio.ServicerContext[object, object]", method: str) -> str | None:
        caller = caller_of(context)
        roles.authorize(caller, method, ALLOWED, cluster_id=cluster_id())
        refused = await refuse(caller, method)
        if refused:
            raise AccessDenied(refused)
        return caller.node_id if Role.WORKER in ALLOWED[method] else None

    return check


async def refuse_nobody(caller: roles.Caller, method: str) -> str:  # noqa: ARG001
    """Accept every caller. The unix socket uses this, since its callers are local users."""
    return ""
