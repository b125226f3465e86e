"""The node's gRPC server, which serves image pieces to peers and requests from managers.

Callers authenticate with mutual TLS, and `_ALLOWED` lists the roles that may call each method.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1 import image_pb2_grpc
from swarm.api.v1.container_pb2_grpc import add_ContainerNodeServicer_to_server
from swarm.api.v1.disk_pb2_grpc import DiskNodeServicer, add_DiskNodeServicer_to_server
from swarm.api.v1.network_pb2_grpc import add_NetworkNodeServicer_to_server
from swarm.api.v1.pipe_pb2_grpc import add_VolumePeerServicer_to_server
from swarm.api.v1.usage_pb2_grpc import (
    UsageNodeServicer,
    add_TaskNodeServicer_to_server,
    add_UsageNodeServicer_to_server,
)
from swarm.api.v1.volume_pb2_grpc import add_VolumeNodeServicer_to_server
from swarm.host.keepalive import SERVER_KEEPALIVE
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import ImageDamaged
from swarm.images.pieces import DIGEST_BYTES, is_piece, read_piece
from swarm.model.limits import IMAGE_BLOBS_MAX, PULLED_COPIES_MAX, PULLED_COPY_S_MAX
from swarm.model.networks import join_host_port
from swarm.model.reference import full_name, is_demo, parse, short_name
from swarm.model.rejections import NO_LONGER_A_MANAGER
from swarm.security.certificates import Role
from swarm.security.errors import AccessDenied, SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.security.roles import Peer, authorize, peer_from_auth_context
from swarm.security.tickets import TicketCheck
from swarm.security.tls import limit_strangers, node_server_credentials
from swarm.worker.api.containers import ContainerNode
from swarm.worker.api.usage import Guard, TaskNode
from swarm.worker.api.volumes import VolumeNode
from swarm.worker.images.archive import read_chunks
from swarm.worker.images.builders import Builder
from swarm.worker.images.fetcher import TICKET, ImageFetcher, UnknownImage
from swarm.worker.images.node_builder import NodeBuilder
from swarm.worker.images.pulled import PulledImages
from swarm.worker.images.push import push
from swarm.worker.images.registry import pull
from swarm.worker.images.resolver import Resolver
from swarm.worker.images.store import ImageStore
from swarm.worker.network.doctor import Doctor, NetworkNode
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.port import PathNotFound, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.outcome import StepFailed

log = logging.getLogger(__name__)

# At most this many pieces are read from disk at once. Further requests wait.
_READS_MAX = 8
# Image pieces downloaded within this interval are announced to peers in a single message.
_BATCH_DELAY_S = 0.02
_NODES: Final = frozenset({Role.MANAGER, Role.WORKER})
_CONTAINER_METHODS: Final = (
    "ReadFiles",
    "WriteFiles",
    "ReadRoot",
    "CommitContainer",
    "ListProcesses",
    "KillContainer",
)
_ALLOWED: Final = {
    **{
        f"/swarm.api.v1.ImagePeer/{name}": _NODES
        for name in ("WatchPieces", "PieceList", "ReadPiece", "FindPulled", "SavePulled")
    },
    **{
        f"/swarm.api.v1.ImageNode/{name}": frozenset({Role.MANAGER})
        for name in ("Load", "Save", "Pull", "Push", "Resolve", "Build", "Config")
    },
    **{f"/swarm.api.v1.ContainerNode/{n}": frozenset({Role.MANAGER}) for n in _CONTAINER_METHODS},
    "/swarm.api.v1.NetworkNode/Examine": frozenset({Role.MANAGER}),
    **{f"/swarm.api.v1.DiskNode/{n}": frozenset({Role.MANAGER}) for n in ("Measure", "Prune")},
    "/swarm.api.v1.TaskNode/Measure": frozenset({Role.MANAGER}),
    "/swarm.api.v1.UsageNode/Report": frozenset({Role.MANAGER}),
    **{
        f"/swarm.api.v1.VolumeNode/{n}": frozenset({Role.MANAGER})
        for n in ("List", "Remove", "Progress", "ReadRepository")
    },
    "/swarm.api.v1.VolumePeer/Pipe": _NODES,
}
# Managers on other nodes may call these RPCs. Other management RPCs must come from this node.
_OF_ANY_MANAGER: Final = frozenset(
    {"Prune", "Measure", "Report", "Examine", "List", "Remove", "Progress", *_CONTAINER_METHODS}
)
_OPTIONS = (
    ("grpc.max_receive_message_length", 8 << 20),
    ("grpc.so_reuseport", 0),
    *SERVER_KEEPALIVE,
)

Context = grpc.aio.ServicerContext[Any, Any]


class ImageServer:
    def __init__(
        self,
        store: ImageStore,
        fetcher: ImageFetcher,
        runtime: Runtime,
        cluster_id: str,
        bundle: Callable[[], NodeBundle],
        doctor: Doctor | None = None,
        builder: NodeBuilder | None = None,
        insecure: InsecureRegistries | None = None,
    ) -> None:
        guard = self._guard = _Guard(cluster_id, bundle)
        self._server = grpc.aio.server(options=(*_OPTIONS, *limit_strangers()))
        peer = _Peer(store, PulledImages(store, runtime), guard)
        image_pb2_grpc.add_ImagePeerServicer_to_server(peer, self._server)
        add_TaskNodeServicer_to_server(TaskNode(runtime, guard), self._server)
        add_ContainerNodeServicer_to_server(ContainerNode(runtime, store, guard), self._server)
        if doctor is not None:
            add_NetworkNodeServicer_to_server(NetworkNode(doctor, guard), self._server)
        builder = builder or NodeBuilder(runtime)
        node = _Node(store, fetcher, runtime, guard, builder, insecure or InsecureRegistries())
        image_pb2_grpc.add_ImageNodeServicer_to_server(node, self._server)
        self._credentials = node_server_credentials(bundle)

    def serve_disk(self, new_servicer: Callable[[Guard], DiskNodeServicer]) -> None:
        """Add the service that measures and prunes the disk. Call this before `start`."""
        add_DiskNodeServicer_to_server(new_servicer(self._guard), self._server)

    def serve_usage(self, new_servicer: Callable[[Guard], UsageNodeServicer]) -> None:
        """Add the service that reports the last hour of usage. Call this before `start`."""
        add_UsageNodeServicer_to_server(new_servicer(self._guard), self._server)

    def serve_volumes(self, new_servicer: Callable[[Guard], VolumeNode]) -> None:
        """Add the services for volumes and their transfers. Call this before `start`."""
        servicer = new_servicer(self._guard)
        add_VolumeNodeServicer_to_server(servicer, self._server)
        add_VolumePeerServicer_to_server(servicer, self._server)

    def trust_managers(self, node_ids: Collection[str]) -> None:
        """Replace the list of managers, and end the calls of those that aren't on it."""
        self._guard.trust_managers(node_ids)

    async def start(self, host: str) -> int:
        """Listen on a free port and return it, or raise RuntimeFailed if `host` isn't local."""
        try:
            port = self._server.add_secure_port(join_host_port(host, 0), self._credentials)
        except RuntimeError:
            port = 0
        if not port:
            raise RuntimeFailed(
                f"Other nodes can't copy images from here, because {host} is not an address of "
                "this node."
            )
        await self._server.start()
        return port

    async def stop(self) -> None:
        await self._server.stop(0.2)


