"""Follow the cluster through one manager at a time, and pass its changes to each person's tabs."""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import AsyncGenerator
from itertools import cycle

from swarm import api
from swarm.client import Client, InvalidTokenError, RefusedError, SwarmError
from swarm.client.endpoints import Endpoint
from swarm.client.errors import UnavailableError
from swarm.gateways.dashboard.access import GUEST
from swarm.gateways.dashboard.rows import (
    WATCHED_TABLES,
    Mirror,
    Tables,
    caller_row,
    drill_row,
    manager_row,
    problem_row,
)
from swarm.gateways.dashboard.threads import SharedAnswers, call_in_thread, iterate_in_thread
from swarm.model.calls.acting import Visitor
from swarm.model.time.durations import NS_PER_MS

# Changes are sent this often. A row that changes several times in between is sent only once.
_BATCH_S = 0.1
# A tab that is this far behind gets a new copy of all rows, because that is about the same size.
BACKLOG_BYTES_MAX = 5 << 20
# Managers report once a second, so one that is silent for this long is frozen or cut off.
_SILENCE_S = 5.0
# An election takes about a second. If our manager knows no leader for this long, it may be cut off
# from the others, so we try the next one.
_LEADERLESS_S = 3.0
_RECONNECT_PAUSE_S = 0.1
# Each refusal is recorded in the audit log, so a refused feed tries again less often.
_REFUSED_PAUSE_S = 10.0
# The page shows the leaders of the last five minutes. Even an unstable cluster rarely has more.
_LEADER_CHANGES_KEPT = 200
_NO_QUORUM = "The managers have no quorum, because too few of them answer."


