"""Streams task logs from the agents, through the managers that hold their sessions.

Managers store no logs. A subscription ends with the call that created it.
"""

import asyncio
import secrets
import time
from collections import deque
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Container,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import aclosing
from copy import copy
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.host.background import cancel_and_wait
from swarm.manager.manager import AgentSession, Manager
from swarm.manager.older_logs import MissedTasks
from swarm.model.containers.log_positions import CLOCK_SKEW_NS, LogPositions
from swarm.model.services.tasks import is_terminal

# A slow client must not block the agent's connection. Once this many bytes of logs are buffered for
# a client, pause its subscriptions until the buffer is half empty.
_WAITING_BYTES_MAX = 64 << 20
# Resume at most this many log subscriptions at a time, which takes a few milliseconds. Resuming
# 100,000 in one go would block the event loop long enough to trigger an election.
_ASKED_PER_TURN = 500
# The approximate memory used by a batch of log lines, in addition to the lines themselves.
_BATCH_BYTES = 1 << 10
# Log sources block when this many batches are queued for the reader.
_QUEUE_MAX = 16
# `logs --follow` opens more streams as new tasks appear. Once there are too many, they are replaced
# by a single subscription for all tasks.
_SOURCES_MAX = 100
# When log streams are reopened, these thresholds group the tasks by the age of their last line.
_SILENCES_S = (10, 600)
# When an agent or manager disconnects, log subscriptions are retried at this interval for a limited
# time.
_ROUND_S = 1.0
_RESUBSCRIBE_WINDOW_S = 10.0
# Afterwards, a follower checks this often whether such a node has returned.
_RETURN_CHECK_S = 3.0

IsUp = Callable[[str], bool]
_BatchQueue = asyncio.Queue[api.LogBatch | None]


@dataclass(frozen=True, slots=True)
class _Subscription:
    """A log subscription at one agent. `positions` is keyed by task id."""

    session: AgentSession
    # Tasks don't share a LogPositions, because each task's log is resumed separately.
    positions: dict[str, LogPositions]


@dataclass(slots=True)
class _Reader:
    id: str
    options: api.LogOptions
    began_ns: int = field(default_factory=time.time_ns)
    # The active log subscriptions, keyed by subscription id.
    asked: dict[str, _Subscription] = field(default_factory=dict[str, _Subscription])
    # These subscriptions are paused until the reader has caught up.
    held: deque[_Subscription] = field(default_factory=deque[_Subscription])
    batches: "asyncio.Queue[api.LogBatch]" = field(default_factory=lambda: asyncio.Queue())
    waiting_bytes: int = 0
    _subscriptions: int = 0

    @property
    def has_ended(self) -> bool:
        return not (self.asked or self.held) and self.batches.empty()

    def subscribe(self, part: _Subscription, options: api.LogOptions) -> None:
        self._subscriptions += 1
        subscription_id = f"{self.id}.{self._subscriptions}"
        self.asked[subscription_id] = part
        request = api.LogSubscription(id=subscription_id, task_ids=part.positions, options=options)
        part.session.outgoing.put_nowait(api.ManagerMessage(log_subscription=request))

    def unsubscribe(self, subscription_id: str) -> _Subscription:
        part = self.asked.pop(subscription_id)
        part.session.outgoing.put_nowait(api.ManagerMessage(log_unsubscribe=subscription_id))
        return part

    def add_batch(self, batch: api.LogBatch) -> None:
        self.waiting_bytes += batch.ByteSize() + _BATCH_BYTES
        self.batches.put_nowait(batch)

    async def next_batch(self) -> api.LogBatch:
        batch = await self.batches.get()
        self.waiting_bytes -= batch.ByteSize() + _BATCH_BYTES
        while self.held and self.waiting_bytes <= _WAITING_BYTES_MAX // 2:
            self._resume_paused()
            await asyncio.sleep(0)
        return batch

    def _resume_paused(self) -> None:
        """Resume the oldest paused log subscriptions from where they left off."""
        enough = self._subscriptions + _ASKED_PER_TURN
        start_ns = self.began_ns if self.options.tail == 0 else 0
        while self.held and self._subscriptions < enough:
            part = self.held.popleft()
            for task_id, positions in part.positions.items():
                since_ns = positions.start_request().get(task_id, start_ns)
                rest = _without_tail(self.options, since_ns) if since_ns else copy(self.options)
                if not rest.follow and not rest.until_ns:
                    rest.until_ns = self.began_ns + CLOCK_SKEW_NS  # It ends with the request.
                self.subscribe(_Subscription(part.session, {task_id: positions}), rest)