class _Guard:
    def __init__(self, cluster_id: str, bundle: Callable[[], NodeBundle]) -> None:
        self._cluster_id = cluster_id
        self._bundle = bundle
        self._tickets = TicketCheck(cluster_id, self._is_manager)
        self._manager_ids: Collection[str] = ()
        # A manager's call is ended by letting its timeout expire.
        self._manager_id_by_timeout: dict[asyncio.Timeout, str] = {}

    def trust_managers(self, node_ids: Collection[str]) -> None:
        self._manager_ids = node_ids
        for timeout, node_id in self._manager_id_by_timeout.items():
            if not self._is_manager(node_id) and not timeout.expired():
                timeout.reschedule(0)

    def _is_manager(self, key_id: str) -> bool:
        # This node's own manager may call before the agent has a session.
        return key_id in self._manager_ids or key_id == self._bundle().identity.key_id

    @asynccontextmanager
    async def _while_manager(self, node_id: str) -> AsyncGenerator[None]:
        """End the block with AccessDenied when the node stops being a manager."""
        timeout = asyncio.timeout(None)
        self._manager_id_by_timeout[timeout] = node_id
        try:
            async with timeout:
                yield
        except TimeoutError:
            if timeout.expired():
                raise AccessDenied(NO_LONGER_A_MANAGER) from None
            raise
        finally:
            del self._manager_id_by_timeout[timeout]

    def _identify_caller(self, context: Context) -> Peer:
        """Return the caller, as a worker if its certificate wrongly says that it is a manager."""
        caller = peer_from_auth_context(context.auth_context())
        if caller.role is Role.MANAGER and not self._is_manager(caller.key_id):
            return replace(caller, role=Role.WORKER)
        return caller

    def read_ticket(self, context: Context) -> api.Ticket:
        """Return the caller's ticket, or raise AccessDenied if it isn't valid."""
        shown = dict(context.invocation_metadata() or ()).get(TICKET)
        node_id = peer_from_auth_context(context.auth_context()).node_id
        return self._tickets.check(shown if isinstance(shown, bytes) else b"", node_id)

    @asynccontextmanager
    async def __call__(self, context: Context, service: str, name: str) -> AsyncGenerator[Peer]:
        """Authorize and yield the caller. Convert errors in the block to gRPC status codes."""
        try:
            caller = self._identify_caller(context)
            method = f"/swarm.api.v1.{service}/{name}"
            authorize(caller, method, _ALLOWED, cluster_id=self._cluster_id)
            if service == "ImagePeer":
                self.read_ticket(context)
            elif service == "VolumePeer":
                pass  # The node's steps say who may open a pipe.
            elif name not in _OF_ANY_MANAGER and caller.node_id != self._bundle().identity.node_id:
                raise AccessDenied(f"{caller.who} is not the manager on this node")
            is_privileged = caller.role is Role.MANAGER and service != "ImagePeer"
            async with self._while_manager(caller.key_id) if is_privileged else nullcontext():
                yield caller
        except AccessDenied as error:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, str(error))
        except SecurityError as error:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, str(error))
        except (UnknownImage, PathNotFound) as error:
            await context.abort(grpc.StatusCode.NOT_FOUND, str(error))
        except RuntimeRefused as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        except (RuntimeFailed, ImageDamaged, StepFailed) as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        except OSError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, error.strerror or str(error))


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