class Feed:
    """Keeps a copy of the rows that one person may see up to date. Call `run` to start it.

    Without a `visitor`, it has the rights of `client`. Besides the rows of stored objects, the
    table "cluster" has six rows. "user", "managers", "problems" and "drill" are the managers'
    latest reports, and "problem" says why rows may be out of date. "isListed" is set once the
    first listing is complete.
    """

    def __init__(self, client: Client, visitor: Visitor | None = None) -> None:
        self._client = client.clone(acts_as=visitor)
        self._visitor = visitor
        self._endpoint = client.endpoints[0]
        self.shared = SharedAnswers(self._client)
        self._mirror = Mirror()
        self._backlogs: set[_Backlog] = set()
        # Each entry is a time in Unix milliseconds, and the node that has led since then.
        self._leaders: deque[tuple[int, str]] = deque(maxlen=_LEADER_CHANGES_KEPT)
        self._reported_at = time.monotonic()
        # The manager whose report was the last one, if that report showed no quorum.
        self._minority_endpoint: Endpoint | None = None
        self._mirror.put_row("cluster", "problem", "Connecting to the managers.")

    def connect(self, visitor: Visitor | None) -> Client:
        """Return a new client that first tries the manager that the feed is following."""
        endpoints = sorted(self._client.endpoints, key=lambda one: one != self._endpoint)
        return self._client.clone(endpoints, acts_as=visitor)

    async def subscribe(self) -> AsyncGenerator[str]:
        """Yield JSON messages, first with all rows and then with the rows that have changed."""
        backlog = _Backlog()
        self._backlogs.add(backlog)
        try:
            while True:
                yield await backlog.pop_message() or _encode(self._mirror.tables, is_complete=True)
        finally:
            self._backlogs.remove(backlog)

    async def run(self) -> str:
        """Follow the cluster until the person's token or user is gone, and return the reason."""
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(self._follow_managers())
            while not following.done():
                await asyncio.sleep(_BATCH_S)
                self._publish_changes()
        return following.result()

    def _publish_changes(self) -> None:
        changes = self._mirror.pop_changes()
        if changes and self._backlogs:
            message = _encode(changes, is_complete=False)
            for backlog in self._backlogs:
                backlog.push_message(message)

    async def _follow_managers(self) -> str:
        endpoints = cycle(self._client.endpoints)
        while True:
            self._endpoint = next(endpoints)
            began_at = time.monotonic()
            error = await self._follow_manager()
            # A guest has no token, so the error would be about the dashboard's own.
            if isinstance(error, InvalidTokenError) and self._visitor != GUEST:
                return error.reason
            if self._endpoint == self._minority_endpoint and self._reported_at < began_at:
                self._minority_endpoint = None
            is_refused = isinstance(error, RefusedError | InvalidTokenError)
            # While one manager still answers, the errors of the dead ones would hide the cause.
            lacks_quorum = self._minority_endpoint is not None and not is_refused
            problem = _NO_QUORUM if lacks_quorum else _describe_problem(error)
            self._mirror.put_row("cluster", "problem", problem)
            if time.monotonic() - self._reported_at >= _SILENCE_S:
                self._mirror.doubt_nodes(frozenset())
            await asyncio.sleep(_REFUSED_PAUSE_S if is_refused else _RECONNECT_PAUSE_S)

    async def _follow_manager(self) -> BaseException:
        """Follow one manager until a stream fails, and return the error."""
        failure: BaseException = SwarmError("")
        with self._client.clone([self._endpoint]) as client:
            try:
                async with asyncio.TaskGroup() as streams:
                    streams.create_task(self._watch_store(client))
                    streams.create_task(self._watch_managers(client))
                    streams.create_task(self._watch_problems(client))
            except* SwarmError as errors:
                failure = errors.exceptions[0]
        return failure

    async def _watch_store(self, client: Client) -> None:
        # If the person's rights change, the manager ends all streams, and we get here again.
        answer = await call_in_thread(client.users.get_caller)
        self.shared = SharedAnswers(client)
        self._mirror.put_row("cluster", "user", caller_row(answer.user))
        self._mirror.begin_listing()
        request = api.WatchRequest(tables=WATCHED_TABLES)
        responses = client.follow(lambda stubs: stubs.control.Watch, request, resume=False)
        async for response in iterate_in_thread(responses):
            self._mirror.apply_watch(response)
            if response.current:
                self._mirror.put_row("cluster", "problem", None)
                self._mirror.put_row("cluster", "isListed", True)
        raise SwarmError(f"The manager at {self._endpoint.name} has stopped.")

    async def _watch_problems(self, client: Client) -> None:
        async for response in iterate_in_thread(client.cluster.watch_problems(with_drill=True)):
            self._mirror.put_row("cluster", "problems", list(map(problem_row, response.problems)))
            self._mirror.put_row("cluster", "drill", drill_row(response.drill))

    async def _watch_managers(self, client: Client) -> None:
        """Record the reports on the managers. Raise SwarmError if another manager may know more."""
        request = api.WatchManagersRequest()
        reports = client.follow(lambda stubs: stubs.control.WatchManagers, request, resume=False)
        now = asyncio.get_running_loop().time
        had_leader_at = now()
        try:
            async with asyncio.timeout(_SILENCE_S) as silence:
                async for report in iterate_in_thread(reports):
                    silence.reschedule(now() + _SILENCE_S)
                    self._record_report(report)
                    if report.leader_node_id:
                        had_leader_at = now()
                    elif now() - had_leader_at > _LEADERLESS_S:
                        raise SwarmError("The managers have no leader.")
        except TimeoutError:
            raise SwarmError(f"The manager at {self._endpoint.name} doesn't answer.") from None

    def _record_report(self, report: api.WatchManagersResponse) -> None:
        now_ms = time.time_ns() // NS_PER_MS
        # A follower believes in a dead leader until its election timer fires.
        reachable = {health.node_id for health in report.managers if health.reachable}
        leader = report.leader_node_id if report.leader_node_id in reachable else ""
        self._reported_at = time.monotonic()
        voters = [health.reachable for health in report.managers if health.voter]
        # Without a quorum, the store keeps calling a dead node ready.
        has_quorum = 2 * sum(voters) > len(voters)
        self._minority_endpoint = self._endpoint if voters and not has_quorum else None
        self._mirror.doubt_nodes(None if has_quorum else frozenset(reachable))
        if not self._leaders or self._leaders[-1][1] != leader:
            self._leaders.append((now_ms, leader))
        row = {
            "at": now_ms,
            "managers": [manager_row(health) for health in report.managers],
            "leader": leader,
            "leaders": list(self._leaders),
        }
        self._mirror.put_row("cluster", "managers", row)


class _Backlog:
    """The messages that one tab hasn't received yet. An empty message stands for all rows."""

    def __init__(self) -> None:
        self._messages = deque([""])
        self._size = 0
        self._has_messages = asyncio.Event()

    def push_message(self, message: str) -> None:
        self._messages.append(message)
        self._size += len(message)
        if self._size > BACKLOG_BYTES_MAX:
            self._messages, self._size = deque([""]), 0
        self._has_messages.set()

    async def pop_message(self) -> str:
        while not self._messages:
            self._has_messages.clear()
            await self._has_messages.wait()
        message = self._messages.popleft()
        if not message:
            # The copy of all rows is made now, so it includes the changes that are waiting.
            self._messages.clear()
        self._size = self._size - len(message) if message else 0
        return message


def _describe_problem(error: BaseException) -> str:
    """Return the error's message, unless it only quotes gRPC's words for a broken connection."""
    if isinstance(error, UnavailableError):
        return "The connection to the manager was lost."
    return error.reason if isinstance(error, SwarmError) else str(error)


def _encode(tables: Tables, *, is_complete: bool) -> str:
    return json.dumps({"isComplete": is_complete, "tables": tables}, separators=(",", ":"))
