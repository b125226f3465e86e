"""Applies users' rights to every call of the control API (docs/design/security.md).

The socket, TLS and `Control.Calls` all reach the API's methods through `GuardedControl`. It decides
nothing itself, and asks `core/requests/rights/`. Changes are checked once more, in
`core/requests/requests.py`.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any

from google.protobuf.message import Message

from swarm import api
from swarm.host.background import Background, stream_until
from swarm.manager.api.calls.authorization import CONTROL_METHODS, STREAMED_METHODS, peer_of
from swarm.manager.api.calls.callers import CallContext, identify_call
from swarm.manager.api.calls.client_versions import check_client
from swarm.manager.api.calls.interceptor import Check, Context
from swarm.manager.api.cluster.audit import RefusalRecorder
from swarm.manager.api.control import ControlApi
from swarm.manager.core.errors import ErrorCode, InvalidRequest, Refused
from swarm.manager.core.requests import audit, rights
from swarm.manager.errors import Unavailable
from swarm.model.messages import copy_with
from swarm.security.certificates import Role

# These methods must work without a leader, so they trust this manager's own copy of the users.
_LEADERLESS = frozenset({"WatchManagers", "Info"})
# The rights behind an open stream are confirmed with the leader this often.
_RECHECK_S = 1.0
# A manager that is cut off can't learn of a revocation. It ends users' streams after this time.
_LEADERLESS_S_MAX = 10.0


class GuardedControl:
    """Has the RPC methods of `control`, and runs each only for a caller who may use it."""

    def __init__(self, control: ControlApi, background: Background) -> None:
        self._control = control
        self._refusals = RefusalRecorder(control, background)
        for name in CONTROL_METHODS:
            answer = self._answer_stream if name in STREAMED_METHODS else self._answer_once
            setattr(self, name, partial(answer, name))

    def with_token_check(self, check_peer: Check) -> Check:
        """Extend an interceptor's check, so that nothing is read from a revoked token."""

        async def check(context: Context, method: str) -> str | None:
            node_id = await check_peer(context, method)
            peer = peer_of(context)
            if peer.role is Role.USER:
                name = method.rpartition("/")[2]
                is_known = rights.identify_token(self._control.store, peer.key_id).user_id
                if not is_known or name in _LEADERLESS:
                    # The token may be so new that this manager must catch up first.
                    async with self._admit_call(name, context, is_current=bool(is_known)):
                        pass
            return node_id

        return check

    async def _answer_once(self, name: str, request: Any, context: Context) -> Any:
        async with self._admit_call(name, context) as call:
            method = getattr(self._control, name)
            answer = await method(await call.check_input(request), call.context)
            return await call.hide_fields(answer)

    async def _answer_stream(
        self, name: str, request: Any, context: Context
    ) -> AsyncGenerator[Any]:
        async with self._admit_call(name, context) as call:
            answers = getattr(self._control, name)(await call.check_input(request), call.context)
            if _has_stored_rights(call.context):
                answers = stream_until(call.watch_rights, answers)
            async with aclosing(answers):
                async for answer in answers:
                    yield await call.hide_fields(answer)

    @asynccontextmanager
    async def _admit_call(
        self, name: str, grpc_context: Context, *, is_current: bool = False
    ) -> AsyncGenerator["_Call"]:
        """Yield the call of a valid caller, and record it in the audit log if it is refused."""
        control = self._control
        context = identify_call(control.store, grpc_context, name)
        is_current = is_current or context.is_forwarded or name == "WatchManagers"
        if _has_stored_rights(context) and not is_current:
            await control.read(context)
            context = identify_call(control.store, grpc_context, name)
        call = _Call(control, context, name)
        try:
            call.confirm_user()
            yield call
        except InvalidRequest as error:
            if error.code in (ErrorCode.REFUSED, ErrorCode.UNAUTHENTICATED):
                record = audit.describe_refusal(
                    control.store, call.culprit, call.request, error.summary
                )
                await self._refusals.record_refusal(record)
            raise


class _Call:
    """One call in progress. Its caller's rights are looked up again for each message."""

    def __init__(self, control: ControlApi, context: CallContext, name: str) -> None:
        self._control = control
        self._name = name
        self._first_user: api.User | None = None
        self.context = context
        # The first request, and the caller who is to blame for a refusal.
        self.request: Message | None = None
        self.culprit = context.caller

    def confirm_user(self) -> api.User:
        """Return the caller's rights. Raise an error if they are gone or have changed."""
        store, now_ns, gateway = self._control.store, time.time_ns(), self.context.gateway
        if gateway is not None:
            self.culprit = gateway
            if not rights.is_admin(rights.user_of(store, gateway, now_ns)):
                raise Refused(f"User {gateway.who} may not act as somebody else", "Ask an admin.")
            self.culprit = self.context.caller
        user = rights.user_of(store, self.context.caller, now_ns)
        first = self._first_user = self._first_user or user
        if user is not first and user.spec != first.spec:
            raise Unavailable("Your rights have just changed. Run the command again.")
        return user

    async def check_input(self, request: Message | AsyncIterator[Message]) -> Any:
        """Check a request. Of a stream, check the first now, and the others as they are read."""
        if isinstance(request, Message):
            return await self._check_request(request)
        first = await anext(request, None)
        return self._check_stream(first and await self._check_request(first), request)

    async def _check_stream(
        self, first: Message | None, others: AsyncIterator[Message]
    ) -> AsyncIterator[Message]:
        if first is not None:
            yield first
            async for request in others:
                yield await self._check_request(request)

    async def _check_request(self, request: Message) -> Message:
        store, context = self._control.store, self.context
        self.request = self.request or request
        rights.check_call(store, self.confirm_user(), self._name, request)
        check_client(store, context.feature_level, request)
        # The manager that has forwarded a call has recorded it already.
        if not context.is_forwarded and (
            record := audit.describe_call(store, context.caller, request)
        ):
            await self._control.append_record(record, context)
        return request

    async def hide_fields(self, answer: Message) -> Message:
        # A user who has removed their own token must still get the answer.
        is_stream = self._name in STREAMED_METHODS
        user = self._first_user if self._first_user and not is_stream else self.confirm_user()
        if rights.is_admin(user):
            return answer
        # A stream may keep an answer, to compare the next one with it.
        shown = copy_with(answer) if is_stream else answer
        for _ in rights.hide_fields(self._control.store, user, shown):
            await asyncio.sleep(0)
        return shown

    async def watch_rights(self) -> None:
        """Raise an error as soon as the caller's rights are gone, have changed, or are in doubt."""
        while True:
            await asyncio.sleep(_RECHECK_S)
            if self._name not in _LEADERLESS:
                await self._control.manager.read(_LEADERLESS_S_MAX)
            self.confirm_user()


def _has_stored_rights(context: CallContext) -> bool:
    return context.caller.kind != api.CALLER_KIND_SOCKET
