"""The gRPC connection to the managers, with failover and retries.

If a manager is unreachable or has no leader, the call moves on to the next manager until a deadline
passes. A rejected call isn't retried. Every write carries a request ID, so it takes effect only
once however often it is sent.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Self, TypeVar, cast
from urllib.parse import quote

from grpc import StatusCode

from swarm.api.v1 import control_pb2, daemon_pb2
from swarm.client.channel import CallError, Channel, Stub
from swarm.client.endpoints import SYSTEM_SOCKET, Endpoint, advise_on_system_socket
from swarm.client.errors import (
    AmbiguousError,
    InUseError,
    InvalidTokenError,
    NotFoundError,
    OutdatedError,
    OutdatedPlanError,
    RefusedError,
    SwarmError,
    UnavailableError,
    UnsupportedError,
    UnusableEndpointError,
    WorkerNodeError,
)
from swarm.client.tokens import find_token_problem, is_from_former_root
from swarm.model.calls.acting import Visitor
from swarm.model.calls.rejections import ErrorKind
from swarm.model.text import join_lines

if TYPE_CHECKING:
    import grpc

    from swarm import api
    from swarm.api.v1.control_pb2_grpc import ControlStub
    from swarm.api.v1.daemon_pb2_grpc import DaemonStub
    from swarm.client.tunnels import Tunnel

    UnaryCall = grpc.UnaryUnaryMultiCallable
    StreamCall = grpc.UnaryStreamMultiCallable
    BidirectionalCall = grpc.StreamStreamMultiCallable

Request = TypeVar("Request")
Response = TypeVar("Response")

DEADLINE_S = 30.0
"""The overall timeout for a call in seconds, including all retries."""
_ATTEMPT_S = 6.0
"""Seconds to wait for one manager before trying the next.

This is slightly longer than the manager's own read timeout.
"""
_HEAD_START_S, _TUNNEL_HEAD_START_S = 0.5, 0.8
"""Seconds that a manager gets to accept the first connection, before the next one is tried too.

The next tunnel may need a login, which is slow and can ask for a password.
"""
_CONNECT_POLL_S = 0.005
_ROUND_PAUSE_S = 0.1
_UNREACHABLE_ROUNDS = 3
"""How many times to try each address before giving up, if no manager has ever responded."""
_CHANGE_ATTEMPTS = 10
_TOO_LARGE = "message larger than max"
# Maps the beginnings of gRPC's own sentences to ours. A manager passes these sentences on if its
# call to another node fails.
_REASON_BY_GRPC_TEXT = {
    "Deadline Exceeded": "swarmd took too long",
    "failed to connect to all addresses|connections to all backends": "swarmd can't be reached",
    "Socket closed|Stream removed|recvmsg:|Cancelling all calls": "the connection to swarmd broke",
}
_RETRIED = frozenset({StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED})


def retry_on_conflict(change: Callable[[], Response]) -> Response:
    """Run a read-modify-write function, retrying on version conflicts.

    Raise OutdatedError after ten conflicts.
    """
    for _ in range(_CHANGE_ATTEMPTS - 1):
        try:
            return change()
        except OutdatedError:
            continue
    return change()


class Stubs:
    """The channel and stubs for one endpoint."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        control = Stub(channel, control_pb2.DESCRIPTOR.services_by_name["Control"])
        daemon = Stub(channel, daemon_pb2.DESCRIPTOR.services_by_name["Daemon"])
        self.control, self.daemon = cast("ControlStub", control), cast("DaemonStub", daemon)


