"""Helpers that control API methods use for linearizable reads and for writes."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Protocol, TypeVar, cast

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.forwarding import Forwarding, Request, Response
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.networks import certificates
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests import requests, rights
from swarm.manager.core.store import Ids, Store, redacted
from swarm.manager.core.store.kinds import Row, StoreObject
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.model.limits import REPOSITORY_WORK_S_MAX
from swarm.model.messages import copy_with

# A read fails if it finds no leader within this time.
READ_TIMEOUT_S = 5.0
# A slow request has a long deadline, but must not wait that long for a leader.
_ELECTION_S = 10.0
# Time out this long before the client's deadline, so that the client gets a descriptive error.
_ANSWER_S = 0.3

# The managers record refusals, and ask for certificates, for callers who lack the right to do so.
MANAGER = api.Caller(kind=api.CALLER_KIND_SOCKET, who="manager")

_Methods = TypeVar("_Methods", bound="ControlRequests")


class _Request(Protocol):
    request_id: str


_Write = TypeVar("_Write", bound=_Request)


class _Removal(_Request, Protocol):
    reference: str


@dataclass
class ControlRequests:
    manager: Manager
    forwarding: Forwarding
    # Networks are created one at a time, because concurrent requests would choose the same subnet.
    subnet_lock: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)

    @property
    def store(self) -> Store:
        """The current store. Don't keep it across an await, because a snapshot can replace it."""
        return self.manager.store

    def require_cluster(self) -> api.Cluster:
        cluster = self.store.cluster()
        if cluster is None:
            raise Unavailable(
                "This manager is still catching up with the cluster. Try again in a moment."
            )
        return cluster

    async def read(self, context: CallContext) -> None:
        """Wait until the local store has everything that was committed before this call."""
        remaining = context.time_remaining()
        timeout_s = READ_TIMEOUT_S if remaining is None else max(0.0, remaining - _ANSWER_S)
        await self.manager.read(min(timeout_s, READ_TIMEOUT_S))

    async def commit(
        self, caller: api.Caller, request_id: str, build: Callable[[], api.Transaction]
    ) -> api.Result:
        """Commit the transaction that `build` returns, if the caller may make its changes."""
        attempts = requests.commit(request_id, lambda: self.store, build, caller, time.time_ns())
        try:
            transaction = next(attempts)
            while True:
                transaction = attempts.send(await self.manager.propose(transaction))
        except StopIteration as done:
            return cast("api.Result", done.value)

    async def commit_request(
        self,
        build: Callable[[Store, _Write, str], api.Transaction],
        request: _Write,
        caller: api.Caller,
    ) -> api.Result:
        """Commit the transaction that `build` makes of the store, the request and its author."""
        return await self.commit(
            caller, request.request_id, lambda: build(self.store, request, caller.who)
        )

    async def retry_certificates(self, specs: Sequence[api.ServiceSpec]) -> None:
        """Ask for the missing certificates of services that were just deployed, even unchanged."""
        build = partial(certificates.request_retries, specs=specs)
        if build(self.store).changes:
            caller = copy_with(MANAGER, method="UpdateConfig")
            # The deployment has succeeded, and the certificate service retries by itself too.
            with suppress(InvalidRequest):
                await self.commit(caller, "", lambda: build(self.store))

    def check_dry_run(self, caller: api.Caller, transaction: api.Transaction) -> None:
        """Raise Refused if `commit` would refuse this transaction."""
        requests.check_transaction(self.store, rights.user_of(self.store, caller), transaction)

    def is_done(self, request_id: str) -> bool:
        """Return True if an earlier attempt of this request has already succeeded."""
        return requests.earlier_success(self.manager.store, request_id) is not None

    async def create_object(
        self, caller: api.Caller, request_id: str, build: Callable[[Ids], api.Transaction]
    ) -> str:
        """Create an object and return its id. Retrying the request returns the same id."""
        await self.commit(caller, request_id, lambda: build(requests.RequestIds(request_id)))
        return requests.RequestIds(request_id).new()

    async def remove_object(
        self, row_type: type[StoreObject], request: _Removal, caller: api.Caller
    ) -> str:
        """Remove an object and return its id.

        If an earlier attempt has already removed it, return `request.reference` instead.
        """
        if self.is_done(request.request_id):
            return request.reference
        key = resolve.find_object(self.store, row_type, request.reference).id
        await self.commit(
            caller,
            request.request_id,
            lambda: objects.remove(self.store, row_type, key, caller.who),
        )
        return key

    async def read_object(self, row_type: type[Row], reference: str, context: CallContext) -> Row:
        """Look up an object with a linearizable read, and return it with secrets redacted."""
        await self.read(context)
        return redacted(resolve.find_object(self.store, row_type, reference))

    def written_object(self, row_type: type[Row], key: str) -> Row:
        """Return an object with secrets redacted, or an empty object if it has been deleted."""
        return redacted(self.store.get(row_type, key) or row_type())


def on_leader(
    handler: Callable[[_Methods, Request, api.Caller], Awaitable[Response]],
    **limits_s: float,
) -> Callable[[_Methods, Request, CallContext], Awaitable[Response]]:
    """Make an RPC method run on the leader. Followers forward it to the RPC of the same name.

    The decorated method gets the caller in place of the call's context.
    """

    @wraps(handler)
    async def method(self: _Methods, request: Request, context: CallContext) -> Response:
        here = partial(handler, self)
        return await self.forwarding.on_leader(context, request, here, handler.__name__, **limits_s)

    return method


def slow_on_leader(
    handler: Callable[[_Methods, Request, api.Caller], Awaitable[Response]],
) -> Callable[[_Methods, Request, CallContext], Awaitable[Response]]:
    """Like `on_leader`, but a follower waits while the leader reads a backup target."""
    return on_leader(handler, timeout_s=_ELECTION_S, work_s=REPOSITORY_WORK_S_MAX)


def index_of(
    request: api.UpdateServiceRequest | api.RemoveServiceRequest | api.UpdateNodeRequest,
) -> int | None:
    """Return the request's `--check-index` value, or None if it is not set."""
    return request.check_index if request.HasField("check_index") else None
