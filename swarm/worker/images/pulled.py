"""Pull the images of this node's tasks, or copy them from other nodes if the registry fails.

A node keeps the registry's manifests with each pulled image. They prove to other nodes that its
copy is the image with the requested digest (docs/design/images.md).
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import platform
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import grpc.aio
from google.protobuf.message import DecodeError

from swarm import api
from swarm.api.v1.image_pb2_grpc import ImagePeerStub
from swarm.host.background import cancel_and_wait
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import MALFORMED, NAME, ImageDamaged, StoredImage, replace_file
from swarm.images.registry_client import RegistryError
from swarm.model.images.architectures import go_architecture
from swarm.model.images.manifests import proven_configs
from swarm.model.images.reference import image_key, parse
from swarm.model.limits import IMAGE_BLOBS_MAX, PULLED_COPY_S_MAX
from swarm.worker.actions import CONTAINER_ACTIONS
from swarm.worker.images.archive import load_uncompressed, omit_layers
from swarm.worker.images.engine import image_engine
from swarm.worker.images.fetcher import TICKET, OpenChannel, UnknownImage
from swarm.worker.images.layer_sources import read_sources, record_sources
from swarm.worker.images.registry import (
    RegistryUnreachable,
    can_pull,
    pull_into_engine,
    pull_with_skopeo,
)
from swarm.worker.images.resolver import Resolver
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import LocalImage, Runtime, RuntimeFailed, RuntimeRefused

log = logging.getLogger(__name__)

# A peer has this long to say whether it has an image. A dead peer delays only a failure.
_OFFER_TIMEOUT_S = 5.0


class PulledImages:
    """The images that this node has from registries, in its store or in its engine."""

    def __init__(self, store: ImageStore, runtime: Runtime) -> None:
        self._store = store
        self._engine = image_engine(runtime)
        self._folder = store.layout.directory / "manifests"

    async def find(self, key: str) -> LocalImage:
        """Return the image with this `image_key`, or raise UnknownImage."""
        image = (await self._list_by_key()).get(key)
        if image is None:
            raise UnknownImage(f"No such image: {key}", "image")
        return image

    async def _list_by_key(self) -> dict[str, LocalImage]:
        added = await self._engine.list_added() if self._engine else []
        found = {
            image_key(reference): image
            for image in [*reversed(added), *await self._store.list_images()]
            if image.is_pulled
            for reference in image.references
        }
        # Docker may have had a kept image before, or from another node on the same machine.
        for name in await asyncio.to_thread(self._list_proven) if self._engine else ():
            if image_key(name) not in found and self._engine and await self._engine.has(name):
                found[image_key(name)] = LocalImage(name, in_engine=True)
        return found

    def _list_proven(self) -> list[str]:
        return [one.reference for one in map(_read_file, self._folder.glob("*")) if one.reference]

    async def describe(self, keys: Sequence[str]) -> list[api.KeptImage]:
        """Say of each of the node's images whether peers can get it from here."""
        served = await self._list_by_key() if keys else {}
        proven = await asyncio.to_thread(lambda: {k for k in keys if self.has_proof(k)})
        return [api.KeptImage(key=k, is_served=k in served, has_proof=k in proven) for k in keys]

    def has_proof(self, key: str) -> bool:
        return bool(self.read_manifests(key).manifests)

    async def save(self, image: LocalImage, archive: Path, omitted: Collection[str]) -> None:
        """Write an image to an archive, without the layers whose `diff_id` is in `omitted`."""
        if image.in_engine and self._engine:
            await self._engine.save(image.id, archive)
        else:
            await self._store.save_pulled(image.id, archive, omitted)
        if omitted:
            await finish_in_thread(omit_layers, archive, omitted)

    def list_layers(self, reference: str) -> list[str]:
        """Return the layers of the stored images of this repository, newest first. This blocks."""
        layers = {
            layer: None
            for name, image in reversed(self._list_stored())
            if parse(name).name == parse(reference).name
            for layer in image.layers
        }
        return list(layers)[:IMAGE_BLOBS_MAX]

    def record_proven_sources(self) -> None:
        """Record the layers of images that have no record, such as a peer's. This blocks."""
        for name, image in self._list_stored():
            for content in self.read_manifests(image_key(name)).manifests:
                with suppress(ImageDamaged, OSError, *MALFORMED):
                    manifest = json.loads(content)
                    if manifest["config"]["digest"] == image.config_digest:
                        record_sources(self._store.layout, name, manifest["layers"], image.diff_ids)

    def _list_stored(self) -> list[tuple[str, StoredImage]]:
        layout = self._store.layout
        image_by_digest = {image.digest: image for image in layout.pulled_images()}
        return [
            (one["annotations"][NAME], image_by_digest[one["digest"]])
            for one in layout.read_index()
            if one["digest"] in image_by_digest and NAME in one.get("annotations", {})
        ]

    def read_manifests(self, key: str) -> api.PulledManifests:
        return _read_file(self._path_of(key))

    def write_manifests(self, reference: str, manifests: Sequence[bytes]) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        content = api.PulledManifests(manifests=manifests, reference=reference)
        replace_file(self._path_of(image_key(reference)), content.SerializeToString())

    async def prune_manifests(self) -> None:
        """Delete the manifests of images that this node no longer has."""
        if paths := set(self._folder.glob("*")):
            for path in paths - set(map(self._path_of, await self._list_by_key())):
                path.unlink(missing_ok=True)

    def _path_of(self, key: str) -> Path:
        # These files aren't blobs, because any node may read a blob whose digest it knows.
        return self._folder / hashlib.sha256(key.encode()).hexdigest()


