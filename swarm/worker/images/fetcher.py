"""Download images from other nodes, using the state machine in `worker.core.fetch`."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import grpc.aio

from swarm import api
from swarm.api.v1.image_pb2_grpc import ImagePeerStub
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import ImageDamaged, Layout
from swarm.images.pieces import PartialBlob, list_digest
from swarm.model.limits import PIECE_BYTES
from swarm.worker.actions import CONTAINER_ACTIONS
from swarm.worker.core import fetch as core
from swarm.worker.core.fetch import Fetch, Piece, WantedBlob
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

if TYPE_CHECKING:
    from swarm.api.v1.image_pb2_grpc import ImagePeerAsyncStub

# The gRPC metadata key for the ticket that authorizes downloads from other nodes.
TICKET = "swarm-ticket-bin"
PIECE_TIMEOUT_S = 20.0
# At most this many 1 MiB pieces are in memory at once, across all image downloads.
PIECES_AT_ONCE = 16

# A callback that asks the managers which nodes have an image. It raises UnknownImage if there is no
# such image, or ConnectionError if no manager responds.
Find = Callable[[str], Awaitable[api.FindImageResponse]]
# Opens a gRPC channel to a node, given its address and ID.
OpenChannel = Callable[[str, str], grpc.aio.Channel]


class UnknownImage(RuntimeRefused):
    """The cluster has no such image."""


class ImageFetcher:
    """Downloads images from other nodes concurrently, fetching shared blobs only once."""

    def __init__(
        self, store: ImageStore, node_id: str, find: Find, open_channel: OpenChannel
    ) -> None:
        self._store = store
        self._node_id = node_id
        self._find = find
        self._channels = _Channels(open_channel)
        self._underway: dict[str, _SharedFetch] = {}
        # Maps each blob that is being downloaded to an event that is set when the download ends.
        self._claimed_blobs: dict[str, asyncio.Event] = {}
        self._pieces = asyncio.Semaphore(PIECES_AT_ONCE)

    async def ensure_image(self, digest: str) -> None:
        """Download an image unless it is already on this node.

        Concurrent callers share one download. Raise UnknownImage if the cluster has no such image,
        or RuntimeFailed if the download fails.
        """
        if digest in self._store.layout.pinned_digests():
            return
        underway = self._underway.get(digest)
        if underway is None:
            underway = _SharedFetch(asyncio.create_task(self._fetch_image(digest)))
            self._underway[digest] = underway
        underway.waiting += 1
        try:
            await asyncio.shield(underway.task)
        finally:
            underway.waiting -= 1
            if not underway.waiting:
                # Nobody is waiting for the image any more, so cancel its download.
                underway.task.cancel()
                if self._underway.get(digest) is underway:
                    del self._underway[digest]

    async def _fetch_image(self, digest: str) -> None:
        try:
            found = await self._find(digest)
        except ConnectionError as error:
            raise RuntimeFailed(f"cannot find out where image {digest} is: {error}") from None
        blobs = {blob.digest: blob for blob in found.image.blobs}
        layout = self._store.layout
        try:
            with layout.protect_blobs(blobs), CONTAINER_ACTIONS["pull"].measure():
                while missing := [blob for blob in blobs if not layout.has_blob(blob)]:
                    await self._store.make_room(_bytes_left(layout, blobs, missing), "the image")
                    await self._fetch_blobs(found, [blobs[blob] for blob in missing])
                await self._store.adopt_image(found.image)
        except OSError as error:
            raise RuntimeFailed(f"image {found.image.id}: {error.strerror or error}") from None
        except ImageDamaged as error:
            raise RuntimeFailed(f"image {found.image.id} can't be used: {error}") from None

    async def _fetch_blobs(
        self, found: api.FindImageResponse, missing: Sequence[api.ImageBlob]
    ) -> None:
        """Download the missing blobs, except those already being fetched for another image.

        If that leaves nothing to download, wait for one of the other downloads to end. The caller
        then checks again which blobs are missing.
        """
        mine = [blob for blob in missing if blob.digest not in self._claimed_blobs]
        if not mine:
            await self._claimed_blobs[missing[0].digest].wait()
            return
        ended = asyncio.Event()
        self._claimed_blobs.update((blob.digest, ended) for blob in mine)
        try:
            fetch = Fetch(self._node_id, _wanted_blobs(mine), random.Random())
            await _Download(
                self._store, found, fetch, self._find, self._channels, self._pieces
            ).run()
        finally:
            for blob in mine:
                del self._claimed_blobs[blob.digest]
            ended.set()


@dataclass(slots=True)
class _SharedFetch:
    task: asyncio.Task[None]
    waiting: int = 0


class _Channels:
    """Reference-counted gRPC channels to the nodes that images are downloaded from."""

    def __init__(self, open_channel: OpenChannel) -> None:
        self._open_channel = open_channel
        self._open: dict[tuple[str, str], grpc.aio.Channel] = {}
        self._users: Counter[tuple[str, str]] = Counter()

    def acquire(self, address: str, node_id: str) -> grpc.aio.Channel:
        """Return a channel to the node, which the caller must `release` later."""
        key = address, node_id
        self._users[key] += 1
        if key not in self._open:
            self._open[key] = self._open_channel(address, node_id)
        return self._open[key]

    async def release(self, address: str, node_id: str) -> None:
        key = address, node_id
        self._users[key] -= 1
        if not self._users[key]:
            del self._users[key]
            await self._open.pop(key).close()


class _Download:
    def __init__(
        self,
        store: ImageStore,
        found: api.FindImageResponse,
        fetch: Fetch,
        find: Find,
        channels: _Channels,
        pieces: asyncio.Semaphore,
    ) -> None:
        self._store = store
        self._found = found
        self._blobs = {blob.digest: blob for blob in found.image.blobs}
        self._find = find
        self._channels = channels
        self._pieces_at_once = pieces
        self._wanted = {blob.digest: blob for blob in fetch.blobs}
        self._fetch = fetch
        self._stubs: dict[tuple[str, str], ImagePeerAsyncStub] = {}
        self._addresses: dict[str, str] = {}
        # This short-lived ticket authorizes us to download from peers. Each peer lookup renews it.
        self._ticket = b""
        self._opening = {digest: asyncio.Lock() for digest in self._wanted}
        self._events: asyncio.Queue[core.Event] = asyncio.Queue()
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Download the blobs.

        Raise RuntimeFailed if no peer can supply them, or OSError for a disk error.
        """
        try:
            async with asyncio.TaskGroup() as group:
                await self._process_events(group)
                for task in self._tasks:
                    task.cancel()
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None
        finally:
            for digest in self._wanted:
                self._store.partial.pop(digest, None)
            for address, peer in self._stubs:
                await self._channels.release(address, peer)

    async def _process_events(self, group: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        self._update_peers(self._found)
        event: core.Event = core.Begin(await finish_in_thread(self._resume_partials))
        self._events.put_nowait(core.PeersFound(list(self._addresses)))
        while True:
            for effect in self._fetch.handle(event, loop.time()):
                match effect:
                    case core.Done():
                        return
                    case core.GiveUp(reason):
                        raise RuntimeFailed(
                            f"cannot copy image {_display_name(self._found.image)} from other "
                            f"nodes: {reason}"
                        )
                    case core.FindPeers():
                        self._spawn_task(group, self._find_peers())
                    case core.WatchPeer(peer):
                        self._spawn_task(group, self._watch_peer(peer))
                    case core.Ask(peer, piece):
                        self._spawn_task(group, self._fetch_piece(peer, piece))
            event = await self._next_event()

    async def _next_event(self) -> core.Event:
        try:
            async with asyncio.timeout_at(self._fetch.next_wakeup()):
                return await self._events.get()
        except TimeoutError:
            return core.Tick()

    def _spawn_task(self, group: asyncio.TaskGroup, work: Coroutine[Any, Any, None]) -> None:
        task = group.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _resume_partials(self) -> dict[str, set[int]]:
        """Return the pieces of each blob that an earlier attempt has already downloaded."""
        here: dict[str, set[int]] = {}
        layout = self._store.layout
        for digest in self._wanted:
            if layout.partial_path(digest).exists() and layout.has_piece_list(digest):
                pieces = layout.piece_list(digest)
                if list_digest(pieces) != self._blobs[digest].pieces_digest:
                    continue  # The blob's saved checksums are damaged, so fetch them again.
                partial = self._open_partial(digest, pieces)
                if len(partial.here) == self._wanted[digest].pieces:
                    layout.adopt_partial(digest)
                here[digest] = set(partial.here)
        return here

    def _open_partial(self, digest: str, pieces: bytes) -> PartialBlob:
        path = self._store.layout.partial_path(digest)
        partial = PartialBlob(path, self._blobs[digest].size_bytes, pieces)
        partial.open()
        self._store.partial[digest] = partial
        return partial

    async def _find_peers(self) -> None:
        try:
            self._update_peers(await self._find(self._found.image.id))
        except (RuntimeRefused, ConnectionError) as error:
            self._events.put_nowait(core.PeersUnknown(str(error)))
        else:
            self._events.put_nowait(core.PeersFound(list(self._addresses)))

    def _update_peers(self, found: api.FindImageResponse) -> None:
        self._addresses.update((peer.node_id, peer.address) for peer in found.peers)
        self._ticket = found.ticket

    def _call_metadata(self) -> tuple[tuple[str, bytes]]:
        return ((TICKET, self._ticket),)

    def _stub_for(self, peer: str) -> ImagePeerAsyncStub:
        key = self._addresses[peer], peer
        if key not in self._stubs:
            self._stubs[key] = ImagePeerStub(self._channels.acquire(*key))
        return self._stubs[key]

    async def _watch_peer(self, peer: str) -> None:
        reason = f"node {peer} closed the connection"
        try:
            request = api.WatchPiecesRequest(blobs=list(self._wanted))
            stub, shown = self._stub_for(peer), self._call_metadata()
            async for answer in stub.WatchPieces(request, metadata=shown):
                # A few bytes announce a whole blob, so a peer must not repeat them.
                distinct = {here.blob: here for here in answer.here}.values()
                pieces = [piece for here in distinct for piece in self._list_pieces(here)]
                self._events.put_nowait(core.PeerHas(peer, pieces))
        except grpc.aio.AioRpcError as error:
            reason = f"node {peer}: {error.details()}"
        self._events.put_nowait(core.PeerLost(peer, reason))

    def _list_pieces(self, here: api.PiecesHere) -> list[Piece]:
        wanted = self._wanted.get(here.blob)
        if wanted is None:
            return []
        numbers = range(wanted.pieces) if here.whole else here.pieces[: wanted.pieces]
        return [Piece(here.blob, number) for number in numbers if number < wanted.pieces]

    async def _fetch_piece(self, peer: str, piece: Piece) -> None:
        try:
            partial = await self._get_partial(peer, piece.blob)
            async with self._pieces_at_once:
                answer = await self._stub_for(peer).ReadPiece(
                    api.ReadPieceRequest(blob=piece.blob, piece=piece.number),
                    timeout=PIECE_TIMEOUT_S,
                    metadata=self._call_metadata(),
                )
                right = partial is not None and await finish_in_thread(
                    _write_if_valid, partial, piece.number, answer.data
                )
        except grpc.aio.AioRpcError as error:
            reason = f"node {peer}: {error.details()}"
            self._events.put_nowait(core.Failed(peer, piece, reason))
            return
        if partial is None or not right:
            self._events.put_nowait(core.Wrong(peer, piece))
            return
        if len(partial.here) == self._wanted[piece.blob].pieces:
            await self._finish_blob(piece.blob)
        await self._store.notify_watchers()
        self._events.put_nowait(core.Arrived(peer, piece))

    async def _finish_blob(self, digest: str) -> None:
        async with self._opening[digest]:
            if self._store.partial.pop(digest, None) is None:
                return
            try:
                await finish_in_thread(self._store.layout.adopt_partial, digest)
            except ImageDamaged as error:
                # Every piece of the blob passed its checksum, so the image metadata must be wrong.
                raise RuntimeFailed(str(error)) from None

    async def _get_partial(self, peer: str, digest: str) -> PartialBlob | None:
        """Open a blob's download file, or return None if the peer sent invalid checksums."""
        async with self._opening[digest]:
            partial = self._store.partial.get(digest)
            if partial is not None:
                return partial
            blob = self._blobs[digest]
            if blob.size_bytes <= PIECE_BYTES:
                pieces = bytes.fromhex(digest.partition(":")[2])
            else:
                answer = await self._stub_for(peer).PieceList(
                    api.PieceListRequest(blob=digest),
                    timeout=PIECE_TIMEOUT_S,
                    metadata=self._call_metadata(),
                )
                pieces = answer.digests
                if list_digest(pieces) != blob.pieces_digest:
                    return None
            await finish_in_thread(self._store.layout.write_piece_list, digest, pieces)
            return await finish_in_thread(self._open_partial, digest, pieces)


def _write_if_valid(partial: PartialBlob, number: int, data: bytes) -> bool:
    right = len(data) <= PIECE_BYTES and partial.is_valid(number, data)
    if right:
        partial.write(number, data)
    return right


def _bytes_left(layout: Layout, blobs: Mapping[str, api.ImageBlob], missing: Iterable[str]) -> int:
    """Return the disk space that the missing blobs need, minus what is already downloaded."""
    here = sum(layout.partial_bytes(digest) for digest in missing)
    return max(0, sum(blobs[digest].size_bytes for digest in missing) - here)


def _display_name(image: api.Image) -> str:
    return image.names[0] if image.names else image.id


def _wanted_blobs(blobs: Sequence[api.ImageBlob]) -> list[WantedBlob]:
    return [WantedBlob(blob.digest, blob.size_bytes) for blob in blobs]
