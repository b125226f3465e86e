"""The gRPC service through which this node's manager loads, builds, pulls and pushes images."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Any

from swarm import api
from swarm.api.v1 import image_pb2_grpc
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.calls.direct_streams import IMAGE_STORE
from swarm.model.images.reference import is_demo, parse, short_name
from swarm.worker.api.guard import Context
from swarm.worker.builds.folders import ask_client, unpack_context
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.direct_streams import DirectStream, DirectStreams
from swarm.worker.images.node import NodeImages
from swarm.worker.images.push import push
from swarm.worker.images.registry import pull
from swarm.worker.images.resolver import Resolver
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused


class ImageNode(image_pb2_grpc.ImageNodeServicer):
    add_to_server = image_pb2_grpc.add_ImageNodeServicer_to_server

    def __init__(
        self, runtime: Runtime, images: NodeImages, builder: NodeBuilder, streams: DirectStreams
    ) -> None:
        self._streams = streams
        self._runtime = runtime
        self._store = images.store
        self._fetcher = images.fetcher
        self._builder = builder
        self._insecure = images.insecure
        self._resolver = Resolver(images.insecure)

    async def Load(
        self, request_iterator: AsyncIterator[api.LoadImageRequest], context: Context
    ) -> api.LoadImageResponse:
        first = await anext(aiter(request_iterator), api.LoadImageRequest())

        async def read_portions(stream: DirectStream | None) -> AsyncIterator[bytes]:
            yield first.data
            while stream is not None and (data := await stream.read()):
                yield data
            async for request in request_iterator:
                yield request.data

        async with _discard_on_error(context, request_iterator):
            with self._streams.claim_stream(IMAGE_STORE, first.stream_token) as stream:
                if first.stream_token and stream is None:
                    raise RuntimeFailed("The connection for the image was lost. Load it again.")
                images = await self._store.load_upload(read_portions(stream), first.size_bytes)
        return api.LoadImageResponse(images=images)

    async def Save(
        self, request: api.SaveImageRequest, context: Context
    ) -> AsyncIterator[api.SaveImageResponse]:
        with self._streams.claim_stream(IMAGE_STORE, request.stream_token) as stream:
            images = await self._fetch_named(request.references)
            if stream is not None:
                yield api.SaveImageResponse(is_direct=True)
            async with aclosing(self._store.export(images)) as chunks:
                async for data in chunks:
                    if stream is None:
                        yield api.SaveImageResponse(data=data)
                    else:
                        await stream.write(data)

    async def _fetch_named(self, references: Iterable[str]) -> list[tuple[str, list[str]]]:
        """Get the images of NAME=DIGEST pairs, and return each digest with its names."""
        images: dict[str, list[str]] = {}
        held = set(self._store.pinned_digests())
        for reference in references:
            name, _, digest = reference.rpartition("=")
            if digest not in held:
                await self._fetcher.ensure_image(digest)
            names = images.setdefault(digest, [])
            names += [name] if name else []
        return list(images.items())

    async def Pull(
        self, request: api.PullImageRequest, context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        yield api.ImageProgress(text=f"Pulling {request.reference}\n")
        has_tag = parse(request.reference).with_default_tag().tag
        names = [short_name(request.reference)] if has_tag else []
        # Compose tries to pull missing images, but the demo image isn't in any registry.
        if is_demo(request.reference):
            async with self._store.scratch_dir() as folder:
                await write_demo_image(folder / "archive.tar", request.reference)
                images = await self._store.load(folder / "archive.tar", names)
        else:
            query = api.ImageQuery(reference=request.reference, registry_auth=request.registry_auth)
            source = await self._resolver.resolve(query)
            images = await pull(self._runtime, self._store, request, self._insecure, names)
            if source.digest:
                images[0].registry_digests.update(dict.fromkeys(names, source.digest))
        yield api.ImageProgress(images=images)

    async def Push(
        self, request: api.PushImageRequest, context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        await self._fetcher.ensure_image(request.digest)
        async for text in push(self._store, request, self._insecure):
            yield api.ImageProgress(text=text)

    async def Resolve(
        self, request: api.ResolveImagesRequest, context: Context
    ) -> api.ResolveImagesResponse:
        found = await asyncio.gather(*map(self._resolver.resolve, request.queries))
        return api.ResolveImagesResponse(images=found)

    async def Build(
        self, request_iterator: AsyncIterator[api.BuildImageRequest], context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        first = await anext(aiter(request_iterator), api.BuildImageRequest())
        settings, lock = first.settings, asyncio.Lock()

        async def send(progress: api.ImageProgress) -> None:
            async with lock:
                # gRPC can't write again after a cancelled write.
                await uninterrupted(context.write(progress))

        async with AsyncExitStack() as stack:
            if settings.dockerfile_text:
                folders = await stack.enter_async_context(ask_client(request_iterator, send))
            else:
                archive = await stack.enter_async_context(self._store.scratch_dir()) / "context.tar"
                portions = (request.data async for request in request_iterator)
                async with _discard_on_error(context, request_iterator):
                    await self._store.spool_upload(
                        portions, archive, first.context_bytes, "the build context"
                    )
                folders = await finish_in_thread(unpack_context, archive, settings)
            image = await self._builder.build_image(
                settings, folders, lambda text: send(api.ImageProgress(text=text))
            )
        yield api.ImageProgress(images=[image])

    async def Config(
        self, request: api.ImageConfigRequest, context: Context
    ) -> api.ImageConfigResponse:
        await self._fetcher.ensure_image(request.digest)
        config = await asyncio.to_thread(self._store.read_config, request.digest)
        sizes = await asyncio.to_thread(self._store.layer_sizes, request.digest)
        return api.ImageConfigResponse(config=config, layer_bytes=sizes)


@asynccontextmanager
async def _discard_on_error(context: Context, requests: AsyncIterator[Any]) -> AsyncGenerator[None]:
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
