"""The simulated counterpart of the gRPC control API in `swarm.manager.api`.

Both use the routing and retry logic in `swarm.manager.core.requests.requests`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from simulator.world.loop import Signal, Wait, first_of
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core import events as ev
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.requests import requests
from swarm.manager.core.requests.requests import (
    LEADER_POLL_S,
    ForwardToLeader,
    HandleLocally,
    Route,
)
from swarm.manager.core.store import Ids, View
from swarm.manager.errors import Unavailable

if TYPE_CHECKING:
    from simulator.world.cluster import Cluster

# This matches the real API's default request deadline.
DEADLINE_S = 15.0
_READ_S = 5.0
# The network delays no message for this long.
_IN_FLIGHT_S = 1.0

Steps = Generator["float | Wait", Any, Any]
Query = Callable[[View], Any]
ChangeSpec = Callable[[api.NodeSpec], None]
Build = Callable[[View, Ids, int], api.Transaction]


@dataclass(frozen=True, slots=True)
class Done:
    """A successful request, with the store version that it wrote or read.

    For a read, `answer` holds the result.
    """

    store_version: int
    answer: Any = None


@dataclass(frozen=True, slots=True)
class Refused:
    """A request that the cluster rejected.

    `is_invalid` is True if the request was malformed. Such a request never reaches the Raft log.
    """

    message: str
    is_invalid: bool = False


@dataclass(frozen=True, slots=True)
class NotKnown:
    message: str


Outcome = Done | Refused | NotKnown


@dataclass(frozen=True, slots=True)
class Change:
    """A client's request to change the store.

    `removes` is True for a deletion. A retry of a deletion gets the first attempt's result, because
    running it again would fail with "not found".
    """

    request_id: str
    build: Build
    removes: bool = False
    caller: api.Caller = field(default_factory=lambda: api.Caller(kind=api.CALLER_KIND_SOCKET))


def serve_write(host: ManagerHost, request: Change, *, forwarded: bool) -> Steps:
    """Commit a write if this manager is the leader, or forward it to the leader."""
    host.open_request_ids.append(request.request_id)
    outcome = yield from _route_write(host, request, forwarded=forwarded)
    host.open_request_ids.remove(request.request_id)
    return outcome


def _route_write(host: ManagerHost, request: Change, *, forwarded: bool) -> Steps:
    loop = host.cluster.loop
    route = Route(forwarded, loop.now + DEADLINE_S)
    while True:
        try:
            step = route.next_step(
                leads=host.live_core.is_leader_ready,
                leader=host.live_core.leader,
                myself=host.raft_id,
                now=loop.now,
            )
            if isinstance(step, HandleLocally):
                return (yield from _commit_locally(host, request))
            if isinstance(step, ForwardToLeader):
                return (yield from _forward_to_leader(host, request, step))
            raise Unavailable("no leader here")
        except InvalidRequest as invalid:
            return Refused(invalid.message, invalid.code is ErrorCode.INVALID)
        except Unavailable as unavailable:
            if not route.should_retry(loop.now):
                return NotKnown(str(unavailable))
        yield Wait(host.role_change, LEADER_POLL_S)


def serve_read(host: ManagerHost, look: Query) -> Steps:
    """Run a query against the store as a linearizable read."""
    answer = yield Wait(host.submit_request(ev.Read), _READ_S)
    if answer is None:
        return NotKnown("no leader")
    return Done(host.store.store_version, look(host.store))


def _commit_locally(host: ManagerHost, request: Change) -> Steps:
    """Build and propose the request's transaction, retrying on conflicts."""
    done = requests.earlier_success(host.store, request.request_id) if request.removes else None
    if done is not None:
        return Done(done.store_version)

    def build() -> api.Transaction:
        ids = requests.RequestIds(request.request_id)
        return request.build(host.store, ids, host.now_ns())

    attempts = requests.commit(
        request.request_id, lambda: host.store, build, request.caller, host.now_ns()
    )
    try:
        transaction = next(attempts)
        while True:
            transaction = attempts.send((yield from _propose_attempt(host, transaction)))
    except StopIteration as done:
        return Done(done.value.store_version)