class Connection:
    """A connection to the managers with automatic failover. Use it as a context manager.

    Managers record `acts_for` as an author of changes.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        credentials: api.Credentials | None = None,
        *,
        deadline_s: float = DEADLINE_S,
        attempt_s: float = _ATTEMPT_S,
        acts_for: str = "",
    ) -> None:
        self.endpoints = list(endpoints)
        self._credentials = credentials
        self._deadline_s = deadline_s
        self._attempt_s = attempt_s
        self._acts_for = acts_for
        self._acts_as: Visitor | None = None
        self._accepts_local = False
        # If True, lists of services and tasks show only a part of each large spec.
        self.short_specs = False
        # The name of the context that has the token, or "".
        self._context = ""
        self._on_token_update: Callable[[api.Credentials], None] | None = None
        # This gets each endpoint that answers in the place of the one that we have begun with.
        self._on_failover: Callable[[Endpoint], None] | None = None
        self._stubs: dict[int, Stubs] = {}
        self._current = self._last_answering = 0
        self._has_connected = False
        self._answered = False
        self._closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._closed = True
        # Copy the list of channels, because another thread may be adding one.
        for stubs in list(self._stubs.values()):
            stubs.channel.close()

    def clone(
        self,
        endpoints: Sequence[Endpoint] = (),
        *,
        acts_for: str = "",
        acts_as: Visitor | None = None,
        accepts_local: bool = False,
    ) -> Self:
        """Return a copy of this client that can be closed independently.

        The copy opens its own channels, to `endpoints` if they are given. Otherwise it starts with
        the manager that last responded. Managers record `acts_for` as an author of its changes.
        With `acts_as`, the copy has only that person's rights. Only an admin may use it.
        With `accepts_local`, a worker's socket answers for the containers of its own node.
        """
        other = type(self)(
            endpoints or self.endpoints,
            self._credentials,
            deadline_s=self._deadline_s,
            acts_for=acts_for or self._acts_for,
        )
        other._current = 0 if endpoints else self._current  # noqa: SLF001 - same class
        other._has_connected = self._answered and not endpoints  # noqa: SLF001
        other._acts_as = acts_as or self._acts_as  # noqa: SLF001
        other._accepts_local = accepts_local or self._accepts_local  # noqa: SLF001
        other.short_specs = self.short_specs
        other._context = self._context  # noqa: SLF001
        other._on_token_update = self._on_token_update  # noqa: SLF001
        return other

    def call(
        self,
        method: Callable[[Stubs], UnaryCall[Request, Response]],
        request: Request,
        deadline_s: float | None = None,
        *,
        work_s: float = 0.0,
    ) -> Response:
        """Call `method`, trying each manager in turn until one responds.

        Write requests get a request ID if they have none. `work_s` is added to each attempt, for a
        call that keeps a manager busy. Raise SwarmError if the call is rejected or times out.
        """
        changes = hasattr(request, "request_id")
        sent: Any = request
        if changes and not sent.request_id:
            # Set the request ID on a copy, so that the caller can reuse its request.
            sent = sent.__class__(request_id=os.urandom(16).hex())
            sent.MergeFrom(request)

        def attempt(stubs: Stubs, timeout_s: float) -> Response:
            return method(stubs)(sent, timeout=timeout_s)

        deadline_s = deadline_s or self._deadline_s
        return self._call_with_retries(attempt, deadline_s, changes=changes, work_s=work_s)

    def exchange(
        self,
        method: Callable[[Stubs], BidirectionalCall[Request, Response]],
        requests: Iterator[Request],
    ) -> Iterator[Response]:
        """Open a bidirectional stream to a manager that answers, without retries."""
        with self._single_attempt(self._find_manager()) as stubs:
            yield from method(stubs)(requests)

    def call_once(self, call: Callable[[Stubs], Response], *, current: bool = False) -> Response:
        """Run `call` once against the first endpoint, without retries.

        If `current` is True, use a manager that answers instead.
        """
        with self._single_attempt(self._find_manager() if current else 0) as stubs:
            return call(stubs)

    @contextmanager
    def _single_attempt(self, index: int) -> Generator[Stubs]:
        try:
            self._connect([index])
            yield self._get_stubs(index)
        except CallError as error:
            if _is_unreachable(error):
                raise self._connection_error([self.endpoints[index]], error) from error
            raise from_rpc_error(error) from error

    def find_own_socket(self) -> str | None:
        """Return swarmd's unix socket, or None if the calls are remote or act as a visitor."""
        endpoint = self.endpoints[self._current]
        if not endpoint.is_unix or self._acts_as is not None:
            return None
        return endpoint.target.removeprefix("unix:")

    def _find_manager(self) -> int:
        """Return the index of an endpoint that answers, for a call that can't be repeated."""
        if len(self.endpoints) > 1 and not self._answered:
            self.call(lambda stubs: stubs.daemon.Info, daemon_pb2.InfoRequest())
        return self._current

    def follow(
        self,
        method: Callable[[Stubs], StreamCall[Request, Response]],
        request: Request | Callable[[], Request],
        *,
        resume: bool = True,
    ) -> Iterator[Response]:
        """Yield the responses of a server-streaming call.

        If `resume` is set and the connection drops, the request is resent to the next manager. To
        resume where the stream left off, pass a function that builds an up-to-date request.
        """

        def open_stream(stubs: Stubs, _timeout_s: float) -> Iterator[Response]:
            sent: Any = request() if callable(request) else request
            stream = method(stubs)(sent)
            # Wait for the first response here, so that its errors are retried like those of a call.
            return chain(list(islice(stream, 1)), stream)

        while True:
            stream = self._call_with_retries(open_stream, self._deadline_s)
            try:
                yield from stream
                return
            except CallError as error:
                if not resume or self._closed or error.code not in _RETRIED:
                    raise from_rpc_error(error) from error
                self._next_endpoint()

    def _call_with_retries(
        self,
        call: Callable[[Stubs, float], Response],
        deadline_s: float,
        *,
        changes: bool = False,
        work_s: float = 0.0,
    ) -> Response:
        count = len(self.endpoints)
        self._connect([(self._current + step) % count for step in range(count)])
        rounds = _Attempts(count, time.monotonic() + deadline_s, self._answered)
        while True:
            left = max(rounds.deadline - time.monotonic(), 0.0)
            timeout_s = work_s + (min(left, self._attempt_s) if len(self.endpoints) > 1 else left)
            try:
                answer = call(self._get_stubs(index := self._current), timeout_s)
                self._answered = True
                if index != self._last_answering and self._on_failover is not None:
                    self._last_answering = index
                    self._on_failover(self.endpoints[index])
                return answer
            except CallError as error:
                rounds.record_failure(error)
            except UnusableEndpointError as error:
                rounds.record_skipped(error, left)
            if not rounds.should_retry():
                raise self._final_error(rounds, deadline_s, changes) from rounds.failure
            self._next_endpoint()
            if not self._closed:  # The thread that has closed the client may wait for this one.
                rounds.pause_after_round()

    def _final_error(self, rounds: _Attempts, deadline_s: float, changes: bool) -> SwarmError:
        if rounds.failure is None:
            assert rounds.unusable is not None
            return rounds.unusable
        if rounds.refused:
            return from_rpc_error(rounds.failure)
        if rounds.all_unreachable:
            return self._connection_error(self.endpoints, rounds.failure, rounds.unusable)
        details = _reword(rounds.failure.details).removesuffix(".")
        outcome = " The change may or may not have been made." if changes else ""
        return SwarmError(f"No answer within {deadline_s:g}s: {details}.{outcome}")

    def _connect(self, indexes: Sequence[int]) -> None:
        """Before the first call, choose the endpoint that is first to accept a connection.

        The endpoints are started in turn, as in RFC 8305. If none is quick, the call itself gives
        each its full time, and finds the error.
        """
        has_connected, self._has_connected = self._has_connected, True
        remote = [self.endpoints[index] for index in indexes if not self.endpoints[index].is_unix]
        if has_connected or not (len(remote) > 1 or any(one.ssh for one in remote)):
            return
        started: list[int] = []
        inherited: dict[int, Tunnel] = {}
        for index in indexes:
            tunnel = _find_tunnel(self.endpoints[index])
            try:
                if tunnel is not None:
                    tunnel.open(is_hasty=len(indexes) > 1)
                self._get_stubs(index)
            except UnusableEndpointError:
                continue
            started.append(index)
            # A machine that has just accepted a login isn't dead, and gets its full time.
            head_start_s = _HEAD_START_S if tunnel is None else self._attempt_s
            if tunnel is not None and tunnel.is_inherited:
                inherited[index], head_start_s = tunnel, _TUNNEL_HEAD_START_S
            if self._await_connection(started, head_start_s):
                return
        # The laptop may have slept, or changed its network.
        if inherited and not self._await_connection([*inherited], self._attempt_s):
            for index, tunnel in inherited.items():
                tunnel.discard()
                self._stubs.pop(index).channel.close()

    def _await_connection(self, indexes: Sequence[int], timeout_s: float) -> bool:
        """Choose the first of these endpoints that connects. Give up when the last one fails."""
        deadline, outcome = time.monotonic() + timeout_s, None
        # A channel raises ValueError if another thread has closed the client.
        with suppress(ValueError):
            while outcome is None and time.monotonic() < deadline:
                for index in indexes:
                    if outcome := self._stubs[index].channel.poll_connection(_CONNECT_POLL_S):
                        self._current = index
                        return True
        return False

    def _get_stubs(self, index: int) -> Stubs:
        stubs = self._stubs.get(index)
        if stubs is None:
            opened = Stubs(self._open_channel(self.endpoints[index]))
            stubs = self._stubs.setdefault(index, opened)
            if stubs is not opened:
                # Another thread was faster, and `close` knows only its channel.
                opened.channel.close()
        elif not self._closed:
            _open_target(self.endpoints[index])  # A tunnel may have broken since the last call.
        if self._closed:
            # Another thread closed the client while we were opening this channel.
            stubs.channel.close()
            raise SwarmError("The connection was closed.")
        return stubs

    def _open_channel(self, endpoint: Endpoint) -> Channel:
        if not endpoint.is_unix and self._credentials is None:
            raise UnusableEndpointError(
                f"Connecting to {endpoint.name} needs a token. Create one on a manager with "
                "`swarmctl user create`, and set SWARM_TOKEN to it."
            )
        return Channel(
            _open_target(endpoint),
            None if endpoint.is_unix else self._credentials,
            self._acts_for,
            acts_as=self._acts_as,
            accepts_local=self._accepts_local and endpoint.is_unix,
            on_token_update=self._on_token_update,
        )

    def _next_endpoint(self) -> None:
        self._current = (self._current + 1) % len(self.endpoints)

    def _connection_error(
        self,
        endpoints: Sequence[Endpoint],
        error: CallError,
        unusable: UnusableEndpointError | None = None,
    ) -> SwarmError:
        names = ", ".join(endpoint.name for endpoint in endpoints)
        details = error.details.lower()
        if "permission denied" in details:
            return SwarmError(
                f"permission denied while connecting to swarmd at {names}. Use sudo, or join the "
                "group that owns the socket."
            )
        if tunnel := _tunnel_problem(endpoints):
            return SwarmError(f"Cannot connect to swarmd at {names}. {tunnel}")
        if clock := _clock_problem(endpoints, error.details):
            return SwarmError(f"Cannot connect to swarmd at {names}: {clock}. Set the right time.")
        is_remote = not all(endpoint.is_unix for endpoint in endpoints)
        token = self._credentials if is_remote else None
        if token and (problem := find_token_problem(token, self._context, endpoints)):
            return InvalidTokenError(problem)
        if "ssl_error" in details or "certificate" in details:
            return InvalidTokenError(
                f"Cannot connect to swarmd at {names}. Your token belongs to another cluster, or "
                "its root is no longer accepted. Ask an admin for a new one."
            )
        if unusable is not None:
            hint = unusable.message
        elif endpoints[0].target == f"unix:{SYSTEM_SOCKET}":
            hint = advise_on_system_socket()
        elif endpoints[0].is_unix:
            hint = "Start swarmd there. In a local cluster, run `swarmctl local start --all`."
        elif self._credentials and is_from_former_root(self._credentials):
            # A manager that no longer accepts the token's root just closes the connection.
            hint = "Either swarmd is down, or your token's root is too old. Ask an admin."
        else:
            hint = (
                "Check the address and the firewall, and that swarmd is running there. If it can't "
                "start, repair it with `swarmctl cluster upgrade ssh://USER@HOST`."
            )
        return SwarmError(f"Cannot connect to swarmd at {names}. {hint}")


