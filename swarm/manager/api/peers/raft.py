"""The gRPC service that receives Raft messages and snapshots from other managers."""

import asyncio
import logging
from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm import api
from swarm.api.v1.raft_pb2_grpc import RaftServicer
from swarm.host.disk import NoSpaceError
from swarm.manager.api.calls.authorization import peer_of
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.core.cluster import admission
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.events import Received, SnapshotReceived
from swarm.manager.core.store import Restoration, Store, View
from swarm.manager.core.store.objects import UnknownOperation
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager
from swarm.manager.storage.raft_disk import DiskClosed
from swarm.manager.storage.snapshots import SnapshotWriter
from swarm.manager.transport import ADDRESS_METADATA, INCARNATION_METADATA, RAFT_ID_METADATA

log = logging.getLogger(__name__)

# Pause after each snapshot piece, for about as long as it took to load. This leaves CPU time for
# the sending leader and for other processes.
_PAUSE_S = 0.004


class RaftApi(RaftServicer):
    def __init__(self, manager: Manager) -> None:
        self._manager = manager

    async def Stream(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.RaftBatch], context: Context
    ) -> api.RaftStreamSummary:
        sender = _Sender.from_context(context)
        self._admit_sender(sender)
        async for batch in request_iterator:
            # Check every batch, because the sender may be removed from the cluster while the stream
            # is open.
            self._admit_sender(sender)
            self._manager.submit(Received([m for m in batch.messages if m.from_ == sender.raft_id]))
        return api.RaftStreamSummary()

    async def SendSnapshot(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.SnapshotChunk], context: Context
    ) -> api.SnapshotReceipt:
        """Write an incoming snapshot to disk, load it into a new store, and pass it to Raft."""
        sender = _Sender.from_context(context)
        self._admit_sender(sender)
        first = await anext(aiter(request_iterator))
        message: api.Message = first.message
        if message.from_ != sender.raft_id:
            raise InvalidRequest("the snapshot is not the caller's", ErrorCode.INVALID)
        disk = self._manager.disk
        try:
            writer = await disk.on_snapshot_thread(disk.files.begin_snapshot, message.snapshot)
            try:
                store = await self._receive_snapshot(request_iterator, writer)
            except BaseException:
                disk.discard_snapshot(writer)
                raise
        except NoSpaceError as error:
            raise Unavailable(f"the snapshot doesn't fit on the disk: {error}") from None
        except UnknownOperation as error:
            log.error("the leader sends %s", error)
            raise Unavailable(str(error)) from None
        except DiskClosed as error:
            raise Unavailable(str(error)) from None
        self._manager.submit(SnapshotReceived(message, store))
        return api.SnapshotReceipt(accepted=True)

    async def _receive_snapshot(
        self, chunks: AsyncIterator[api.SnapshotChunk], writer: SnapshotWriter
    ) -> Store:
        restoration = Restoration()
        on_thread = self._manager.disk.on_snapshot_thread
        async for chunk in chunks:
            if chunk.last:
                await on_thread(writer.commit, chunk.checksum)
                return restoration.finish()
            await on_thread(writer.write, chunk.data)
            piece = api.SnapshotPiece.FromString(chunk.data)
            restoration.add(piece)
            self._manager.new_rows.count_rows(len(piece.objects))
            await asyncio.sleep(_PAUSE_S)
        raise InvalidRequest("the end of the snapshot is missing", ErrorCode.INVALID)

    def _admit_sender(self, sender: "_Sender") -> None:
        """Record the sender's address. Raise InvalidRequest if the sender is rejected."""
        sender.check(self._manager.store)
        self._manager.introduce_peer(sender.raft_id, sender.address)


def check_sender(view: View, context: Context) -> None:
    """Raise InvalidRequest if the caller's Raft id was removed, or belongs to another node."""
    _Sender.from_context(context).check(view)


@dataclass(frozen=True, slots=True)
class _Sender:
    """The calling Raft member, identified by its certificate and the call's metadata."""

    raft_id: int
    node_id: str
    incarnation: int
    address: str

    @staticmethod
    def from_context(context: Context) -> "_Sender":
        metadata = dict(context.invocation_metadata() or ())
        return _Sender(
            raft_id=int(metadata.get(RAFT_ID_METADATA, "0")),
            node_id=peer_of(context).node_id,
            incarnation=int(metadata.get(INCARNATION_METADATA, "0")),
            address=str(metadata.get(ADDRESS_METADATA, "")),
        )

    def check(self, view: View) -> None:
        if refused := admission.peer_rejection(view, self.raft_id, self.node_id, self.incarnation):
            raise FailedPrecondition(refused)