def _propose_attempt(host: ManagerHost, transaction: api.Transaction) -> Steps:
    host.cluster.observer.on_request(host.store, transaction)
    answer = yield Wait(host.submit_request(lambda token: ev.Propose(token, transaction)))
    if answer.result is None:
        raise Unavailable(answer.refused or "leadership changed while it was under way")
    return answer.result


def _forward_to_leader(host: ManagerHost, request: Change, leader: ForwardToLeader) -> Steps:
    name = host.peers.get(leader.raft_id)
    if name is None:
        raise Unavailable("no leader")
    loop = host.cluster.loop
    deadline = loop.now + leader.timeout_s
    host.cluster.sent_at_by_request_id[request.request_id] = loop.now
    answer = call_from(
        host.cluster, host.name, name, lambda other: serve_write(other, request, forwarded=True)
    )
    while not answer.is_set and loop.now < deadline:
        yield Wait(first_of(loop, answer, host.role_change), deadline - loop.now)
        if requests.is_leader_replaced(leader.raft_id, host.live_core.leader):
            break
    outcome = answer.value
    if outcome is None or isinstance(outcome, NotKnown):
        raise Unavailable(outcome.message if outcome is not None else "no answer")
    return outcome


def call_from(
    cluster: Cluster, source: str, target: str, method: Callable[[ManagerHost], Steps]
) -> Signal:
    """Send a request to another machine's manager, and return a Signal that receives the reply.

    The Signal is never set if the request or the reply is lost.
    """
    network = cluster.network
    answered = Signal(cluster.loop)

    def arrive() -> None:
        manager = cluster.machine_of(target).manager
        if manager is None or not manager.running:
            reply(NotKnown("connection refused"))
        else:
            running = manager.run(method(manager))
            running.done.when_set(lambda: reply(running.done.value))

    def reply(outcome: Outcome) -> None:
        network.send_datagram(target, source, lambda: answered.set(outcome))

    network.send_datagram(source, target, arrive)
    return answered


@dataclass(frozen=True, slots=True)
class Caller:
    """Sends a request to random managers until it succeeds, is rejected or times out."""

    cluster: Cluster
    source: str
    rng: random.Random
    timeout_s: float
    unanswered_ids: list[str] = field(default_factory=list[str])

    @property
    def has_open_write(self) -> bool:
        """True while a write without an answer may still be appended to the log."""
        cluster = self.cluster
        return any(
            cluster.loop.now < cluster.sent_at_by_request_id[key] + _IN_FLIGHT_S
            or any(key in host.open_request_ids for host in cluster.managers())
            for key in self.unanswered_ids
        )

    def read(self, query: Query) -> Steps:
        return self._call_any(lambda host: serve_read(host, query))

    def write(self, request: Change) -> Steps:
        outcome = yield from self._call_any(
            lambda host: serve_write(host, request, forwarded=False)
        )
        if isinstance(outcome, NotKnown):
            self.unanswered_ids.append(request.request_id)
            self.cluster.sent_at_by_request_id[request.request_id] = self.cluster.loop.now
        return outcome

    def _call_any(self, method: Callable[[ManagerHost], Steps]) -> Steps:
        loop = self.cluster.loop
        deadline = loop.now + self.timeout_s
        while loop.now < deadline:
            target = self.rng.choice(self.cluster.manager_names())
            reply = call_from(self.cluster, self.source, target, method)
            outcome = yield Wait(reply, min(6.0, deadline - loop.now))
            if outcome is not None and not isinstance(outcome, NotKnown):
                return outcome
            yield self.rng.uniform(0.05, 0.3)
        return NotKnown("timed out")
