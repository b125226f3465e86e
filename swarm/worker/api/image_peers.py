"""The gRPC service from which other nodes copy this node's images."""

import asyncio
from collections.abc import AsyncIterator

from swarm import api
from swarm.api.v1 import image_pb2_grpc
from swarm.images.layout import ImageDamaged
from swarm.images.pieces import DIGEST_BYTES, is_piece, read_piece
from swarm.model.limits import IMAGE_BLOBS_MAX, PULLED_COPIES_MAX, PULLED_COPY_S_MAX
from swarm.worker.api.guard import Context, Guard
from swarm.worker.images.archive import read_chunks
from swarm.worker.images.pulled import PulledImages
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import Runtime, RuntimeRefused

# At most this many pieces are read from disk at once. Further requests wait.
_READS_MAX = 8
# Image pieces downloaded within this interval are announced to peers in a single message.
_BATCH_DELAY_S = 0.02


def piece_to_send(store: ImageStore, blob: str, number: int) -> bytes | None:
    """Read one piece of a blob, or return None if it no longer matches its digest."""
    path = store.layout.blob_path(blob)
    partial = store.partial.get(blob)
    if partial is not None and number in partial.here:
        path = partial.path
    try:
        data = read_piece(path, number)
    except FileNotFoundError:
        # The download has just finished and moved the file into the blob store.
        data = read_piece(store.layout.blob_path(blob), number)
    pieces = partial.pieces if partial is not None else store.layout.piece_list(blob)
    if number >= len(pieces) // DIGEST_BYTES and not data:
        # Otherwise each such request would make this node verify the whole blob.
        raise RuntimeRefused(f"blob {blob} has no piece {number}")
    return data if is_piece(pieces, number, data) else None


class ImagePeer(image_pb2_grpc.ImagePeerServicer):
    add_to_server = image_pb2_grpc.add_ImagePeerServicer_to_server

    def __init__(self, runtime: Runtime, store: ImageStore, guard: Guard) -> None:
        self._store = store
        self._pulled = PulledImages(store, runtime)
        self._copies = asyncio.Semaphore(PULLED_COPIES_MAX)
        self._guard = guard
        self._reads = asyncio.Semaphore(_READS_MAX)

    async def WatchPieces(
        self, request: api.WatchPiecesRequest, context: Context
    ) -> AsyncIterator[api.WatchPiecesResponse]:
        if len(request.blobs) > IMAGE_BLOBS_MAX:
            raise RuntimeRefused(f"an image has at most {IMAGE_BLOBS_MAX} blobs")
        announced: dict[str, set[int]] = {}
        whole: set[str] = set()
        answered = False
        while True:
            notifications = self._store.notifications
            here = [self._new_pieces(blob, announced, whole) for blob in request.blobs]
            news = [one for one in here if one is not None]
            if news or not answered:
                yield api.WatchPiecesResponse(here=news)
                answered = True
            if len(whole) == len(set(request.blobs)):
                # All blobs have been announced. Keep the stream open until the peer disconnects.
                await asyncio.Event().wait()
            async with self._store.news:
                # Don't wait if more pieces arrived while the last response was being sent.
                if self._store.notifications == notifications:
                    await self._store.news.wait()
            await asyncio.sleep(_BATCH_DELAY_S)

    def _new_pieces(
        self, blob: str, announced: dict[str, set[int]], whole: set[str]
    ) -> api.PiecesHere | None:
        if blob in whole:
            return None
        if self._store.layout.has_blob(blob):
            whole.add(blob)
            return api.PiecesHere(blob=blob, whole=True)
        partial = self._store.partial.get(blob)
        before = announced.setdefault(blob, set())
        fresh = partial.here - before if partial is not None else set[int]()
        before |= fresh
        return api.PiecesHere(blob=blob, pieces=sorted(fresh)) if fresh else None

    async def PieceList(
        self, request: api.PieceListRequest, context: Context
    ) -> api.PieceListResponse:
        partial = self._store.partial.get(request.blob)
        if partial is not None:
            return api.PieceListResponse(digests=partial.pieces)
        pieces = await asyncio.to_thread(self._store.layout.piece_list, request.blob)
        return api.PieceListResponse(digests=pieces)

    async def ReadPiece(
        self, request: api.ReadPieceRequest, context: Context
    ) -> api.ReadPieceResponse:
        async with self._reads:
            data = await asyncio.to_thread(piece_to_send, self._store, request.blob, request.piece)
            if data is None:
                if not await self._store.evict_damaged([request.blob]):
                    # The blob is intact, so its cached piece checksums must be wrong. Recompute
                    # them.
                    await asyncio.to_thread(self._store.layout.make_piece_list, request.blob)
                raise ImageDamaged(f"its blob {request.blob} is damaged")
            return api.ReadPieceResponse(data=data)

    async def FindPulled(
        self, request: api.PulledImageRequest, context: Context
    ) -> api.PulledManifests:
        key = self._guard.read_ticket(context).pulled_key
        await self._pulled.find(key)
        return await asyncio.to_thread(self._pulled.read_manifests, key)

    async def SavePulled(self, request: api.PulledImageRequest, context: Context) -> None:  # type: ignore[override]
        if len(request.present_layers) > IMAGE_BLOBS_MAX:
            raise RuntimeRefused(f"a request names at most {IMAGE_BLOBS_MAX} layers")
        image = await self._pulled.find(self._guard.read_ticket(context).pulled_key)
        async with (
            self._copies,
            asyncio.timeout(PULLED_COPY_S_MAX),
            self._store.scratch_dir() as folder,
        ):
            await self._pulled.save(image, folder / "archive.tar", set(request.present_layers))
            async for data in read_chunks(folder / "archive.tar"):
                await context.write(api.SaveImageResponse(data=data))