@dataclass(slots=True)
class _Round:
    """The tasks whose logs are being followed, as of a given store version."""

    tasks: set[str]
    store_version: int
    began: float = field(default_factory=time.monotonic)
    # These nodes have got a subscription in this round.
    reached_node_ids: set[str] = field(default_factory=set[str])
    # The time of the last subscription, or of the last search for a node without one.
    checked: float = field(default_factory=time.monotonic)

    def lacks_node(self, tasks: Callable[[], Iterable[api.Task]], is_up: IsUp) -> bool:
        """Return True if a followed task's node has returned, and has no subscription."""
        if time.monotonic() < self.checked + _RETURN_CHECK_S:
            return False
        self.checked = time.monotonic()
        node_ids = {task.node_id for task in tasks() if task.id in self.tasks}
        return any(map(is_up, node_ids - self.reached_node_ids))


@dataclass(slots=True)
class Backlog:
    """Records how far the past lines of `tasks` were read, so that following starts after them."""

    tasks: Sequence[api.Task]
    will_follow: bool = True
    positions: LogPositions = field(default_factory=LogPositions)
    answered_node_ids: set[str] = field(default_factory=set[str])
    missing_until_ns: int = 0

    def record_batch(self, batch: api.LogBatch) -> None:
        self.missing_until_ns = max(self.missing_until_ns, batch.missing_until_ns)
        if self.will_follow:
            self.positions.ingest_lines(batch.lines)
        if batch.done and batch.node_id:
            self.answered_node_ids.add(batch.node_id)

    def unread_task_ids(self) -> set[str]:
        return {task.id for task in self.tasks if task.node_id not in self.answered_node_ids}

    def finished_task_ids(self) -> set[str]:
        """Return the ids of the tasks that can have no further lines."""
        return {t.id for t in self.tasks if is_terminal(t) and t.node_id in self.answered_node_ids}