def _open_target(endpoint: Endpoint) -> str:
    """Return the address for gRPC. If a tunnel doesn't open, raise UnusableEndpointError."""
    if endpoint.is_unix:
        # gRPC reads the address as a URI, in which "?", "#" and "%" have a meaning.
        return quote(os.fsencode(endpoint.target), safe="/:")
    tunnel = _find_tunnel(endpoint)
    return f"unix:{tunnel.open()}" if tunnel else endpoint.target


def _find_tunnel(endpoint: Endpoint) -> Tunnel | None:
    if endpoint.ssh is None:
        return None
    from swarm.client.tunnels import get_tunnel

    return get_tunnel(endpoint.ssh, endpoint.target)


def _tunnel_problem(endpoints: Sequence[Endpoint]) -> str:
    found = (tunnel.explain_refusal() for tunnel in map(_find_tunnel, endpoints) if tunnel)
    return next(filter(None, found), "")


def _clock_problem(endpoints: Sequence[Endpoint], details: str) -> str:
    from swarm.security.clocks import clock_problem

    targets = [one.target for one in endpoints if not (one.is_unix or one.ssh)]
    found = (clock_problem(target, details, now=datetime.now(UTC)) for target in targets)
    return next(filter(None, found), "")


class _Attempts:
    """Counts the failed attempts of one call and decides whether to retry it."""

    def __init__(self, size: int, deadline: float, answered_before: bool) -> None:
        self.size = size
        self.deadline = deadline
        self.answered_before = answered_before
        self.tried = self.unreachable = self.foreign = 0
        self.refused = False
        """True if the call was rejected, and every other manager would reject it too."""
        self.failure: CallError | None = None
        self.unusable: UnusableEndpointError | None = None

    def record_skipped(self, error: UnusableEndpointError, left_s: float) -> None:
        """Count an endpoint that got no call. `left_s` remained before we began to open it."""
        self.tried += 1
        if self.tried < self.size:
            # Slow SSH logins must not use up the time of the managers that are yet to be tried.
            self.deadline = time.monotonic() + left_s
        self.unreachable += 1
        self.unusable = self.unusable or error

    def record_failure(self, error: CallError) -> None:
        self.tried += 1
        self.unreachable += _is_unreachable(error)
        self.foreign = self.foreign + 1 if _is_not_manager(error) else 0
        others_may = 0 < self.foreign < self.size
        self.refused = error.code not in _RETRIED and not others_may
        if self.failure is None or _detail_rank(error) >= _detail_rank(self.failure):
            self.failure = error

    @property
    def all_unreachable(self) -> bool:
        return self.unreachable == self.tried

    def should_retry(self) -> bool:
        if self.refused:
            return False
        if self.failure is None and self.tried >= self.size:
            return False  # none of the endpoints is usable
        rounds = 1 if _is_untrusted(self.failure) else _UNREACHABLE_ROUNDS
        enough = self.tried >= rounds * self.size
        if self.all_unreachable and enough and not self.answered_before:
            return False
        return time.monotonic() < self.deadline

    def pause_after_round(self) -> None:
        """Sleep briefly after each full pass through the endpoints."""
        if self.tried % self.size == 0:
            time.sleep(max(0.0, min(_ROUND_PAUSE_S, self.deadline - time.monotonic())))


