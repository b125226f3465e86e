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
from collections.abc import Iterable, Sequence

from swarm import api
from swarm.host.sockets.listener import allow_many_connections
from swarm.node.errors import JoinError
from swarm.node.joining import join_cluster
from swarm.node.listeners import CHANNEL_OPTIONS
from swarm.security.certificates import Request, create_request
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import manager_channel
from swarm.worker.core import effects, events
from swarm.worker.core.outbox import Outbox
from swarm.worker.core.session import Session, SessionEvent, SessionTimes
from swarm.worker.session import ManagerStreams

_RECONNECT_S = 0.2
_CONCURRENT_JOINS = 4
_JOIN_TIMEOUT_S = 60.0


class _Worker:
    """The agent's real session code, with nothing behind it."""

    def __init__(
        self, description: api.NodeDescription, bundle: NodeBundle, managers: Sequence[str]
    ) -> None:
        # IDs of the tasks whose RUNNING status the managers have committed.
        self.running: set[str] = set()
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
        if isinstance(event, events.Received):
            self._on_acknowledged(event.message.acknowledged.updates)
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
        self.running.difference_update(assignments.removed_task_ids)
        for task in assignments.tasks:
            if (state := _next_state(task)) is not None:
                self._session.put_status(task.id, _new_status(state))
            elif task.status.state == api.TASK_STATE_RUNNING:
                self.running.add(task.id)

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

    @property
    def running(self) -> int:
        """The number of tasks that the managers have acknowledged as running."""
        return sum(len(worker.running) for worker in self._workers)

    async def __aenter__(self) -> SimulatedWorkers:
        gate = asyncio.Semaphore(_CONCURRENT_JOINS)
        await asyncio.gather(*(self._start_worker(n, gate) for n in range(self._count)))
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(worker.stop() for worker in self._workers))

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
        self._workers.append(_Worker(description, bundle, managers))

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
