"""Route a user's write request to the leader and apply it exactly once.

Each attempt has an id derived from the request id, and the store remembers the result under that
id. A retried request therefore finds its earlier result, even on a different leader.
"""

import functools
import hashlib
from collections.abc import Callable, Generator
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.controlapi.data import outside_volumes, visible_data, writers
from swarm.manager.core.controlapi.networks import domains
from swarm.manager.core.controlapi.stacks import preview_upkeep
from swarm.manager.core.controlapi.stacks.releases import preserve_results
from swarm.manager.core.errors import ErrorCode, InvalidRequest, rejection_error, result_of
from swarm.manager.core.requests import audit, rights
from swarm.manager.core.store import Store, precondition
from swarm.manager.core.store.capacity import check_capacity
from swarm.manager.core.store.ids import id_from_number

_ATTEMPTS = 5
# Give up on a call to the leader after this many seconds, in case a new leader has been elected.
_CALL_S = 5.0
# The polling interval while waiting for a leader to be elected.
LEADER_POLL_S = 0.1


class RequestIds:
    """Generates object ids from a request id, so that a retry creates the same objects."""

    def __init__(self, request_id: str) -> None:
        self._request_id = request_id
        self._count = 0

    def new(self) -> str:
        self._count += 1
        return _id_for(f"{self._request_id}:{self._count}")


@functools.lru_cache(maxsize=64)
def _id_for(text: str) -> str:
    """Hash a string into an object id. The result is cached, as each request needs it twice."""
    return id_from_number(int.from_bytes(hashlib.sha256(text.encode()).digest()[:16], "big"))


def commit(
    request_id: str,
    store: Callable[[], Store],
    build: Callable[[], api.Transaction],
    caller: api.Caller,
    now_ns: int,
) -> Generator[api.Transaction, api.Result, api.Result]:
    """Build and commit a transaction, rebuilding it after a version conflict.

    The generator yields each transaction to propose, receives its result, and returns the
    successful one. It raises InvalidRequest on rejection. `store` is a function, because a snapshot
    can replace the store. An empty request id disables deduplication.

    The transaction must pass `check_transaction`, and carries its own audit record.

    Rejections that depend on the store's contents are committed too. Otherwise a delayed duplicate
    could succeed after the client was told that the request failed.
    """
    result = api.Result()
    for attempt_id in _attempt_ids(request_id):
        known = store().request_result(attempt_id) if attempt_id else None
        result = known or (yield _build_attempt(attempt_id, store, build, caller, now_ns))
        if result.code == api.RESULT_OK:
            return result
        if result.rejected:
            break
    raise rejection_error(result)


def check_transaction(store: Store, user: api.User, transaction: api.Transaction) -> None:
    """Raise InvalidRequest if the user may not make these changes, or they harm data or routes.

    The changes that follow from them in previews are added in place.
    """
    rights.check_transaction(store, user, transaction)
    preview_upkeep.extend_transaction(store, transaction)
    writers.check_transaction(store, transaction)
    visible_data.check_transaction(store, transaction)
    outside_volumes.check_transaction(store, transaction)
    domains.check_transaction(store, transaction)


def earlier_success(store: Store, request_id: str) -> api.Result | None:
    """Return the result of an earlier successful attempt of this request, if there is one."""
    if not request_id:
        return None
    results = map(store.request_result, _attempt_ids(request_id))
    return next((v for v in results if v is not None and v.code == api.RESULT_OK), None)


def _attempt_ids(request_id: str) -> list[str]:
    return [f"{request_id}#{attempt}" if request_id else "" for attempt in range(_ATTEMPTS)]


def _build_attempt(
    attempt_id: str,
    store: Callable[[], Store],
    build: Callable[[], api.Transaction],
    caller: api.Caller,
    now_ns: int,
) -> api.Transaction:
    """Build a request's transaction.

    If the request is rejected, build one that records the error. Raise InvalidRequest instead if
    the request is malformed or has no id, or if the caller's token is no longer valid.
    """
    user = rights.user_of(store(), caller)
    try:
        transaction = build()
        check_transaction(store(), user, transaction)
        if user.id:
            # The rights may be taken away before the transaction is applied.
            transaction.preconditions.append(precondition(user))
        if not transaction.HasField("audit"):
            transaction.audit.CopyFrom(audit.describe_transaction(store(), caller, transaction))
        preserve_results(store(), transaction, now_ns)
        no_room = check_capacity(store(), transaction)
        if no_room:
            raise InvalidRequest(no_room)
    except InvalidRequest as invalid:
        if not attempt_id or invalid.code is ErrorCode.INVALID:
            raise
        transaction = api.Transaction(rejection=result_of(invalid))
    transaction.request_id = attempt_id
    return transaction


@dataclass(frozen=True, slots=True)
class HandleLocally:
    """Handle the request here, because this manager is the leader."""


@dataclass(frozen=True, slots=True)
class ForwardToLeader:
    """Forward the request to the leader. After a timeout, its outcome is unknown."""

    raft_id: int
    timeout_s: float


@dataclass(frozen=True, slots=True)
class NoLeader:
    """No leader is available to handle the request."""


Step = HandleLocally | ForwardToLeader | NoLeader


@dataclass(frozen=True, slots=True)
class Route:
    """Decides which manager handles a write request.

    A request is forwarded at most once.
    `forwarded` is True if the request came from a follower. Retries stop at `deadline`, which
    should leave time to return an error to the client.
    """

    forwarded: bool
    deadline: float
    # The leader gets this much more time for a request that keeps it busy.
    work_s: float = 0.0

    def next_step(self, *, leads: bool, leader: int, myself: int, now: float) -> Step:
        """Decide whether to handle the request, forward it or wait for a leader.

        `leads` is True if this manager is the leader and can accept writes. `leader` is the
        leader's Raft id, or 0 if unknown.
        """
        if leads:
            return HandleLocally()
        if self.forwarded or leader in (0, myself):
            # Leadership is changing. The manager that first received the request will retry it.
            return NoLeader()
        timeout_s = max(LEADER_POLL_S, min(_CALL_S, self.deadline - now))
        return ForwardToLeader(leader, timeout_s + self.work_s)

    def should_retry(self, now: float) -> bool:
        """Return True if this manager should retry a request whose outcome is unknown."""
        return not self.forwarded and now <= self.deadline


def is_leader_replaced(asked: int, leader: int) -> bool:
    """Return True if another manager has replaced `asked` as the leader."""
    return leader not in (0, asked)
