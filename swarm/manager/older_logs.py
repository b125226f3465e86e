"""Read the logs of tasks that have left the store, from the nodes that say they keep some."""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Callable, Collection, Container, Iterable, Mapping
from contextlib import aclosing

import grpc.aio

from swarm import api
from swarm.api.v1.logs_pb2_grpc import LogNodeStub
from swarm.host.background import cancel_and_wait
from swarm.manager.agents import Agents
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_logged_service
from swarm.model.cluster.features import KEPT_LOGS_LEVEL, level_of_cluster
from swarm.model.containers.log_positions import CLOCK_SKEW_NS, LogPositions
from swarm.model.messages import copy_with

# A follower looks for new tasks every second, and hardly any task leaves the store this soon.
_PAUSE_NS = 3 * 10**9
_CONCURRENT_CALLS = 16
_QUEUE_MAX = 16
# A node that has just died must not hold up the other lines for long.
_FIRST_ANSWER_S = 3.0
# An agent sends about 500 lines in a batch. Far more would keep Raft waiting.
_BATCH_LINES_MAX = 2_000
_TASK_ID = re.compile(r"\w{0,64}", re.ASCII)


class OlderLogs:
    """One request's older lines. `silent_ids` gets the nodes whose lines are missing."""

    def __init__(
        self,
        agents: Agents,
        view: View,
        service_ids: Collection[str],
        known: Iterable[api.Task],
        options: api.LogOptions,
    ) -> None:
        self._agents = agents
        self._view = view
        self._request_by_node = defaultdict[str, api.OlderLogsRequest](
            lambda: api.OlderLogsRequest(options=options)
        )
        self._holder_ids: set[str] = set()
        self.silent_ids: set[str] = set()
        if options.tail == 0 or level_of_cluster(view.cluster()) < KEPT_LOGS_LEVEL:
            return
        services_by_node = defaultdict[str, set[str]](set)
        for service_id in service_ids:
            for node in view.find(api.Node, by_logged_service, service_id):
                # A node that went down before the period has no older lines in it.
                if not (is_down(node) and node.status.changed_at_ns < options.since_ns):
                    self._holder_ids.add(node.id)
                    services_by_node[node.id].add(service_id)
        for task in known:
            if task.service_id in service_ids:  # A node reports a new service only after a while.
                services_by_node[task.node_id].add(task.service_id)
                self._request_by_node[task.node_id].known_task_ids.append(task.id)
        for node_id, own_ids in services_by_node.items():
            self._request_by_node[node_id].service_ids.extend(sorted(own_ids))

    @property
    def may_exist(self) -> bool:
        return bool(self._request_by_node)

    def is_known(self, task_id: str) -> bool:
        return self._view.task(task_id) is not None

    async def read(self, found_by_service: Counter[str]) -> AsyncGenerator[api.LogBatch]:
        """Yield the lines. With `tail`, they only fill up what the known tasks have given."""
        requests: dict[str, api.OlderLogsRequest] = {}
        for node_id, request in self._request_by_node.items():
            tail, found = request.options.tail, request.found_by_service
            found.update({key: found_by_service[key] for key in request.service_ids})
            if tail < 0 or any(count < tail for count in found.values()):
                requests[node_id] = request
        addresses = self._agents.addresses(requests)
        self.silent_ids = self._holder_ids & (requests.keys() - addresses.keys())
        queue = asyncio.Queue[api.LogBatch | None](_QUEUE_MAX)
        reading = asyncio.create_task(self._read_nodes(addresses, requests, queue))
        try:
            while (batch := await queue.get()) is not None:
                yield batch
            await reading
        finally:
            await cancel_and_wait(reading)

    async def _read_nodes(
        self,
        addresses: Mapping[str, str],
        requests: Mapping[str, api.OlderLogsRequest],
        queue: asyncio.Queue[api.LogBatch | None],
    ) -> None:
        limit = asyncio.Semaphore(_CONCURRENT_CALLS)

        async def read_node(node_id: str) -> None:
            has_answered = False
            try:
                async with limit, self._agents.borrow_channel(addresses[node_id], node_id) as way:
                    call = LogNodeStub(way).ReadOlder(requests[node_id])
                    await asyncio.wait_for(call.read(), _FIRST_ANSWER_S)
                    has_answered = True
                    while isinstance(answer := await call.read(), api.OlderLogBatch):
                        await queue.put(self._check_batch(answer, node_id, requests[node_id]))
            except (grpc.aio.AioRpcError, TimeoutError, ValueError):
                if has_answered or node_id in self._holder_ids:
                    self.silent_ids.add(node_id)

        results = await asyncio.gather(*map(read_node, addresses), return_exceptions=True)
        await queue.put(None)
        for error in filter(None, results):
            raise error

    def _check_batch(
        self, answer: api.OlderLogBatch, node_id: str, request: api.OlderLogsRequest
    ) -> api.LogBatch:
        """Fill in the lines' origin. Raise ValueError if the node speaks for another one."""
        service, task = self._view.service(answer.service_id), self._view.task(answer.task_id)
        batch = api.LogBatch(missing_until_ns=answer.batch.missing_until_ns)
        if (
            answer.service_id not in request.service_ids
            or not _TASK_ID.fullmatch(answer.task_id)
            or (task is not None and task.node_id != node_id)
            or len(answer.batch.lines) > _BATCH_LINES_MAX
        ):
            raise ValueError("the node has sent lines that weren't asked for")
        if service is not None:
            origin = api.LogLine(task_id=answer.task_id, node_id=node_id, slot=answer.slot)
            origin.service_id, origin.service_name = service.id, service.name
            for line in answer.batch.lines:
                line.held_since_ns = line.slot = 0
                line.task_id = ""
                line.MergeFrom(origin)
            batch.lines.extend(answer.batch.lines)
        return batch


class MissedTasks:
    """Finds the tasks that came and went while a follower wasn't reading.

    `open_older` gets the options for their lines. The follower was up to date at `caught_up_ns`.
    """

    def __init__(
        self, open_older: Callable[[api.LogOptions], OlderLogs], caught_up_ns: int
    ) -> None:
        self._open_older = open_older
        self._caught_up_ns = caught_up_ns

    async def read(
        self, options: api.LogOptions, followed_ids: Container[str], positions: LogPositions
    ) -> AsyncGenerator[api.LogBatch]:
        """Yield their lines. Call this whenever the follower has got all other lines."""
        behind_ns, self._caught_up_ns = self._caught_up_ns, time.time_ns()
        if self._caught_up_ns - behind_ns < _PAUSE_NS:
            return
        since_ns = max(options.since_ns, behind_ns - CLOCK_SKEW_NS)
        older = self._open_older(copy_with(options, follow=False, tail=-1, since_ns=since_ns))
        async with aclosing(older.read(Counter())) as batches:
            async for batch in batches:
                # A task that is still in the store gets a subscription.
                lines = [
                    line
                    for line in batch.lines
                    if line.task_id not in followed_ids and not older.is_known(line.task_id)
                ]
                if (fresh := positions.ingest_reread(lines)) or batch.missing_until_ns:
                    yield api.LogBatch(lines=fresh, missing_until_ns=batch.missing_until_ns)