class _Peer(image_pb2_grpc.ImagePeerServicer):
    def __init__(self, store: ImageStore, pulled: PulledImages, guard: _Guard) -> None:
        self._store = store
        self._pulled = pulled
        self._copies = asyncio.Semaphore(PULLED_COPIES_MAX)
        self._guard = guard
        self._reads = asyncio.Semaphore(_READS_MAX)

    async def WatchPieces(
        self, request: api.WatchPiecesRequest, context: Context
    ) -> AsyncIterator[api.WatchPiecesResponse]:
        async with self._guard(context, "ImagePeer", "WatchPieces"):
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
                    # All blobs have been announced. Keep the stream open until the peer
                    # disconnects.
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
        async with self._guard(context, "ImagePeer", "PieceList"):
            partial = self._store.partial.get(request.blob)
            if partial is not None:
                return api.PieceListResponse(digests=partial.pieces)
            pieces = await asyncio.to_thread(self._store.layout.piece_list, request.blob)
            return api.PieceListResponse(digests=pieces)

    async def ReadPiece(
        self, request: api.ReadPieceRequest, context: Context
    ) -> api.ReadPieceResponse:
        async with self._guard(context, "ImagePeer", "ReadPiece"), self._reads:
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
        del request
        async with self._guard(context, "ImagePeer", "FindPulled"):
            key = self._guard.read_ticket(context).pulled_key
            await self._pulled.find(key)
            return await asyncio.to_thread(self._pulled.read_manifests, key)

    async def SavePulled(self, request: api.PulledImageRequest, context: Context) -> None:  # type: ignore[override]
        del request
        async with self._guard(context, "ImagePeer", "SavePulled"):
            image = await self._pulled.find(self._guard.read_ticket(context).pulled_key)
            async with (
                self._copies,
                asyncio.timeout(PULLED_COPY_S_MAX),
                self._store.scratch_dir() as folder,
            ):
                await self._pulled.save(image, folder / "archive.tar")
                async for data in read_chunks(folder / "archive.tar"):
                    await context.write(api.SaveImageResponse(data=data))


