"""Finds out who has made a call to the control API, from its connection and its headers."""

import time
from dataclasses import dataclass
from urllib.parse import unquote

from swarm import api
from swarm.manager.api.calls.authorization import peer_of
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.core.requests import rights
from swarm.manager.core.store import View
from swarm.model.calls.acting import ACTS_AS, ACTS_FOR, Visitor, describe_author, is_valid_name
from swarm.model.cluster.features import FEATURE_LEVEL, LEVEL_HEADER
from swarm.security.certificates import Role
from swarm.security.errors import AccessDenied
from swarm.security.roles import Peer

# This header holds the serialized `api.Caller` of a forwarded request. Only managers may set it.
FORWARDED_FOR = "swarm-forwarded-for-bin"
_LEVEL_DIGITS_MAX = 9


@dataclass(frozen=True, slots=True)
class CallContext:
    """What a method of the control API knows about its call.

    `gateway` is the admin who has named the caller in the header ACTS_AS. `deadline` is a time of
    `time.monotonic`. `feature_level` is the client's, or 0 if it names none.
    """

    caller: api.Caller
    gateway: api.Caller | None = None
    is_forwarded: bool = False
    deadline: float | None = None
    feature_level: int = FEATURE_LEVEL

    def time_remaining(self) -> float | None:
        return None if self.deadline is None else max(0.0, self.deadline - time.monotonic())


def identify_call(view: View, context: Context, method: str) -> CallContext:
    """Return who calls `method`. Raise AccessDenied for a header that is wrong or not allowed."""
    peer, headers = peer_of(context), dict(context.invocation_metadata() or ())
    remaining_s = context.time_remaining()
    deadline = None if remaining_s is None else time.monotonic() + remaining_s  # pyright: ignore[reportUnnecessaryComparison]
    if peer.role is Role.MANAGER:
        forwarded_for = headers.get(FORWARDED_FOR)
        if not forwarded_for or isinstance(forwarded_for, str):
            raise AccessDenied("a manager calls the control API only to pass a request on")
        return CallContext(api.Caller.FromString(forwarded_for), None, True, deadline)
    sender = _identify_peer(view, peer, context.peer(), str(headers.get(ACTS_FOR, "")))
    sender.method = method
    named = str(headers.get(LEVEL_HEADER, ""))[:_LEVEL_DIGITS_MAX]
    level = int(named) if named.isdecimal() else 0
    if ACTS_AS not in headers:
        return CallContext(sender, deadline=deadline, feature_level=level)
    visitor = _identify_visitor(view, str(headers[ACTS_AS]))
    visitor.method = method
    return CallContext(visitor, gateway=sender, deadline=deadline, feature_level=level)


def _identify_peer(view: View, peer: Peer, address: str, acts_for: str) -> api.Caller:
    if acts_for and not is_valid_name(acts_for):
        raise AccessDenied(f"The header {ACTS_FOR} must hold a short name without spaces.")
    if peer.role is Role.LOCAL:
        caller = api.Caller(kind=api.CALLER_KIND_SOCKET, who=peer.who)
    else:
        caller = rights.identify_token(view, peer.key_id)
        caller.address = _host_of(address)
        if not caller.user_id:
            # The name grants nothing, but tells an admin whose revoked token this probably is.
            caller.who += f" as {peer.name}"
    caller.who = describe_author(caller.who, acts_for)
    return caller


def _identify_visitor(view: View, header: str) -> api.Caller:
    visitor = Visitor.from_header(header)
    if visitor is None:
        raise AccessDenied(f"The header {ACTS_AS} must name a token or a person.")
    if visitor.token_id:
        caller = rights.identify_token(view, visitor.token_id)
    else:
        caller = rights.identify_name(view, visitor.name)
    caller.address = visitor.address
    return caller


def _host_of(address: str) -> str:
    """Return the IP address in a gRPC peer's name, such as "ipv6:%5B::1%5D:4711"."""
    host = unquote(address).partition(":")[2].rpartition(":")[0]
    return host.strip("[]").removeprefix("::ffff:")
