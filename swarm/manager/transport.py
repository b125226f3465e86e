"""Sends Raft messages and agent reports between managers, in batches over one stream per peer.

Raft tolerates lost messages, so a full outbox drops them instead of blocking. Only Raft's timeouts
decide whether a peer has failed.
"""

import asyncio
import logging
import time
import zlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.api.v1.raft_pb2_grpc import RaftStub
from swarm.host.background import Background, cancel_and_wait

log = logging.getLogger(__name__)

_OUTBOX_MESSAGES_MAX = 4_096
_OUTBOX_BYTES_MAX = 16 << 20
_BATCH_BYTES = 2 << 20
_BACKOFF_FIRST_S = 0.1
_BACKOFF_MAX_S = 1.0
_SNAPSHOT_TIMEOUT_S = 600.0
_STATUS_TIMEOUT_S = 1.0
# An append message without entries only updates the commit index and isn't urgent. It is delayed
# this long so that it can be batched with other messages.
_COMMIT_DELAY_S = 0.005
# The answer to such a message repeats the previous one. It waits for the next heartbeat's answer.
_REPEAT_DELAY_S = 0.1

# These gRPC headers carry the caller's Raft id and cluster incarnation (which changes when the
# cluster is recreated). The receiver uses them to reject former members.
RAFT_ID_METADATA = "swarm-raft-id"
INCARNATION_METADATA = "swarm-incarnation"
# The caller also sends its own address, which may not have reached the receiver's log yet.
ADDRESS_METADATA = "swarm-raft-address"

OpenChannel = Callable[[str], grpc.aio.Channel]
_RELAY_BATCHES_MAX = 64


def next_pause_s(last_s: float, lived_s: float) -> float:
    """Return how long to wait before reconnecting.

    The delay doubles each time, up to a limit, and resets after a long-lived connection.
    """
    if not last_s or lived_s > _BACKOFF_MAX_S:
        return _BACKOFF_FIRST_S
    return min(2 * last_s, _BACKOFF_MAX_S)


@dataclass(slots=True)
class Outbox:
    messages: deque[api.Message] = field(default_factory=deque[api.Message])
    size_bytes: int = 0
    filled: asyncio.Event = field(default_factory=asyncio.Event)
    due: asyncio.TimerHandle | None = None
    last_acknowledgement: api.Message | None = None

    def put(self, message: api.Message) -> bool:
        """Queue a message, or return False if the outbox is already full.

        A message may push the outbox over its size limit. Otherwise an oversized entry could never
        be replicated.
        """
        if len(self.messages) >= _OUTBOX_MESSAGES_MAX or self.size_bytes >= _OUTBOX_BYTES_MAX:
            return False
        self.messages.append(message)
        self.size_bytes += message.ByteSize()
        if not (delay_s := self._choose_delay_s(message)):
            self.filled.set()
        elif self.due is None:
            self.due = asyncio.get_running_loop().call_later(delay_s, self._wake_sender)
        return True

    def _choose_delay_s(self, message: api.Message) -> float:
        """Return how long a message may wait for others, because each batch wakes the peer."""
        if message.type == api.MSG_APP_RESP and not message.reject:
            previous, self.last_acknowledgement = self.last_acknowledgement, message
            return _REPEAT_DELAY_S if message == previous else 0
        return _COMMIT_DELAY_S if message.type == api.MSG_APP and not message.entries else 0

    def _wake_sender(self) -> None:
        self.due = None
        if self.messages:
            self.filled.set()

    async def next_batch(self) -> api.RaftBatch:
        await self.filled.wait()
        self.filled.clear()
        batch = api.RaftBatch()
        taken = 0
        while self.messages and taken < _BATCH_BYTES:
            message = self.messages.popleft()
            size = message.ByteSize()
            self.size_bytes -= size
            taken += size
            batch.messages.append(message)
        if self.messages:
            self.filled.set()
        elif self.due is not None:
            self.due.cancel()
            self.due = None
        return batch

    def clear(self) -> None:
        self.messages.clear()
        self.size_bytes = 0
        self.last_acknowledgement = None
        self.filled.clear()