class _Node(image_pb2_grpc.ImageNodeServicer):
    def __init__(
        self,
        store: ImageStore,
        fetcher: ImageFetcher,
        runtime: Runtime,
        guard: _Guard,
        builder: NodeBuilder,
        insecure: InsecureRegistries,
    ) -> None:
        self._insecure = insecure
        self._builder = builder
        self._store = store
        self._fetcher = fetcher
        self._runtime = runtime
        self._guard = guard
        self._resolver = Resolver(insecure)

    async def Load(
        self, request_iterator: AsyncIterator[api.LoadImageRequest], context: Context
    ) -> api.LoadImageResponse:
        async with self._guard(context, "ImageNode", "Load"), self._store.scratch_dir() as folder:
            archive = folder / "archive.tar"
            first = await anext(aiter(request_iterator), api.LoadImageRequest())
            portions = _prepend(first.data, (request.data async for request in request_iterator))
            async with _drain_on_error(context, request_iterator):
                await self._store.spool_upload(
                    portions, archive, first.size_bytes, "the image archive"
                )
            return api.LoadImageResponse(images=await self._store.load(archive))

    async def Save(
        self, request: api.SaveImageRequest, context: Context
    ) -> AsyncIterator[api.SaveImageResponse]:
        async with self._guard(context, "ImageNode", "Save"):
            images: dict[str, list[str]] = {}
            for reference in request.references:
                name, _, digest = reference.rpartition("=")
                await self._fetcher.ensure_image(digest)
                names = images.setdefault(digest, [])
                names += [name] if name else []
            async with self._store.scratch_dir() as folder:
                archive = folder / "archive.tar"
                await self._store.save(list(images.items()), archive)
                async for data in read_chunks(archive):
                    yield api.SaveImageResponse(data=data)

    async def Pull(
        self, request: api.PullImageRequest, context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        async with self._guard(context, "ImageNode", "Pull"):
            yield api.ImageProgress(text=f"Pulling {request.reference}\n")
            async with self._store.scratch_dir() as folder:
                archive, source = folder / "archive.tar", api.ResolvedImage()
                # Compose tries to pull missing images, but the demo image isn't in any registry.
                if is_demo(request.reference):
                    await write_demo_image(archive, request.reference)
                else:
                    query = api.ImageQuery(
                        reference=request.reference, registry_auth=request.registry_auth
                    )
                    source = await self._resolver.resolve(query)
                    await pull(
                        self._runtime,
                        request.reference,
                        request.registry_auth,
                        archive,
                        self._insecure,
                    )
                has_tag = parse(request.reference).with_default_tag().tag
                names = [short_name(request.reference)] if has_tag else []
                images = await self._store.load(archive, names)
            if source.digest:
                images[0].registry_digests.update(dict.fromkeys(names, source.digest))
            yield api.ImageProgress(images=images)

    async def Push(
        self, request: api.PushImageRequest, context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        async with self._guard(context, "ImageNode", "Push"):
            await self._fetcher.ensure_image(request.digest)
            async for text in push(self._store, request, self._insecure):
                yield api.ImageProgress(text=text)

    async def Resolve(
        self, request: api.ResolveImagesRequest, context: Context
    ) -> api.ResolveImagesResponse:
        async with self._guard(context, "ImageNode", "Resolve"):
            found = await asyncio.gather(*map(self._resolver.resolve, request.queries))
            return api.ResolveImagesResponse(images=found)

    async def Build(
        self, request_iterator: AsyncIterator[api.BuildImageRequest], context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        async with self._guard(context, "ImageNode", "Build"), AsyncExitStack() as stack:
            first = await anext(aiter(request_iterator), api.BuildImageRequest())
            settings = first.settings
            async with _drain_on_error(context, request_iterator):
                use_builder = self._builder.use(settings.confined_user_id)
                builder = await stack.enter_async_context(use_builder)
            async with self._store.scratch_dir() as folder:
                sent = folder / "context.tar"
                portions = (request.data async for request in request_iterator)
                async with _drain_on_error(context, request_iterator):
                    await self._store.spool_upload(
                        portions, sent, first.context_bytes, "the build context"
                    )
                await load_bases(builder, settings, folder, self._store, self._fetcher)
                result = folder / "result.tar"
                async with aclosing(builder.build(settings, sent, result)) as output:
                    async for text in output:
                        yield api.ImageProgress(text=text)
                images = await self._store.load(result, list(settings.names))
            yield api.ImageProgress(images=images)

    async def Config(
        self, request: api.ImageConfigRequest, context: Context
    ) -> api.ImageConfigResponse:
        async with self._guard(context, "ImageNode", "Config"):
            await self._fetcher.ensure_image(request.digest)
            config = await asyncio.to_thread(self._store.read_config, request.digest)
            sizes = await asyncio.to_thread(self._store.layer_sizes, request.digest)
            return api.ImageConfigResponse(config=config, layer_bytes=sizes)


async def load_bases(
    builder: Builder,
    settings: api.BuildSettings,
    folder: Path,
    store: ImageStore,
    fetcher: ImageFetcher,
) -> None:
    """Load base images from the cluster into the builder, to avoid pulling them."""
    for number, base in enumerate(settings.bases):
        name, _, digest = base.rpartition("=")
        archive = folder / f"base{number}.tar"
        if digest and not settings.pull:
            await fetcher.ensure_image(digest)
            await store.save([(digest, [full_name(name)])], archive)
        elif is_demo(name):
            await write_demo_image(archive, full_name(name))
        else:
            continue
        await builder.load_base(full_name(name), archive)


@asynccontextmanager
async def _drain_on_error(context: Context, requests: AsyncIterator[Any]) -> AsyncGenerator[None]:
    """If an upload fails, ask the client to stop sending and discard the remaining data.

    The client stops when it receives gRPC initial metadata. If we aborted the call while the client
    was still writing, it would see only an internal error.
    """
    try:
        yield
    except (OSError, RuntimeFailed, RuntimeRefused):
        await context.send_initial_metadata(())
        async for _ in requests:
            pass
        raise


async def _prepend(first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield first
    async for data in rest:
        yield data
