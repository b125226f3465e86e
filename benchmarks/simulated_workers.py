"""Fake workers that hold real sessions and report tasks as running without starting them.

As a program, it joins COUNT workers at ADDRESS with the token from stdin. It then prints a line,
and holds the sessions until stdin ends.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import secrets
import sys
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.host.sockets.listener import allow_many_connections
from swarm.node.errors import JoinError
from swarm.node.joining import join_cluster
from swarm.node.listeners import CHANNEL_OPTIONS
from swarm.security.certificates import Request, create_request
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import manager_channel

_RECONNECT_S = 0.2
_CONCURRENT_JOINS = 4
_JOIN_TIMEOUT_S = 60.0


@dataclass(slots=True)
class _Worker:
    description: api.NodeDescription
    bundle: NodeBundle
    # Manager addresses, in the order in which they are tried.
    managers: Sequence[str]
    # IDs of the tasks whose RUNNING status the managers have committed.
    running: set[str] = field(default_factory=set[str])
    _outgoing: asyncio.Queue[api.AgentMessage] = field(
        default_factory=asyncio.Queue[api.AgentMessage]
    )
    _hello: api.SessionHello = field(default_factory=api.SessionHello)
    _period_s: float = 1.0
    # Cancelling isn't enough to stop the worker, because gRPC may turn it into an RPC error.
    _stopping: bool = False

    def stop(self) -> None:
        self._stopping = True

    async def run(self) -> None:
        for address in itertools.cycle(self.managers):
            if self._stopping:
                return
            try:
                async with manager_channel(address, self.bundle, CHANNEL_OPTIONS) as channel:
                    await self._run_session(channel)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(_RECONNECT_S)

    async def _run_session(self, channel: grpc.aio.Channel) -> None:
        self._outgoing = asyncio.Queue()
        async for message in DispatcherStub(channel).Session(self._agent_messages()):
            self._hello.routes_version = message.routes_version or self._hello.routes_version
            if message.HasField("info"):
                self._period_s = message.info.heartbeat_period_ns / 1e9
            elif message.HasField("assignments"):
                self._on_assignments(message.assignments)
            elif message.HasField("acknowledged"):
                self._on_acknowledged(message.acknowledged.updates)

    async def _agent_messages(self) -> AsyncIterator[api.AgentMessage]:
        self._hello.MergeFrom(api.SessionHello(description=self.description, address="127.0.0.1"))
        yield api.AgentMessage(hello=self._hello)
        while True:
            try:
                async with asyncio.timeout(self._period_s * random.uniform(0.9, 1.1)):
                    message = await self._outgoing.get()
            except TimeoutError:
                message = api.AgentMessage(heartbeat=api.SessionHeartbeat())
            yield message

    def _on_assignments(self, assignments: api.Assignments) -> None:
        self._hello.incarnation = assignments.incarnation
        self._hello.store_version = assignments.store_version
        self.running.difference_update(assignments.removed_task_ids)
        updates: list[api.TaskStatusUpdate] = []
        for task in assignments.tasks:
            state = _next_state(task)
            if state is not None:
                updates.append(api.TaskStatusUpdate(task_id=task.id, status=_new_status(state)))
            elif task.status.state == api.TASK_STATE_RUNNING:
                self.running.add(task.id)
        if updates:
            self._outgoing.put_nowait(api.AgentMessage(statuses=api.StatusReport(updates=updates)))

    def _on_acknowledged(self, updates: Sequence[api.TaskStatusUpdate]) -> None:
        for update in updates:
            if update.status.state == api.TASK_STATE_RUNNING:
                self.running.add(update.task_id)
            else:
                self.running.discard(update.task_id)


def _next_state(task: api.Task) -> api.TaskState.ValueType | None:
    if task.desired_state > api.TASK_STATE_RUNNING:
        return api.TASK_STATE_SHUTDOWN if task.status.state <= api.TASK_STATE_RUNNING else None
    return api.TASK_STATE_RUNNING if task.status.state < api.TASK_STATE_RUNNING else None


def _new_status(state: api.TaskState.ValueType) -> api.TaskStatus:
    container = api.ContainerStatus(container_id=secrets.token_hex(32), pid=1)
    return api.TaskStatus(
        state=state, timestamp_ns=time.time_ns(), message="started", container=container
    )


def _describe_node(hostname: str) -> api.NodeDescription:
    description = api.NodeDescription(hostname=hostname)
    description.platform.os, description.platform.architecture = "linux", "x86_64"
    description.resources.nano_cpus = 64 * 10**9
    description.resources.memory_bytes = 256 << 30
    description.engine.runtime = "simulated"
    # With a data path, every node needs a route to every other one.
    description.data_path.MergeFrom(api.DataPath(address="192.0.2.1", mtu=1500, machine=hostname))
    return description


class SimulatedWorkers:
    """An async context manager that joins fake workers and disconnects them on exit."""

    def __init__(self, count: int, join_address: str, token: str) -> None:
        self._count = count
        self._join_address = join_address
        self._token = token
        self._workers: list[_Worker] = []
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def running(self) -> int:
        """The number of tasks that the managers have acknowledged as running."""
        return sum(len(worker.running) for worker in self._workers)

    async def __aenter__(self) -> SimulatedWorkers:
        gate = asyncio.Semaphore(_CONCURRENT_JOINS)
        await asyncio.gather(*(self._start_worker(n, gate) for n in range(self._count)))
        return self

    async def __aexit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _start_worker(self, number: int, gate: asyncio.Semaphore) -> None:
        async with gate:
            description, keys = _describe_node(f"simulated-{number}"), create_request()
            request = api.JoinClusterRequest(
                token=self._token,
                csr_pem=keys.csr_pem,
                description=description,
                address="127.0.0.1",
            )
            bundle, answer = await self._request_join(request, keys)
        managers = [manager.address for manager in answer.managers]
        turn = number % len(managers)
        self._workers.append(_Worker(description, bundle, [*managers[turn:], *managers[:turn]]))
        self._tasks.append(asyncio.create_task(self._workers[-1].run()))

    async def _request_join(
        self, request: api.JoinClusterRequest, keys: Request
    ) -> tuple[NodeBundle, api.JoinClusterResponse]:
        """Join the cluster, retrying with the same key because managers rate-limit joins."""
        deadline = time.monotonic() + _JOIN_TIMEOUT_S
        while True:
            try:
                return await join_cluster([self._join_address], request, keys)
            except JoinError:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(_RECONNECT_S)


async def _hold_sessions(count: int, join_address: str, token: str) -> None:
    async with SimulatedWorkers(count, join_address, token):
        print("joined", flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    allow_many_connections()
    asyncio.run(_hold_sessions(int(sys.argv[1]), sys.argv[2], input()))