def _read_file(path: Path) -> api.PulledManifests:
    try:
        return api.PulledManifests.FromString(path.read_bytes())
    except (FileNotFoundError, DecodeError):
        return api.PulledManifests()


class Puller:
    """Gets images that the cluster doesn't store. `find` asks the managers for peers."""

    def __init__(
        self,
        store: ImageStore,
        runtime: Runtime,
        insecure: InsecureRegistries,
        find: Callable[[api.FindImageRequest], Awaitable[api.FindImageResponse]],
        open_channel: OpenChannel,
    ) -> None:
        self._store = store
        self._engine = image_engine(runtime)
        self._pulled = PulledImages(store, runtime)
        self._insecure = insecure
        self._resolver = Resolver(insecure)
        self._find = find
        self._open_channel = open_channel
        self._pulling: dict[str, asyncio.Lock] = {}

    async def ensure_image(self, reference: str, registry_auth: str) -> str:
        """Get an image, and return its digest in the node's store.

        Return "" if the image is left to the runtime. Raise the registry's RuntimeRefused or
        RuntimeFailed if no peer has the image either.
        """
        async with self._pulling.setdefault(reference, asyncio.Lock()):
            digest = self._store.pulled_digest(reference)
            if digest or (self._engine and await self._engine.has(reference)):
                return digest
            with CONTAINER_ACTIONS["pull"].measure():
                if not (self._engine or can_pull()):
                    return await self._copy_from_peers(reference)
                list_layers = partial(asyncio.to_thread, self._store.layout.pulled_layer_sizes)
                before = await list_layers()
                try:
                    return await self._pull_or_copy(reference, registry_auth)
                except (RuntimeRefused, RuntimeFailed):
                    if before.keys() <= (await list_layers()).keys():
                        raise
                # A clean-up has removed layers meanwhile, which the download may have skipped.
                return await self._pull_or_copy(reference, registry_auth)

    async def ensure_proof(self, reference: str, registry_auth: str) -> None:
        """Ask the registry for the manifests of an image that the node has got without them."""
        digest = parse(reference).digest
        if not digest or digest in self._store.layout.pinned_digests():
            return  # A tag has no proof, and the cluster's own images need none.
        if not await asyncio.to_thread(self._pulled.has_proof, digest):
            with suppress(RegistryError):
                manifests = await self._resolver.read_manifests(reference, registry_auth)
                await self._keep_manifests(reference, manifests)

    async def _pull_or_copy(self, reference: str, registry_auth: str) -> str:
        manifests: Sequence[bytes] = ()
        peers_first = False
        try:
            manifests = await self._resolver.read_manifests(reference, registry_auth)
        except RegistryError:
            # skopeo can hang on a silent registry. It is still tried last, as it may use a mirror.
            peers_first = True
        if peers_first and (digest := await self._copy_from_peers(reference)):
            return digest
        try:
            digest = await self._pull_image(reference, registry_auth, manifests)
        except (RuntimeRefused, RuntimeFailed) as error:
            if not peers_first and (digest := await self._copy_from_peers(reference)):
                return digest
            if isinstance(error, RegistryUnreachable):
                raise RuntimeFailed(
                    f"{error}. No other node could supply it. Wait for the registry, or add the "
                    "image with `swarmctl build` or `swarmctl image load`."
                ) from None
            raise
        await self._keep_manifests(reference, manifests)
        return digest

    async def _pull_image(
        self, reference: str, registry_auth: str, manifests: Sequence[bytes]
    ) -> str:
        await asyncio.to_thread(self._pulled.record_proven_sources)
        known = await asyncio.to_thread(read_sources, self._store.layout, reference)
        # Docker would download a layer again that it has got from our store, as it is uncompressed.
        is_ours = any(blob.encode() in manifest for blob, _ in known for manifest in manifests)
        engine = None if is_ours and can_pull() else self._engine
        if engine and await pull_into_engine(engine, reference, registry_auth):
            return ""
        store = self._store
        async with pull_with_skopeo(store, reference, registry_auth, self._insecure) as download:
            return await store.keep_pulled(download.write, reference)

    async def _keep_manifests(self, reference: str, manifests: Sequence[bytes]) -> None:
        if manifests:
            with suppress(OSError):  # The task doesn't need them.
                await asyncio.to_thread(self._pulled.write_manifests, reference, manifests)

    async def _copy_from_peers(self, reference: str) -> str:
        """Copy an image from the first peer that has it. Return its local digest, or ""."""
        try:
            found = await self._find(api.FindImageRequest(pulled_reference=reference))
        except (UnknownImage, ConnectionError):
            return ""
        lock = asyncio.Lock()
        peers = {peer.node_id: peer for peer in found.peers}.values()
        copies = [
            asyncio.create_task(self._copy_from_peer(reference, peer, found.ticket, lock))
            for peer in peers
        ]
        try:
            for copy in asyncio.as_completed(copies):
                if digest := await copy:
                    return digest
            return ""
        finally:
            await cancel_and_wait(*copies)

    async def _copy_from_peer(
        self, reference: str, peer: api.ImagePeerAddress, ticket: bytes, lock: asyncio.Lock
    ) -> str:
        """Ask a peer for an image, and download it while holding `lock`. Return "" on failure."""
        request, shown = api.PulledImageRequest(), ((TICKET, ticket),)
        try:
            async with self._open_channel(peer.address, peer.node_id) as channel:
                stub = ImagePeerStub(channel)
                offer = await stub.FindPulled(request, timeout=_OFFER_TIMEOUT_S, metadata=shown)
                machine = go_architecture(platform.machine())
                configs = proven_configs(parse(reference).digest, offer.manifests, machine)
                if not (configs or peer.is_manager):
                    return ""
                async with lock, self._store.scratch_dir() as folder:
                    if digest := self._store.pulled_digest(reference):
                        return digest
                    archive = folder / "archive.tar"
                    present = await asyncio.to_thread(self._pulled.list_layers, reference)
                    request.present_layers.extend(present)
                    call = stub.SavePulled(request, timeout=PULLED_COPY_S_MAX, metadata=shown)
                    portions = (answer.data async for answer in call)
                    await self._store.spool_upload(portions, archive, 0, "the image")
                    write = partial(load_uncompressed, self._store.layout, archive, set(present))
                    digest = await self._store.keep_pulled(write, reference, configs)
                    await self._keep_manifests(reference, offer.manifests if configs else ())
        except grpc.aio.AioRpcError as error:
            if error.code() != grpc.StatusCode.NOT_FOUND:
                log.info("Node %s can't send %s: %.200r", peer.node_id, reference, error.details())
            return ""
        except (RuntimeRefused, RuntimeFailed, OSError) as error:
            log.warning("The copy from node %s has failed: %.500r", peer.node_id, str(error))
            return ""
        log.info("Copied %s from node %s, in place of its registry.", reference, peer.node_id)
        return digest