def from_rpc_error(error: CallError) -> SwarmError:
    """Convert a gRPC error to the matching SwarmError, with a one-line message."""
    converted = _choose_error(error, _reword(error.details))
    converted.kind, converted.subject = error.kind, error.subject
    return converted


def _choose_error(error: CallError, details: str) -> SwarmError:
    match error.code:
        case StatusCode.NOT_FOUND if error.kind == ErrorKind.NO_SUCH_OBJECT:
            return NotFoundError.with_prefix(f"no such {error.subject.replace(' ', ': ', 1)}")
        case StatusCode.NOT_FOUND:
            return NotFoundError.with_prefix(details)
        case StatusCode.INVALID_ARGUMENT if error.kind == ErrorKind.AMBIGUOUS:
            return AmbiguousError.with_prefix(details)
        case StatusCode.FAILED_PRECONDITION if error.kind == ErrorKind.IN_USE:
            return InUseError.with_prefix(details)
        case StatusCode.FAILED_PRECONDITION if error.kind == ErrorKind.ON_A_WORKER:
            return WorkerNodeError.with_prefix(details)
        case StatusCode.PERMISSION_DENIED:
            return RefusedError.with_prefix(details)
        case StatusCode.UNAUTHENTICATED:
            return InvalidTokenError.with_prefix(details)
        case StatusCode.ABORTED:
            return OutdatedError.with_prefix(details)
        case StatusCode.OUT_OF_RANGE:
            return OutdatedPlanError.with_prefix(details)
        case StatusCode.UNAVAILABLE:
            return UnavailableError.with_prefix(details or error.code.name)
        case StatusCode.UNIMPLEMENTED:
            return UnsupportedError(
                "swarmd doesn't support this request. Upgrade all nodes with `swarmctl cluster "
                "upgrade`. If you used -H with port 2377, try port 2378 instead."
            )
        case StatusCode.RESOURCE_EXHAUSTED if _TOO_LARGE in details:
            return SwarmError.with_prefix(
                "the request is larger than 1.5 MiB. Make it smaller or split it."
            )
        case _:
            return SwarmError.with_prefix(details or error.code.name)


