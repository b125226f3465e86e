"""Fake workers that hold real sessions and report tasks as running without starting them.

As a program, it joins COUNT workers at ADDRESS with the token from stdin. It then prints a line,
and holds the sessions until stdin ends.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

import grpc.aio

from swarm import api
from swarm.api.v1.join_pb2_grpc import JoinStub
from swarm.host.sockets.listener import allow_many_connections
from swarm.model.networks.networks import JOIN_PORT
from swarm.node.addresses import split_host_port
from swarm.node.joining import bundle_of
from swarm.node.listeners import CHANNEL_OPTIONS
from swarm.security.certificates import create_request
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import manager_channel, presented_certificate, unverified_channel
from swarm.worker.core import effects, events
from swarm.worker.core.session.outbox import Outbox
from swarm.worker.core.session.session import Session, SessionEvent, SessionTimes
from swarm.worker.session import ManagerStreams

if TYPE_CHECKING:
    from swarm.api.v1.join_pb2_grpc import JoinAsyncStub

_RETRY_S = 0.2
_CONCURRENCY = 4
_JOIN_TIMEOUT_S = 60.0


class _Node(NamedTuple):
    description: api.NodeDescription
    bundle: NodeBundle
    managers: Sequence[str]


class _Worker:
    """The agent's real session code, with nothing behind it."""

    def __init__(self, node: _Node) -> None:
        description, bundle, managers = node
        self.has_assignments = asyncio.Event()
        self._session = Session(random.Random(), SessionTimes(), Outbox())
        self._streams = ManagerStreams(
            lambda address: manager_channel(address, bundle, CHANNEL_OPTIONS), self._handle_event
        )
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_soon(self._handle_event, events.Wake())
        loaded = events.Loaded([], managers, api.NODE_ROLE_WORKER, description, "127.0.0.1")
        self._session.begin(loaded, (), self._loop.time())

    async def stop(self) -> None:
        self._session.deregister()
        self._timer.cancel()
        await self._streams.close(0)

    def _handle_event(self, event: events.Event) -> None:
        assert isinstance(event, SessionEvent)
        now = self._loop.time()
        self._perform(self._session.handle(event, now))
        self._perform(self._session.run_timers(now))
        self._timer.cancel()
        if (at := self._session.next_wakeup()) is not None:
            self._timer = self._loop.call_at(at, self._handle_event, events.Wake())

    def _perform(self, outputs: Iterable[object]) -> None:
        for output in outputs:
            match output:
                case effects.Connect(session, address):
                    self._streams.connect(session, address)
                case effects.Send(session, message):
                    self._streams.send(session, message)
                case effects.Disconnect(session):
                    self._streams.disconnect(session)
                case api.Assignments():
                    self._on_assignments(output)
                case _:
                    pass

    def _on_assignments(self, assignments: api.Assignments) -> None:
        self.has_assignments.set()
        for task in assignments.tasks:
            if (state := _next_state(task)) is not None:
                self._session.put_status(task.id, _new_status(state))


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

    async def __aenter__(self) -> SimulatedWorkers:
        numbers = iter(range(self._count))
        joined = await asyncio.gather(*(self._join_nodes(numbers) for _ in range(_CONCURRENCY)))
        # One process can't do the work of thousands of machines that connect at the same time.
        await asyncio.gather(*map(self._connect_nodes, joined))
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(worker.stop() for worker in self._workers))

    async def _connect_nodes(self, nodes: list[_Node]) -> None:
        for node in nodes:
            self._workers.append(worker := _Worker(node))
            await worker.has_assignments.wait()

    async def _join_nodes(self, numbers: Iterator[int]) -> list[_Node]:
        """Join nodes over one channel. A real node needs four TLS handshakes for that."""
        host, port = split_host_port(self._join_address, JOIN_PORT)
        presented = presented_certificate(host, port, timeout=_JOIN_TIMEOUT_S)
        async with unverified_channel(self._join_address, presented, CHANNEL_OPTIONS) as channel:
            return [await self._join_node(JoinStub(channel), number) for number in numbers]

    async def _join_node(self, stub: JoinAsyncStub, number: int) -> _Node:
        description, keys = _describe_node(f"simulated-{number}"), create_request()
        request = api.JoinClusterRequest(
            token=self._token, csr_pem=keys.csr_pem, description=description, address="127.0.0.1"
        )
        deadline = time.monotonic() + _JOIN_TIMEOUT_S
        while True:
            try:
                answer = await stub.JoinCluster(request)
            except grpc.aio.AioRpcError:
                # Managers limit the rate of joins, and the age of a connection.
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(_RETRY_S)
            else:
                managers = [manager.address for manager in answer.managers]
                return _Node(description, bundle_of(keys, answer), managers)


async def _hold_sessions(count: int, join_address: str, token: str) -> None:
    async with SimulatedWorkers(count, join_address, token):
        print("joined", flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    allow_many_connections()
    asyncio.run(_hold_sessions(int(sys.argv[1]), sys.argv[2], input()))
