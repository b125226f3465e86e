"""Control API methods for images. The agent on the manager's node handles the image data."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass

import grpc.aio

from swarm import api
from swarm.host.background import prepend
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.images.images import Removal
from swarm.manager.core.controlapi.stacks.stack_images import StackImages
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import image_names
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.errors import Unavailable
from swarm.manager.image_nodes import ImageNodes, Upload

# How long `inspect` waits for the agent to return an image's config before continuing without it.
_CONFIG_S = 3.0


@dataclass
class ImageMethods(ControlRequests):
    image_nodes: ImageNodes

    async def ListImages(
        self, request: api.ListImagesRequest, context: CallContext
    ) -> api.ListImagesResponse:
        await self.read(context)
        return api.ListImagesResponse(images=self.store.images())

    async def GetImage(
        self, request: api.GetImageRequest, context: CallContext
    ) -> api.GetImageResponse:
        await self.read(context)
        image = images.resolve(self.store, request.reference)
        timeout_s = None if request.fetch else _CONFIG_S
        try:
            async with asyncio.timeout(timeout_s), self.image_nodes.local_agent() as node:
                found = await node.Config(api.ImageConfigRequest(digest=image.id))
        except (Unavailable, TimeoutError, grpc.aio.AioRpcError):
            if request.fetch:
                raise
            return api.GetImageResponse(image=image)
        return api.GetImageResponse(image=image, config=found.config, layer_bytes=found.layer_bytes)

    async def ResolveImages(
        self, request: api.ResolveImagesRequest, context: CallContext
    ) -> AsyncIterator[api.ResolveImagesResponse]:
        """Resolve image references to digests.

        References that the cluster's state can't resolve are looked up in their registries by this
        node's agent.
        """
        await self.read(context)
        store, node_id = self.store, self.manager.node_id
        known = [
            images.resolve_locally(store, q.reference, node_id, only_registry=q.only_registry)
            for q in request.queries
        ]
        queries = [q for q, found in zip(request.queries, known, strict=True) if found is None]
        with_logins = [images.with_stored_login(store, query) for query in queries]
        asked = await self.image_nodes.ask_registries(with_logins) if queries else []
        images_by_stack = {name: StackImages(store, name) for name in {q.stack for q in queries}}
        for query, answer in zip(queries, asked, strict=True):
            if not query.only_registry:
                answer.CopyFrom(images.prefer_pulled(store, query.reference, answer))
            if query.stack:
                images_by_stack[query.stack].add_kept(query, answer)
        answers = iter(asked)
        yield api.ResolveImagesResponse(
            images=[next(answers) if found is None else found for found in known]
        )

    @on_leader
    async def TagImage(
        self, request: api.TagImageRequest, caller: api.Caller
    ) -> api.TagImageResponse:
        await self.commit(
            caller,
            request.request_id,
            lambda: images.tag(
                self.store, request.source, request.target, caller.who, request.build_digests
            ),
        )
        return api.TagImageResponse()

    @on_leader
    async def RemoveImage(
        self, request: api.RemoveImageRequest, caller: api.Caller
    ) -> api.RemoveImageResponse:
        if self.is_done(request.request_id):
            return api.RemoveImageResponse(untagged=[request.reference])
        removal = Removal()

        def build() -> api.Transaction:
            nonlocal removal
            store = self.store
            removal = images.remove(store, request.reference, request.force, caller.who)
            return removal.transaction

        await self.commit(caller, request.request_id, build)
        return api.RemoveImageResponse(untagged=removal.untagged, deleted=removal.deleted)

    async def PruneImages(
        self, request: api.PruneImagesRequest, context: CallContext
    ) -> api.PruneImagesResponse:
        answer = api.PruneImagesResponse()
        if not request.only_caches:
            answer = await self.forwarding.on_leader(
                context, request, self._prune_images, "PruneImages"
            )
        if not (context.is_forwarded or request.detach):
            caches = not request.image_ids
            freed_by_node = await self.image_nodes.prune_images(
                api.PruneNodeRequest(
                    image_ids=answer.deleted, caches=caches, all=caches and request.all
                )
            )
            answer.reclaimed_bytes = sum(freed_by_node.values())
            answer.missing_nodes.extend(
                hostname_of(node) for node in self.store.nodes() if node.id not in freed_by_node
            )
        return answer

    @on_leader
    async def RegisterImages(
        self, request: api.RegisterImagesRequest, caller: api.Caller
    ) -> api.RegisterImagesResponse:
        # The leader's clock also dates the revisions that this time is compared with.
        for image in request.images:
            image.pulled_at_ns = time.time_ns() if image.registry_digests else 0
        await self.commit(
            caller,
            request.request_id,
            lambda: images.register(self.store, request.images, caller.who, caller.user_id),
        )
        return api.RegisterImagesResponse()

    async def LoadImage(
        self, request_iterator: AsyncIterator[api.LoadImageRequest], context: CallContext
    ) -> api.LoadImageResponse:
        async with self.image_nodes.local_agent() as node:
            upload = Upload(request_iterator)
            call = node.Load(upload)
            with upload.watch_call(call):
                loaded = await call
        await self._register_local(loaded.images, context)
        return loaded

    async def SaveImage(
        self, request: api.SaveImageRequest, context: CallContext
    ) -> AsyncIterator[api.SaveImageResponse]:
        await self.read(context)
        found = [
            f"{images.saved_name(self.store, text)}={image.id}"
            for text in request.references
            for image in (images.resolve(self.store, text),)
        ]
        async with self.image_nodes.local_agent() as node:
            wanted = api.SaveImageRequest(references=found, stream_token=request.stream_token)
            async for piece in node.Save(wanted):
                yield piece

    async def PullImage(
        self, request: api.PullImageRequest, context: CallContext
    ) -> AsyncIterator[api.ImageProgress]:
        images.parse_reference(request.reference)
        if image_names.is_own(self.store, request.reference):
            await self.read(context)
            yield api.ImageProgress(images=[images.resolve(self.store, request.reference)])
            return
        async with self.image_nodes.local_agent() as node:
            async for progress in node.Pull(request):
                await self._register_local(progress.images, context)
                yield progress

    async def PushImage(
        self, request: api.PushImageRequest, context: CallContext
    ) -> AsyncIterator[api.ImageProgress]:
        await self.read(context)
        request.reference = images.normal_name(request.reference)
        request.digest = images.resolve(self.store, request.reference).id
        if image_names.is_own(self.store, request.reference):
            yield api.ImageProgress(text=f"The cluster has this image already: {request.digest}\n")
            return
        async with self.image_nodes.local_agent() as node:
            async for progress in node.Push(request):
                yield progress

    async def BuildImage(
        self, request_iterator: AsyncIterator[api.BuildImageRequest], context: CallContext
    ) -> AsyncIterator[api.ImageProgress]:
        await self.read(context)
        first = await anext(request_iterator, api.BuildImageRequest())
        if not first.HasField("settings"):
            raise InvalidRequest("The first message of a build must have its settings.")
        found = [(name, images.find(self.store, name)) for name in first.settings.bases]
        first.settings.bases[:] = [
            f"{name}={image.id if image is not None else ''}" for name, image in found
        ]
        async with self.image_nodes.local_agent() as node:
            upload = Upload(prepend(first, request_iterator))
            call = node.Build(upload)
            # Unlike an archive, the answers to the node's queries continue during the build.
            with nullcontext() if first.settings.dockerfile_text else upload.watch_call(call):
                async for progress in call:
                    await self._register_local(progress.images, context)
                    yield progress

    async def register_former(self, found: Sequence[api.Image], context: CallContext) -> None:
        """Add this node's images from a former cluster, under the names that are still free."""
        await self.read(context)
        # The node must serve images first. Otherwise the leader would choose other keepers.
        async with self.image_nodes.local_agent():
            for image in found:
                image.names[:] = [
                    n for n in image.names if not image_names.find_by_name(self.store, n)
                ]
                if image.names:
                    await self._register_local([image], context)

    async def _register_local(self, found: Sequence[api.Image], context: CallContext) -> None:
        if found:
            await self._register_images(found, self.manager.node_id, context)

    async def _register_images(
        self, found: Sequence[api.Image], keeper_node_id: str, context: CallContext
    ) -> None:
        request = api.RegisterImagesRequest(images=found)
        for image in request.images:
            image.keeper_node_ids[:] = [keeper_node_id]
        await self.RegisterImages(request, context)

    async def _prune_images(
        self, request: api.PruneImagesRequest, caller: api.Caller
    ) -> api.PruneImagesResponse:
        removal = Removal()

        def build() -> api.Transaction:
            nonlocal removal
            among = frozenset(request.image_ids)
            removal = images.prune(self.store, request.all, caller.who, among)
            return removal.transaction

        await self.commit(caller, request.request_id, build)
        return api.PruneImagesResponse(untagged=removal.untagged, deleted=removal.deleted)
