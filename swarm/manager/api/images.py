"""Control API methods for images. The agent on the manager's node handles the image data."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

import grpc.aio

from swarm import api
from swarm.manager.api.authorization import who_of
from swarm.manager.api.forwarding import Forwarding
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core.validate import images
from swarm.manager.core.validate.images import Removal
from swarm.manager.image_nodes import ImageNodes, Upload
from swarm.manager.manager import Manager, Unavailable

# Fetching an image's config is optional, so a stuck agent delays `inspect` only this long.
_CONFIG_S = 3.0


class ImageMethods(ControlRequests):
    def __init__(self, manager: Manager, forwarding: Forwarding, nodes: ImageNodes) -> None:
        super().__init__(manager, forwarding)
        self._nodes = nodes

    async def ListImages(
        self, request: api.ListImagesRequest, context: Context
    ) -> api.ListImagesResponse:
        await self.read(context)
        return api.ListImagesResponse(images=self.manager.store.images())

    async def GetImage(
        self, request: api.GetImageRequest, context: Context
    ) -> api.GetImageResponse:
        await self.read(context)
        image = images.resolve(self.manager.store, request.reference)
        try:
            async with self._nodes.local_agent() as node:
                wanted = api.ImageConfigRequest(digest=image.id)
                config = (await node.Config(wanted, timeout=_CONFIG_S)).config
        except (Unavailable, grpc.aio.AioRpcError):
            config = b""
        return api.GetImageResponse(image=image, config=config)

    async def TagImage(
        self, request: api.TagImageRequest, context: Context
    ) -> api.TagImageResponse:
        return await self.forwarding.on_leader(
            context, request, self._tag, lambda leader: leader.TagImage
        )

    async def RemoveImage(
        self, request: api.RemoveImageRequest, context: Context
    ) -> api.RemoveImageResponse:
        return await self.forwarding.on_leader(
            context, request, self._remove, lambda leader: leader.RemoveImage
        )

    async def PruneImages(
        self, request: api.PruneImagesRequest, context: Context
    ) -> api.PruneImagesResponse:
        answer = await self.forwarding.on_leader(
            context, request, self._prune, lambda leader: leader.PruneImages
        )
        if not who_of(context)[1] and not request.image_ids:
            answer.reclaimed_bytes += await self._nodes.prune_images(every=request.all)
        return answer

    async def RegisterImages(
        self, request: api.RegisterImagesRequest, context: Context
    ) -> api.RegisterImagesResponse:
        return await self.forwarding.on_leader(
            context, request, self._register, lambda leader: leader.RegisterImages
        )

    async def LoadImage(
        self, request_iterator: AsyncIterator[api.LoadImageRequest], context: Context
    ) -> api.LoadImageResponse:
        async with self._nodes.local_agent() as node:
            upload = Upload(request_iterator)
            call = node.Load(upload)
            with upload.watch_call(call):
                loaded = await call
        await self._register_local(loaded.images, context)
        return loaded

    async def SaveImage(
        self, request: api.SaveImageRequest, context: Context
    ) -> AsyncIterator[api.SaveImageResponse]:
        await self.read(context)
        found = [
            f"{images.saved_name(self.manager.store, text)}={image.id}"
            for text in request.references
            for image in (images.resolve(self.manager.store, text),)
        ]
        async with self._nodes.local_agent() as node:
            async for piece in node.Save(api.SaveImageRequest(references=found)):
                yield piece

    async def PullImage(
        self, request: api.PullImageRequest, context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        images.check_reference(request.reference)
        async with self._nodes.local_agent() as node:
            async for progress in node.Pull(request):
                await self._register_local(progress.images, context)
                yield progress

    async def BuildImage(
        self, request_iterator: AsyncIterator[api.BuildImageRequest], context: Context
    ) -> AsyncIterator[api.ImageProgress]:
        await self.read(context)
        async with self._nodes.local_agent() as node:
            upload = Upload(self._with_bases(request_iterator))
            call = node.Build(upload)
            with upload.watch_call(call):
                async for progress in call:
                    await self._register_local(progress.images, context)
                    yield progress

    async def _with_bases(
        self, requests: AsyncIterator[api.BuildImageRequest]
    ) -> AsyncIterator[api.BuildImageRequest]:
        """Pass the build requests through, adding the digests of base images in the cluster."""
        async for request in requests:
            if request.HasField("settings"):
                found = [
                    (name, images.find(self.manager.store, name)) for name in request.settings.bases
                ]
                request.settings.bases[:] = [
                    f"{name}={image.id if image is not None else ''}" for name, image in found
                ]
            yield request

    async def _register_local(self, found: Sequence[api.Image], context: Context) -> None:
        if not found:
            return
        own = self._nodes.own_node_id
        request = api.RegisterImagesRequest(images=found)
        for image in request.images:
            image.keeper_node_ids[:] = [own]
        await self.forwarding.on_leader(
            context, request, self._register, lambda leader: leader.RegisterImages
        )

    async def _register(
        self, request: api.RegisterImagesRequest, who: str
    ) -> api.RegisterImagesResponse:
        def build() -> api.Transaction:
            return images.register(self.manager.store, request.images, who)

        await self.commit(request.request_id, build)
        return api.RegisterImagesResponse()

    async def _tag(self, request: api.TagImageRequest, who: str) -> api.TagImageResponse:
        def build() -> api.Transaction:
            return images.tag(self.manager.store, request.source, request.target, who)

        await self.commit(request.request_id, build)
        return api.TagImageResponse()

    async def _remove(self, request: api.RemoveImageRequest, who: str) -> api.RemoveImageResponse:
        if self.is_done(request.request_id):
            return api.RemoveImageResponse(untagged=[request.reference])
        removal = Removal()

        def build() -> api.Transaction:
            nonlocal removal
            store = self.manager.store
            removal = images.remove(store, request.reference, request.force, who)
            return removal.transaction

        await self.commit(request.request_id, build)
        return api.RemoveImageResponse(untagged=removal.untagged, deleted=removal.deleted)

    async def _prune(self, request: api.PruneImagesRequest, who: str) -> api.PruneImagesResponse:
        removal = Removal()

        def build() -> api.Transaction:
            nonlocal removal
            among = frozenset(request.image_ids)
            removal = images.prune(self.manager.store, request.all, who, among)
            return removal.transaction

        await self.commit(request.request_id, build)
        return api.PruneImagesResponse(
            untagged=removal.untagged,
            deleted=removal.deleted,
            reclaimed_bytes=removal.reclaimed_bytes,
        )
