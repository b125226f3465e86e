"""The stream on which a follower forwards its agents' reports to the leader.

Batches for an unreachable leader are dropped. Old heartbeats are useless, and statuses are resent
until they are committed.
"""

import asyncio
import time
from collections.abc import Callable

import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.manager.transport import next_pause_s

_WAITING_MAX = 64


class RelayStream:
    def __init__(
        self,
        address_of: Callable[[int], str],
        open_channel: Callable[[str], grpc.aio.Channel],
    ) -> None:
        self._address_of = address_of
        self._open_channel = open_channel
        self._leader = 0
        self._waiting: asyncio.Queue[api.RelayBatch] = asyncio.Queue(_WAITING_MAX)
        self._task: asyncio.Task[None] | None = None
        self._pause_s = 0.0

    def send(self, leader: int, batch: api.RelayBatch) -> None:
        """Queue a batch for the leader, or drop it if the queue is full."""
        if leader != self._leader or self._task is None or self._task.done():
            self._open_stream(leader)
        try:
            self._waiting.put_nowait(batch)
        except asyncio.QueueFull:
            pass

    def reconnect(self) -> None:
        self._leader = 0

    def _open_stream(self, leader: int) -> None:
        if self._task is not None:
            self._task.cancel()
        self._leader = leader
        self._waiting = asyncio.Queue(_WAITING_MAX)
        self._task = asyncio.create_task(
            self._send_batches(self._address_of(leader), self._waiting), name="relay"
        )

    async def _send_batches(self, address: str, waiting: "asyncio.Queue[api.RelayBatch]") -> None:
        if not address:
            return
        began = time.monotonic()
        channel = self._open_channel(address)
        try:
            call = ManagersStub(channel).Relay()
            while True:
                await call.write(await waiting.get())
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            pass  # the next batch reconnects after the backoff
        finally:
            await channel.close()
        self._pause_s = next_pause_s(self._pause_s, time.monotonic() - began)
        await asyncio.sleep(self._pause_s)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