class _Peer:
    def __init__(self, member: api.Member, transport: "Transport") -> None:
        self.raft_id = member.raft_id
        self.address = member.address
        self.outbox = Outbox()
        self._transport = transport
        self._channel: grpc.aio.Channel | None = None
        self._task = asyncio.create_task(self._keep_connected(), name=f"raft-peer-{member.raft_id}")

    def get_channel(self) -> grpc.aio.Channel:
        if self._channel is None:
            self._channel = self._transport.open_channel(self.address)
        return self._channel

    async def _keep_connected(self) -> None:
        pause_s = 0.0
        while True:
            began = time.monotonic()
            try:
                await self._run_stream()
            except TimeoutError:
                pass
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                    self._transport.refused(self.raft_id, error.details() or "")
            self._transport.unreachable(self.raft_id)
            self.outbox.clear()
            await self._drop_channel()
            pause_s = next_pause_s(pause_s, time.monotonic() - began)
            await asyncio.sleep(pause_s)

    async def _run_stream(self) -> None:
        call = RaftStub(self.get_channel()).Stream(metadata=self._transport.call_metadata())
        sending: asyncio.Future[None] | None = None
        try:
            await call.wait_for_connection()
            sending = asyncio.ensure_future(self._send_batches(call))
            ended = asyncio.ensure_future(call.code())
            await asyncio.wait({sending, ended}, return_when=asyncio.FIRST_COMPLETED)
            # After a failed send, gRPC needs a moment to report why. Don't use `wait_for` here,
            # because on Python 3.11 it can swallow a cancellation.
            async with asyncio.timeout(_STATUS_TIMEOUT_S):
                code = await ended
            details = await call.details()
            raise grpc.aio.AioRpcError(
                code, grpc.aio.Metadata(), grpc.aio.Metadata(), details=details
            )
        finally:
            call.cancel()
            await cancel_and_wait(sending)

    async def _send_batches(
        self, call: "grpc.aio.StreamUnaryCall[api.RaftBatch, api.RaftStreamSummary]"
    ) -> None:
        while True:
            await call.write(await self.outbox.next_batch())

    async def _drop_channel(self) -> None:
        if self._channel is not None:
            channel, self._channel = self._channel, None
            await channel.close()

    async def close(self) -> None:
        await cancel_and_wait(self._task)
        await self._drop_channel()


