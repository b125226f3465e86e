"""The node's image store, which tracks the cluster's images in an OCI layout."""

from __future__ import annotations

import asyncio
import logging
import math
import shutil
import tempfile
import time
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Generator,
    Iterable,
    Sequence,
)
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path

from swarm import api
from swarm.host.consumer_thread import consume_in_thread
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, open_in_thread
from swarm.images.description import describe_image
from swarm.images.former import record_names
from swarm.images.layout import (
    MALFORMED,
    NAME,
    Descriptor,
    ImageDamaged,
    Layout,
    StoredImage,
    is_former,
    is_pinned,
)
from swarm.images.pieces import PartialBlob
from swarm.images.room import check_more, check_room, room_bytes
from swarm.model.images.reference import parse
from swarm.model.limits import REPORTED_IMAGES_MAX
from swarm.worker.images import file_trees
from swarm.worker.images.archive import (
    Loaded,
    export_images,
    load_archive,
    load_staged,
    save_archives,
    stage_archive,
)
from swarm.worker.images.layer_sources import prune_sources
from swarm.worker.runtime.driver import Images, LocalImage, RuntimeFailed, RuntimeRefused

log = logging.getLogger(__name__)


class ImageStore:
    """Loads, saves and removes the images on this node.

    `changed` is called when a cluster image is added or removed. If an image is removed because it
    is corrupt, `lost` is called too. The runtime's images, `holder`, take over pulled layers.
    """

    def __init__(
        self,
        layout: Layout,
        changed: Callable[[], None] = lambda: None,
        lost: Callable[[], None] = lambda: None,
        holder: Images | None = None,
    ) -> None:
        self.layout = layout
        self.changed = changed
        self._lost = lost
        self._holder = holder
        self._dropping, self._restoring = asyncio.Lock(), asyncio.Lock()
        # This removes some old images, and returns False if none was left.
        self.free_space: Callable[[], Awaitable[bool]] | None = None
        self._examining = asyncio.Lock()
        # Blobs that are still downloading. Their completed pieces can already be served to peers.
        self.partial: dict[str, PartialBlob] = {}
        self.news = asyncio.Condition()
        # Incremented whenever new image data arrives, so that watchers can detect missed wake-ups.
        self.notifications = 0

    @asynccontextmanager
    async def scratch_dir(self) -> AsyncGenerator[Path]:
        """Yield a temporary directory on the same disk as the image store.

        It is deleted in a thread, because removing a build context of 100,000 files would block the
        agent's heartbeats.
        """
        folder = self.layout.make_scratch()
        try:
            yield Path(folder.name)
        finally:
            await finish_in_thread(_remove_scratch, folder)

    def pinned_digests(self) -> list[str]:
        """Return the digests of the cluster-wide images that are fully downloaded to this node."""
        return sorted(set(self.layout.pinned_digests()))

    def newest_digests(self) -> list[str]:
        """Return as many of the images that arrived last as a node may report."""
        return sorted(set(self.layout.pinned_digests()[-REPORTED_IMAGES_MAX:]))

    def clear_scratch(self) -> None:
        """Delete temporary files left by a crashed agent, but keep resumable downloads."""
        remove_tree(self.layout.scratch)

    async def make_room(self, needed_bytes: int, what: str) -> None:
        """Remove old images until `needed_bytes` fit on the disk, or raise NoRoom."""
        await self._free_up_to(needed_bytes)
        check_room(self.layout.directory, needed_bytes, what)

    async def _free_up_to(self, needed_bytes: int) -> None:
        folder = self.layout.directory
        while room_bytes(folder) < needed_bytes < shutil.disk_usage(folder).total:
            if not (self.free_space and await self.free_space()):
                return

    async def spool_upload(
        self, portions: AsyncIterator[bytes], target: Path, size_bytes: int, what: str
    ) -> None:
        """Write an upload to `target`.

        `size_bytes` is its total size, or 0 if unknown. Raise NoRoom unless twice that size is
        free, because importing the upload makes a second copy.
        """
        await self.make_room(2 * size_bytes, what)
        written = 0
        file = await open_in_thread(target, "wb")
        try:
            async for data in portions:
                await self._free_up_to(len(data) + written)
                check_more(target.parent, len(data) + written, what)
                written += await asyncio.to_thread(file.write, data)
        finally:
            await asyncio.to_thread(file.close)

    async def prune(self, age_s: float = -math.inf) -> int:
        """Delete unreferenced blobs and partial downloads, and return the bytes freed.

        With `age_s`, delete only the files that are older than that.
        """
        before = time.time() - age_s
        freed = await self.layout.run_locked(
            lambda: self.layout.remove_partial(before) + self.layout.remove_unreachable(before)
        )
        await self.layout.run_locked(lambda: file_trees.remove_unused(self.layout))
        await self.layout.run_locked(lambda: prune_sources(self.layout))
        return freed

    async def load(self, archive: Path, names: Sequence[str] | None = None) -> list[api.Image]:
        """Import a `docker save` or OCI archive, with `names` overriding its image names.

        Raise RuntimeRefused if the archive is invalid, or RuntimeFailed for a disk error.
        """
        return await self.add_images(lambda: load_archive(self.layout, archive), names)

    async def load_upload(self, portions: AsyncIterator[bytes], size_bytes: int) -> list[api.Image]:
        """Import an archive while it arrives, as `load` does.

        `size_bytes` is its total size, or 0 if unknown. Old images make room for it.
        """
        loop = asyncio.get_running_loop()

        def free_up_to(needed_bytes: int) -> None:
            asyncio.run_coroutine_threadsafe(self._free_up_to(needed_bytes), loop).result()

        await self.make_room(size_bytes, "the image archive")
        async with self.scratch_dir() as folder:
            with _explain_load_errors():
                staged = await consume_in_thread(
                    lambda chunks: stage_archive(chunks, folder, free_up_to), portions
                )
            return await self.add_images(lambda: load_staged(self.layout, staged))

    async def add_images(
        self, write: Callable[[], list[Loaded]], names: Sequence[str] | None = None
    ) -> list[api.Image]:
        """Call `write` in a thread to put images into the layout, and keep them as `load` does."""
        with _explain_load_errors():
            images = await self.layout.run_locked(lambda: self._add_images(write, names))
        self.changed()
        return images

    def _add_images(
        self, write: Callable[[], list[Loaded]], names: Sequence[str] | None
    ) -> list[api.Image]:
        """Keep all the images that `write` stores, or none if any of them is invalid."""
        try:
            loaded = write()
            images = [
                describe_image(self.layout, one.descriptor, one.names if names is None else names)
                for one in loaded
            ]
        except MALFORMED as error:
            self.layout.remove_unreachable()
            raise ImageDamaged(
                f"its configuration is not valid ({type(error).__name__}: {error})"
            ) from None
        except (ImageDamaged, OSError):
            self.layout.remove_unreachable()
            raise
        if not images:
            raise ImageDamaged("it contains no image")
        known = self.layout.pinned_digests()
        self.layout.pin_image(*(one.descriptor for one in loaded))
        record_names(self.layout, (image for image in images if image.id not in known))
        return images

    async def record_names(self, images: Sequence[api.Image]) -> None:
        """Remember the names of the cluster's images, in case this node leaves the cluster."""
        with suppress(OSError):  # The managers send all names again with the next change.
            await self.layout.run_locked(lambda: record_names(self.layout, images))

    def pulled_digest(self, reference: str) -> str:
        """Return the local digest of an image pulled from a registry, or "" if it is absent."""
        for descriptor in self.layout.read_index():
            if descriptor.get("annotations", {}).get(NAME) == _pulled_name(reference):
                return str(descriptor["digest"])
        return ""

    async def keep_pulled(
        self, write: Callable[[], Descriptor], reference: str, config_digests: Collection[str] = ()
    ) -> str:
        """Call `write` in a thread, keep its image on this node only, and return its local digest.

        That digest may differ from the registry's. If `config_digests` are given, the image must
        have one of them. Raise RuntimeRefused for an invalid image, or RuntimeFailed for a disk
        error.
        """

        def keep() -> str:
            try:
                descriptor = write()
                image = self.layout.read_image(descriptor)
                if config_digests and image.config_digest not in config_digests:
                    raise ImageDamaged("it is another image than its digest says")
            except (ImageDamaged, ValueError, OSError):
                self.layout.remove_unreachable()
                raise
            self.layout.tag_image(descriptor, _pulled_name(reference))
            return descriptor["digest"]

        try:
            return await self.layout.run_locked(keep)
        except (ImageDamaged, ValueError) as error:
            raise RuntimeRefused(f'image "{reference}" can\'t be used: {error}', "image") from None
        except OSError as error:
            raise RuntimeFailed(f'cannot store image "{reference}": {error.strerror}') from None

    async def drop_layers(self) -> None:
        """Delete the blobs of pulled layers that the runtime holds, so that each is stored once."""
        async with self._dropping:
            for image in await asyncio.to_thread(self.layout.pulled_images):
                try:
                    await self._drop_layers_of(image)
                except (RuntimeRefused, RuntimeFailed, OSError) as error:
                    log.warning("The layers of image %s stay stored twice: %s", image.digest, error)

    async def _drop_layers_of(self, image: StoredImage) -> None:
        layers = await asyncio.to_thread(self.layout.private_layers, image)
        if layers and self._holder and await self._holder.hold_layers(image):
            await self._remove_private(image, layers)

    async def _remove_private(self, image: StoredImage, layers: set[str]) -> None:
        # A cluster image with these layers may have arrived meanwhile.
        layout = self.layout
        await layout.run_locked(lambda: layout.remove_blobs(layers & layout.private_layers(image)))

    async def save_pulled(self, digest: str, archive: Path, omitted: Collection[str]) -> None:
        """Export a pulled image. The archive may lack the layers that are in `omitted`."""
        image = await asyncio.to_thread(self.layout.read_image, {"digest": digest})
        dropped = self._list_missing(image.layers)
        async with self.restore_layers(set(image.layers) - dropped.intersection(omitted)):
            await self.save([(digest, [])], archive)
        await self._remove_private(image, dropped)

    @asynccontextmanager
    async def restore_layers(self, digests: Collection[str]) -> AsyncGenerator[None]:
        """Get back those of the blobs that were dropped, and protect all of them during the block.

        If a blob is lost, evict its images and raise RuntimeRefused. Raise RuntimeFailed or OSError
        if the disk is full or the runtime doesn't answer.
        """
        with self.layout.protect_blobs(digests):
            if self._list_missing(digests):
                async with self._restoring, self.scratch_dir() as folder:
                    await self._ask_holder(digests, folder)
            if (lost := self._list_missing(digests)) and await self.evict_damaged(lost):
                raise RuntimeRefused(f"Layer {min(lost)} is no longer on this node.", "image")
            yield

    async def _ask_holder(self, digests: Collection[str], folder: Path) -> None:
        sizes = await asyncio.to_thread(self.layout.pulled_layer_sizes)
        needed_bytes = sum(sizes.get(digest, 0) for digest in self._list_missing(digests))
        check_room(folder, needed_bytes, "a copy of the image")
        for image in await asyncio.to_thread(self.layout.pulled_images):
            if self._holder and (layers := self._list_missing(set(image.layers) & set(digests))):
                with suppress(RuntimeRefused, ImageDamaged):
                    await self._holder.return_layers(image, layers, self.layout, folder)

    def _list_missing(self, digests: Iterable[str]) -> set[str]:
        return {digest for digest in digests if not self.layout.has_blob(digest)}

    async def save(self, images: Sequence[tuple[str, list[str]]], archive: Path) -> None:
        """Export images, given as (digest, names) pairs, to an archive."""
        with _explain_save_errors():
            await asyncio.to_thread(save_archives, self.layout, self._find_all(images), archive)

    async def export(self, images: Sequence[tuple[str, list[str]]]) -> AsyncGenerator[bytes]:
        """Yield the chunks of the archive that `save` writes, straight from the blobs."""
        with (
            _explain_save_errors(),
            closing(export_images(self.layout, self._find_all(images))) as chunks,
        ):
            while data := await finish_in_thread(next, chunks, b""):
                yield data

    def _find_all(
        self, images: Sequence[tuple[str, list[str]]]
    ) -> list[tuple[Descriptor, list[str]]]:
        # A cluster's backup can have thousands of images, so the index is read only once.
        known = {one["digest"]: one for one in self.layout.read_index()}
        return [(known.get(key) or self.get_descriptor(key), names) for key, names in images]

    def get_descriptor(self, digest: str) -> Descriptor:
        """Return an image's descriptor, or raise ImageDamaged if it isn't on this node."""
        found = self.layout.find_image(f"image@{digest}")
        if found is None:
            raise ImageDamaged(f"image {digest} is not on this node")
        return found

    def read_config(self, digest: str) -> bytes:
        """Return an image's raw configuration JSON, or raise ImageDamaged if it is missing."""
        stored = self.layout.read_image(self.get_descriptor(digest))
        return self.layout.blob_path(stored.config_digest).read_bytes()

    def layer_sizes(self, digest: str) -> list[int]:
        """Return the stored size of each layer in bytes, starting with the base layer."""
        stored = self.layout.read_image(self.get_descriptor(digest))
        return [self.layout.blob_path(layer).stat().st_size for layer in stored.layers]

    async def adopt_image(self, image: api.Image) -> None:
        """Register a downloaded image, or raise RuntimeFailed if it is invalid."""
        descriptor = self.layout.describe_manifest(image.id)

        def hold() -> None:
            self.layout.read_image(descriptor)
            self.layout.pin_image(descriptor)

        try:
            await self.layout.run_locked(hold)
        except (ImageDamaged, *MALFORMED) as error:
            raise RuntimeFailed(f"image {image.id} can't be used: {error}") from None
        self.changed()

    async def list_images(self) -> list[LocalImage]:
        return await asyncio.to_thread(lambda: list(map(self._to_local, self.layout.read_index())))

    def _to_local(self, descriptor: Descriptor) -> LocalImage:
        config_digest = ""
        with suppress(ImageDamaged, *MALFORMED):
            config_digest = self.layout.read_image(descriptor).config_digest
        name: str = descriptor.get("annotations", {}).get(NAME, "")
        names = (name,) if name else ()
        return LocalImage(
            descriptor["digest"],
            names,
            config_digest,
            is_pulled=not is_pinned(descriptor),
            is_former=is_former(descriptor),
        )

    async def measure_blobs(self) -> dict[str, dict[str, int]]:
        """Return the sizes of each image's blobs, keyed by image digest and blob digest."""
        layout = self.layout

        def measure(descriptor: Descriptor) -> dict[str, int]:
            return {blob: layout.blob_bytes(blob) for blob in layout.reachable_blobs([descriptor])}

        return await asyncio.to_thread(
            lambda: {
                descriptor["digest"]: measure(descriptor) for descriptor in layout.read_index()
            }
        )

    async def remove_local(self, images: Sequence[LocalImage]) -> int:
        """Delete this node's copies of the images, and return the bytes freed."""
        entries = {(image.id, image.is_cluster_copy) for image in images}

        def remove() -> int:
            index = self.layout.read_index()
            freed = self.layout.keep_only(
                [one for one in index if (one["digest"], is_pinned(one)) not in entries]
            )
            file_trees.remove_unused(self.layout)
            return freed

        if not entries:
            return 0
        freed = await self.layout.run_locked(remove)
        self.changed()
        return freed

    async def evict_damaged(self, blobs: Iterable[str]) -> bool:
        """Verify the blobs, and return True if any is damaged.

        Images that use a damaged blob are evicted, so that they can be downloaded again.
        """
        async with self._examining:
            damaged = await asyncio.to_thread(self.layout.damaged_blobs, blobs)
            if not damaged:
                return False
            await self.layout.run_locked(lambda: self.layout.evict_damaged(damaged))
        self.changed()
        self._lost()
        return True

    async def notify_watchers(self) -> None:
        """Wake up the streams that announce new pieces and blobs to peers."""
        async with self.news:
            self.notifications += 1
            self.news.notify_all()


@contextmanager
def _explain_load_errors() -> Generator[None]:
    try:
        yield
    except ImageDamaged as error:
        raise RuntimeRefused(f"cannot load the image: {error}") from None
    except OSError as error:
        raise RuntimeFailed(f"cannot load the image: {error.strerror or error}") from None


@contextmanager
def _explain_save_errors() -> Generator[None]:
    try:
        yield
    except ImageDamaged as error:
        raise RuntimeFailed(f"cannot save the image: {error}") from None
    except OSError as error:
        raise RuntimeFailed(f"cannot save the image: {error.strerror}") from None


def _remove_scratch(folder: tempfile.TemporaryDirectory[str]) -> None:
    remove_tree(Path(folder.name))
    folder.cleanup()  # Without root, only this call can empty a build context's read-only folders.


def _pulled_name(reference: str) -> str:
    return parse(reference).with_default_tag().familiar