def _is_unreachable(error: CallError) -> bool:
    """Return True if the channel failed to connect, so no manager saw the request."""
    if error.code != StatusCode.UNAVAILABLE:
        return False
    return error.details.startswith(("failed to connect", "connections to all backends"))


def _is_untrusted(error: CallError | None) -> bool:
    """Return True if the client rejected the manager's certificate. Retrying won't help."""
    return error is not None and "CERTIFICATE_VERIFY_FAILED" in error.details


def _detail_rank(error: CallError) -> int:
    """Rank an error by how useful it is to the user.

    A manager's own message ranks highest, then a connection failure, then a timeout.
    """
    if error.code == StatusCode.DEADLINE_EXCEEDED:
        return 0
    return 1 if _is_unreachable(error) else 2


def _is_not_manager(error: CallError) -> bool:
    """Return True if the error came from a worker or from a daemon outside any cluster."""
    return error.kind in (ErrorKind.ON_A_WORKER, ErrorKind.NOT_IN_A_SWARM)


def _reword(details: str) -> str:
    """Return an error's text on one line, and without gRPC's own words."""
    text = join_lines(details)
    for beginning, reason in _REASON_BY_GRPC_TEXT.items():
        text = re.sub(rf"({beginning}).*?(?=\. |\.?$)", reason, text)
    return text