class Transport:
    """Sends this manager's Raft messages to its peers.

    `unreachable` is called when messages to a peer are lost, and `refused` when a peer rejects
    them. `address` and `incarnation` identify this manager to the peers.
    """

    def __init__(
        self,
        raft_id: int,
        address: str,
        incarnation: Callable[[], int],
        open_channel: OpenChannel,
        unreachable: Callable[[int], None],
        refused: Callable[[int, str], None],
    ) -> None:
        self.raft_id = raft_id
        self.address = address
        self._incarnation = incarnation
        self.open_channel = open_channel
        self.unreachable = unreachable
        self.refused = refused
        self._peers: dict[int, _Peer] = {}
        # `_members` are the peers listed in the store. `_introduced` are peers that have connected
        # to us but aren't listed yet.
        self._members: dict[int, api.Member] = {}
        self._introduced: dict[int, api.Member] = {}
        # Maps a raft id to the address that the member announced, if it differs from the stored
        # one.
        self.moved: dict[int, str] = {}
        self._closing = Background()
        self._is_closed = False

    def call_metadata(self) -> tuple[tuple[str, str], ...]:
        return (
            (RAFT_ID_METADATA, str(self.raft_id)),
            (INCARNATION_METADATA, str(self._incarnation())),
            (ADDRESS_METADATA, self.address),
        )

    def set_members(self, members: Iterable[api.Member]) -> None:
        """Set the peers to connect to, and reconnect to any whose address has changed."""
        self._members = {member.raft_id: member for member in members}
        self.moved.clear()
        self._sync_peers()

    def introduce_peer(self, raft_id: int, address: str) -> None:
        """Record a caller's address, and connect back if the caller isn't a known member.

        A manager that has fallen behind must be able to answer a leader it hasn't heard of yet.
        """
        member = self._members.get(raft_id)
        if member is not None and address and address != member.address:
            self.moved[raft_id] = address
        known = self._introduced.get(raft_id)
        if address and raft_id not in self._members and (known is None or known.address != address):
            self._introduced[raft_id] = api.Member(raft_id=raft_id, address=address)
            self._sync_peers()

    def _sync_peers(self) -> None:
        for raft_id in self._members:
            self._introduced.pop(raft_id, None)
        everybody = {} if self._is_closed else {**self._introduced, **self._members}
        wanted = {
            raft_id: member
            for raft_id, member in everybody.items()
            if not member.removed and raft_id != self.raft_id
        }
        for raft_id, peer in list(self._peers.items()):
            if raft_id not in wanted or wanted[raft_id].address != peer.address:
                del self._peers[raft_id]
                self._closing.spawn(peer.close())
        for raft_id, member in wanted.items():
            if raft_id not in self._peers:
                self._peers[raft_id] = _Peer(member, self)

    def reconnect(self) -> None:
        """Reconnect to all members, to use a new certificate or address."""
        members = list(self._members.values())
        self.set_members(())
        self.set_members(members)

    def send(self, messages: Iterable[api.Message]) -> None:
        for message in messages:
            peer = self._peers.get(message.to)
            if peer is not None and not peer.outbox.put(message):
                self.unreachable(message.to)

    async def send_snapshot(self, message: api.Message, pieces: Iterator[bytes]) -> bool:
        """Stream a snapshot to a peer, and return True once the peer has stored it.

        The snapshot has its own connection, so heartbeats don't queue behind it. Errors from
        reading `pieces` are raised.
        """
        peer = self._peers.get(message.to)
        if peer is None:
            return False
        try:
            async with self.open_channel(peer.address) as channel:
                call = RaftStub(channel).SendSnapshot(
                    metadata=self.call_metadata(), timeout=_SNAPSHOT_TIMEOUT_S
                )
                # Write the chunks explicitly. Given an iterator, gRPC would report a disk read
                # error as a cancelled call.
                with suppress(asyncio.InvalidStateError):  # `await call` raises the real error
                    async for chunk in _snapshot_chunks(message, pieces):
                        await call.write(chunk)
                    await call.done_writing()
                receipt = await call
        except grpc.aio.AioRpcError as error:
            log.info("snapshot to manager %d: %s", message.to, error.details())
            return False
        return receipt.accepted

    async def close(self) -> None:
        self._is_closed = True
        self._sync_peers()
        await self._closing.wait()


async def _snapshot_chunks(
    message: api.Message, pieces: Iterator[bytes]
) -> AsyncIterator[api.SnapshotChunk]:
    """Yield a snapshot's chunks, reading them one at a time in a thread."""
    checksum = 0
    yield api.SnapshotChunk(message=message)
    while (piece := await asyncio.to_thread(next, pieces, None)) is not None:
        checksum = zlib.crc32(piece, checksum)
        yield api.SnapshotChunk(data=piece)
    yield api.SnapshotChunk(last=True, checksum=checksum)


class RelayStream:
    """The stream on which a follower forwards its agents' reports to the leader.

    Batches for an unreachable leader are dropped. Old heartbeats are useless, and statuses are
    resent until they are committed.
    """

    def __init__(self, address_of: Callable[[int], str], open_channel: OpenChannel) -> None:
        self._address_of = address_of
        self._open_channel = open_channel
        self._leader = 0
        self._waiting: asyncio.Queue[api.RelayBatch] = asyncio.Queue(_RELAY_BATCHES_MAX)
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
        self._waiting = asyncio.Queue(_RELAY_BATCHES_MAX)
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
            pass  # we reconnect when the next batch is sent, after a backoff delay
        finally:
            await channel.close()
        self._pause_s = next_pause_s(self._pause_s, time.monotonic() - began)
        await asyncio.sleep(self._pause_s)

    async def close(self) -> None:
        await cancel_and_wait(self._task)