class LogBroker:
    def __init__(self, manager: Manager, open_channel: Callable[[str], grpc.aio.Channel]) -> None:
        self._manager = manager
        self._open_channel = open_channel
        self._readers: dict[str, _Reader] = {}

    def ingest_batch(self, session: AgentSession, batch: api.LogBatch) -> None:
        reader = self._readers.get(batch.subscription_id.partition(".")[0])
        part = reader.asked.get(batch.subscription_id) if reader is not None else None
        if reader is None or part is None or part.session is not session:
            return
        if batch.lines and reader.waiting_bytes >= _WAITING_BYTES_MAX:
            reader.held.append(reader.unsubscribe(batch.subscription_id))
            return
        batch.node_id = session.node_id
        fresh: list[api.LogLine] = []
        for task_id, lines in groupby(batch.lines, attrgetter("task_id")):
            # Drop lines for other nodes' tasks, so that a compromised node can't forge their logs.
            if positions := part.positions.get(task_id):
                fresh += positions.ingest_lines(_correct_lines(lines, session.node_id))
        if len(fresh) < len(batch.lines):
            del batch.lines[:]
            batch.lines.extend(fresh)
        if batch.done:
            del reader.asked[batch.subscription_id]
        reader.add_batch(batch)

    def session_closed(self, session: AgentSession) -> None:
        for reader in self._readers.values():
            lost = [key for key, part in reader.asked.items() if part.session is session]
            held = deque(part for part in reader.held if part.session is not session)
            if lost or len(held) < len(reader.held):
                for key in lost:
                    del reader.asked[key]
                reader.held = held
                reader.add_batch(
                    api.LogBatch(
                        done=True, error=f"the connection to node {session.node_id} was lost"
                    )
                )

    async def read_local(
        self, task_ids: Sequence[str], options: api.LogOptions, *, names_nodes: bool = False
    ) -> AsyncIterator[api.LogBatch]:
        """Yield the logs of the tasks whose agents are connected to this manager.

        With `names_nodes`, a follower first gets an empty batch from each of these nodes.
        """
        by_session: dict[str, tuple[AgentSession, list[str]]] = {}
        for task_id in task_ids:
            task = self._manager.store.task(task_id)
            session = self._manager.session_of(task.node_id) if task is not None else None
            if session is not None:
                by_session.setdefault(session.session_id, (session, []))[1].append(task_id)
        reader = _Reader(secrets.token_hex(8), options)
        self._readers[reader.id] = reader
        try:
            for session, ids in by_session.values():
                reader.subscribe(_Subscription(session, {i: LogPositions() for i in ids}), options)
                if names_nodes and options.follow:
                    reader.add_batch(api.LogBatch(node_id=session.node_id))
            while not reader.has_ended:
                yield await reader.next_batch()
        finally:
            del self._readers[reader.id]
            for subscription_id in list(reader.asked):
                reader.unsubscribe(subscription_id)

    async def read_logs(
        self, tasks: Sequence[api.Task], options: api.LogOptions
    ) -> AsyncGenerator[api.LogBatch, None]:
        """Yield logs from all managers. An unreachable manager or node yields an error batch."""
        queue: _BatchQueue = asyncio.Queue(_QUEUE_MAX)
        begun = [task.id for task in tasks if _is_accepted(task)]
        sources = self._start_sources(begun, options, queue)
        try:
            ended = 0
            while ended < len(sources):
                batch = await queue.get()
                if batch is None:
                    ended += 1
                else:
                    yield batch
        finally:
            await cancel_and_wait(*sources)

    async def follow_logs(
        self,
        tasks_now: Callable[[], Sequence[api.Task]],
        options: api.LogOptions,
        has_ended: Callable[[], bool],
        backlog: Backlog | None = None,
        missed: MissedTasks | None = None,
        is_up: IsUp = lambda _: False,
    ) -> AsyncGenerator[api.LogBatch, None]:
        """Follow the tasks' logs until `has_ended` returns True and all lines are read.

        New tasks are included as they appear. If an agent moves to another manager, each task
        resumes after its last line. The lines of `backlog` aren't sent again. If a node was away,
        its tasks resume once `is_up` returns True for it.
        """
        positions = backlog.positions if backlog else LogPositions()
        finished = backlog.finished_task_ids() if backlog else set[str]()
        # `tail` still applies to the tasks whose past lines couldn't be read.
        unread = backlog.unread_task_ids() if backlog else set[str]()

        def unfinished() -> Iterable[api.Task]:
            return (task for task in tasks_now() if task.id not in finished)

        said: set[str] = set()
        resubscribe_until = 0.0
        first = backlog is None
        told_ns = backlog.missing_until_ns if backlog else 0
        while True:
            asked = {task.id for task in tasks_now() if _is_accepted(task)}
            this = _Round(asked, self._manager.store.store_version)
            queue: _BatchQueue = asyncio.Queue(_QUEUE_MAX)
            sources = self._start_from(
                asked - finished,
                positions.start_request(),
                options,
                asked if first else unread,
                queue,
            )
            errors = set[str]()
            if first and options.tail == 0:
                # With --tail 0, remember the start time so that resubscribing doesn't return older
                # lines.
                options = _without_tail(options)
                options.since_ns = max(options.since_ns, time.time_ns())
            first = False
            try:
                while not _is_over(this, resubscribe_until) and len(sources) <= _SOURCES_MAX:
                    if new := self._new_tasks(this, tasks_now):
                        sources = [source for source in sources if not source.done()]
                        sources += self._start_sources(new, _without_tail(options), queue)
                    if missed is not None and queue.empty():
                        async with aclosing(missed.read(options, this.tasks, positions)) as lost:
                            async for batch in lost:
                                yield batch
                    if queue.empty() and this.lacks_node(unfinished, is_up):
                        break
                    all_read = queue.empty() and all(source.done() for source in sources)
                    if all_read and time.monotonic() >= resubscribe_until and has_ended():
                        return
                    batch = await _poll_queue(queue)
                    if batch is None:
                        continue
                    this.reached_node_ids.add(batch.node_id)
                    if batch.error:
                        errors.add(batch.error)
                        if batch.error not in said:
                            yield api.LogBatch(error=batch.error)
                            resubscribe_until = time.monotonic() + _RESUBSCRIBE_WINDOW_S
                    lines = positions.ingest_lines(batch.lines)
                    missing_ns = batch.missing_until_ns if batch.missing_until_ns > told_ns else 0
                    told_ns = max(told_ns, missing_ns)
                    if lines or missing_ns:
                        yield api.LogBatch(lines=lines, missing_until_ns=missing_ns)
            finally:
                await cancel_and_wait(*sources)
            said = errors

    def _start_from(
        self,
        asked: Iterable[str],
        positions: dict[str, int],
        options: api.LogOptions,
        tailed_ids: Container[str],
        queue: _BatchQueue,
    ) -> "list[asyncio.Task[None]]":
        """Subscribe to each task's logs, continuing after the last line received, if any."""
        fresh = [i for i in asked if i not in positions]
        sources = self._start_sources([i for i in fresh if i in tailed_ids], options, queue)
        whole = [i for i in fresh if i not in tailed_ids]
        sources += self._start_sources(whole, _without_tail(options), queue)
        known = {task_id: positions[task_id] for task_id in asked if task_id in positions}
        for together in _group_by_idle_time(known):
            rest = _without_tail(options, min(positions[task_id] for task_id in together))
            sources += self._start_sources(together, rest, queue)
        return sources

    def _new_tasks(self, this: _Round, tasks_now: Callable[[], Sequence[api.Task]]) -> list[str]:
        """Return the ids of the tasks that have no log subscription yet.

        This runs for every batch of lines, so it returns early if the store is unchanged.
        """
        store_version = self._manager.store.store_version
        if store_version == this.store_version:
            return []
        this.store_version = store_version
        new_tasks = [t for t in tasks_now() if t.id not in this.tasks and _is_accepted(t)]
        new = [task.id for task in new_tasks]
        this.tasks.update(new)
        if any(task.node_id not in this.reached_node_ids for task in new_tasks):
            this.checked = time.monotonic()
        return new

    def _start_sources(
        self, task_ids: Sequence[str], options: api.LogOptions, queue: _BatchQueue
    ) -> "list[asyncio.Task[None]]":
        if not task_ids:
            return []
        own = self._manager.core.raft_id
        members = self._manager.store.current_members()
        return [
            asyncio.create_task(
                self._fill_queue(
                    self.read_local(task_ids, options, names_nodes=True)
                    if member.raft_id == own
                    else self._read_remote(member.address, task_ids, options),
                    queue,
                    member.address,
                )
            )
            for member in members
        ]

    async def _read_remote(
        self, address: str, task_ids: Sequence[str], options: api.LogOptions
    ) -> AsyncIterator[api.LogBatch]:
        async with self._open_channel(address) as channel:
            request = api.LogSubscription(task_ids=task_ids, options=options)
            async for batch in ManagersStub(channel).Logs(request):
                yield batch

    async def _fill_queue(
        self, batches: AsyncIterator[api.LogBatch], queue: _BatchQueue, address: str
    ) -> None:
        """Copy log batches into the queue, and add None to mark the end.

        The end marker is skipped on cancellation, because adding it to a full queue would block
        forever.
        """
        try:
            async with aclosing(batches):  # type: ignore[type-var]
                async for batch in batches:
                    await queue.put(batch)
        except Exception:
            await queue.put(
                api.LogBatch(
                    error=f"Some lines may be missing, because manager {address} can't be reached."
                )
            )
        await queue.put(None)


