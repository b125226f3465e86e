"""Forward requests from a follower to the leader.

A request is forwarded at most one hop and names its caller. `core.requests.Route`
decides where to send a request and when to retry it.
"""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.manager.api.calls.callers import FORWARDED_FOR, CallContext
from swarm.manager.api.calls.calls import CallStream
from swarm.manager.core.requests import requests
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.model.calls.rejections import NO_LONGER_A_MANAGER, ErrorKind, rejection_of

if TYPE_CHECKING:
    from swarm.api.v1.control_pb2_grpc import ControlAsyncStub

# This timeout applies to callers that set no deadline of their own.
_DEADLINE_S = 15.0
# Time out this long before the client's deadline, so that the client gets a descriptive error.
_ANSWER_S = 0.3

Request = TypeVar("Request")
Response = TypeVar("Response")
OpenChannel = Callable[[str], grpc.aio.Channel]


class Forwarding:
    """Runs a request locally if this manager is the leader, and forwards it otherwise."""

    def __init__(self, manager: Manager, open_channel: OpenChannel) -> None:
        self.manager = manager
        self._open_channel = open_channel
        self._leader: _Leader | None = None
        self._is_old = False
        self._is_closed = False

    async def on_leader(
        self,
        context: CallContext,
        request: Request,
        here: Callable[[Request, api.Caller], Awaitable[Response]],
        method: str,
        timeout_s: float = 3600.0,
        work_s: float = 0.0,
    ) -> Response:
        """Handle the request locally if this manager is the leader, and forward it otherwise.

        `here` is the local handler, and `method` is the RPC to call on the leader. If there is no
        leader, wait for one until the caller's deadline, but at most `timeout_s`. The leader
        itself may take `work_s` longer.
        """
        if getattr(request, "request_id", None) == "":
            # The request needs an id, so that a retry after a leader change takes effect only once.
            request.request_id = secrets.token_hex(16)  # type: ignore[attr-defined]
        timeout_s = min(context.time_remaining() or _DEADLINE_S, timeout_s)
        deadline = time.monotonic() + timeout_s - _ANSWER_S
        route = requests.Route(context.is_forwarded, deadline, work_s)
        while True:
            try:
                match self._next_hop(route):
                    case requests.HandleLocally():
                        return await here(request, context.caller)
                    case requests.ForwardToLeader() as leader:
                        return await self._ask_leader(request, context.caller, method, leader)
                    case requests.NoLeader():
                        raise Unavailable(self.manager.no_leader_message())
            except Unavailable:
                if self._is_closed or not route.should_retry(time.monotonic()):
                    raise
            await self.manager.role_change(requests.LEADER_POLL_S)

    def _next_hop(
        self, route: requests.Route
    ) -> requests.ForwardToLeader | requests.HandleLocally | requests.NoLeader:
        core = self.manager.core
        return route.next_step(
            leads=core.is_leader_ready,
            leader=core.leader,
            myself=core.raft_id,
            now=time.monotonic(),
        )

    async def _ask_leader(
        self, request: object, caller: api.Caller, method: str, leader: requests.ForwardToLeader
    ) -> Any:
        address = self.manager.member_address(leader.raft_id)
        if not address:
            raise Unavailable(self.manager.no_leader_message())
        rpc = getattr(await self._control_of(address), method)
        metadata = ((FORWARDED_FOR, caller.SerializeToString()),)
        call = asyncio.ensure_future(rpc(request, metadata=metadata, timeout=leader.timeout_s))
        changed = asyncio.ensure_future(self._wait_for_new_leader(leader))
        try:
            await asyncio.wait({call, changed}, return_when=asyncio.FIRST_COMPLETED)
            if not call.done() or call.cancelled():
                raise Unavailable("The leader changed while it worked on the request.")
            return call.result()
        except grpc.aio.AioRpcError as error:
            if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                raise Unavailable(error.details() or self.manager.no_leader_message()) from None
            if rejection_of(error).kind == ErrorKind.NO_LONGER_A_MANAGER:
                raise Unavailable(NO_LONGER_A_MANAGER) from None
            raise
        finally:
            call.cancel()
            changed.cancel()

    async def _wait_for_new_leader(self, asked: requests.ForwardToLeader) -> None:
        deadline = time.monotonic() + asked.timeout_s
        while not requests.is_leader_replaced(asked.raft_id, self.manager.core.leader):
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                return
            await self.manager.role_change(left_s)

    async def _control_of(self, address: str) -> "ControlAsyncStub":
        if self._is_closed:
            raise Unavailable("this manager is stopping")
        leader = self._leader
        if leader is None or leader.address != address or self._is_old:
            # Swap the connection before awaiting, so that concurrent requests use the new one.
            before, leader = leader, _Leader(address, self._open_channel(address))
            self._leader, self._is_old = leader, False
            if before is not None:
                await before.close()
        return leader.control

    def reconnect(self) -> None:
        """Reconnect on the next request. Call this after the node's certificate changes."""
        self._is_old = True

    async def close(self) -> None:
        """Close the connection to the leader and stop forwarding requests."""
        self._is_closed = True
        if self._leader is not None:
            await self._leader.close()


class _Leader:
    """A connection to the leader, with one stream that all forwarded requests share."""

    def __init__(self, address: str, channel: grpc.aio.Channel) -> None:
        self.address = address
        self._channel = channel
        self._calls = CallStream(channel)
        self.control = ControlStub(cast("grpc.aio.Channel", self._calls))

    async def close(self) -> None:
        await self._calls.close()
        await self._channel.close()
