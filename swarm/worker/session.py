"""The agent's gRPC session streams to managers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.host.background import cancel_and_wait
from swarm.model.calls.rejections import ErrorKind, rejection_of
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.security.clocks import clock_problem
from swarm.worker.core.events import Event, Received, SessionClosed

# Maximum number of log batches queued per stream, so that logs can't hold up heartbeats and status
# reports.
LOG_BATCHES_WAITING = 4
_REJECTIONS = (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED)

OpenChannel = Callable[[str], grpc.aio.Channel]


class _Stream:
    def __init__(self, address: str) -> None:
        self.address = address
        self.outgoing: asyncio.Queue[tuple[api.AgentMessage, bool] | None] = asyncio.Queue()
        self.log_room = asyncio.Semaphore(LOG_BATCHES_WAITING)
        self.task: asyncio.Task[None] | None = None

    async def iter_messages(self) -> AsyncIterator[api.AgentMessage]:
        while (entry := await self.outgoing.get()) is not None:
            message, is_log = entry
            yield message
            if is_log:
                self.log_room.release()


class ManagerStreams:
    """Runs the session streams and passes Received and SessionClosed events to `deliver`."""

    def __init__(self, open_channel: OpenChannel, deliver: Callable[[Event], None]) -> None:
        self._open_channel = open_channel
        self._deliver = deliver
        self._streams: dict[int, _Stream] = {}
        self._running: set[asyncio.Task[None]] = set()

    def connect(self, session: int, address: str) -> None:
        stream = self._streams[session] = _Stream(address)
        stream.task = asyncio.create_task(self._run_stream(session, address, stream))
        self._running.add(stream.task)
        stream.task.add_done_callback(self._running.discard)

    def send(self, session: int, message: api.AgentMessage) -> None:
        stream = self._streams.get(session)
        if stream is not None:
            stream.outgoing.put_nowait((message, False))

    async def send_log(self, session: int, message: api.AgentMessage) -> None:
        """Queue a log batch, waiting while the queue is full.

        Raise ConnectionError if the session has ended.
        """
        stream = self._streams.get(session)
        if stream is not None:
            await stream.log_room.acquire()
        if stream is None or self._streams.get(session) is not stream:
            raise ConnectionError("the session is over")
        stream.outgoing.put_nowait((message, True))

    @asynccontextmanager
    async def open_side_channel(self, session: int) -> AsyncGenerator[grpc.aio.Channel | None]:
        """Connect to the current manager again, for calls that may outlive a session.

        Yield None if the session has already ended.
        """
        stream = self._streams.get(session)
        if stream is None:
            yield None
            return
        async with self._open_channel(stream.address) as channel:
            # A busy machine may need several attempts. After a failed call, the manager's client
            # would wait forever. If the manager is gone, the end of the session tells that client.
            with suppress(TimeoutError):
                await asyncio.wait_for(channel.channel_ready(), HANG_TIMEOUT_S)
            yield channel

    def disconnect(self, session: int) -> None:
        stream = self._streams.pop(session, None)
        if stream is not None and stream.task is not None:
            stream.task.cancel()

    async def close(self, timeout_s: float) -> None:
        """Close all streams, allowing `timeout_s` seconds for queued messages to be sent."""
        for stream in self._streams.values():
            stream.outgoing.put_nowait(None)
        if self._running:
            await asyncio.wait(self._running, timeout=timeout_s)
        await cancel_and_wait(*self._running)
        self._streams.clear()

    async def _run_stream(self, session: int, address: str, stream: _Stream) -> None:
        reason, refused, kind = "the manager ended the session", False, ErrorKind.OTHER
        try:
            async with self._open_channel(address) as channel:
                async for message in DispatcherStub(channel).Session(stream.iter_messages()):
                    if self._streams.get(session) is stream:
                        self._deliver(Received(session, message))
        except grpc.aio.AioRpcError as error:
            reason, refused = error.details() or "", error.code() in _REJECTIONS
            kind, now = rejection_of(error).kind, datetime.now(UTC)
            reason = await asyncio.to_thread(clock_problem, address, reason, now=now) or reason
        except Exception as error:
            reason = str(error)
        finally:
            # End the request iterator. If the manager ended the call, gRPC would otherwise wait on
            # it forever (grpc/grpc#29518).
            stream.outgoing.put_nowait(None)
            # A cancelled task's traceback leads back here, and to the call. This cycle would keep
            # the connection open until the next garbage collection.
            stream.task = None
        if self._streams.pop(session, None) is stream:
            for _ in range(LOG_BATCHES_WAITING):
                stream.log_room.release()
            self._deliver(SessionClosed(session, f"{address}: {reason}", refused, kind))