def _correct_lines(lines: Iterable[api.LogLine], node_id: str) -> Iterator[api.LogLine]:
    """Overwrite the values that a node must not choose."""
    for line in lines:
        line.node_id = node_id
        if line.service_id:
            line.service_id = ""
        if line.held_since_ns < 0:
            line.held_since_ns = 0
        yield line


def _is_over(this: _Round, resubscribe_until: float) -> bool:
    """Return True if it is time to resubscribe to logs after a disconnection."""
    now = time.monotonic()
    return now < resubscribe_until and now - this.began > _ROUND_S


def _group_by_idle_time(positions: dict[str, int]) -> Iterable[list[str]]:
    """Group tasks by the age of their last log line.

    Each group's logs resume from the oldest timestamp in the group. Mixing idle and busy tasks
    would therefore resend many of the busy tasks' lines.
    """
    newest_ns = max(positions.values(), default=0)
    groups: dict[int, list[str]] = {}
    for task_id, position_ns in positions.items():
        silence_s = (newest_ns - position_ns) / 1e9
        groups.setdefault(sum(silence_s > s for s in _SILENCES_S), []).append(task_id)
    return groups.values()


def _is_accepted(task: api.Task) -> bool:
    """Return True if the task has reached its agent, so its logs can be requested."""
    return task.status.state > api.TASK_STATE_ASSIGNED


def _without_tail(options: api.LogOptions, since_ns: int = 0) -> api.LogOptions:
    """Copy the log options without the --tail limit, optionally starting at `since_ns`."""
    whole = copy(options)
    whole.tail, whole.since_ns = -1, since_ns or options.since_ns
    return whole


async def _poll_queue(queue: _BatchQueue) -> api.LogBatch | None:
    """Return the next batch, or None if a source has ended or the wait timed out."""
    try:
        async with asyncio.timeout(_ROUND_S):
            return await queue.get()
    except TimeoutError:
        return None
