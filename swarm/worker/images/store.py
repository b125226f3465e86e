"""The node's images: blobs by digest in an OCI layout, and which of them are the cluster's."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from typing import IO, Any

from swarm import api
from swarm.model.registry_reference import familiar, parse
from swarm.worker.images.archive import Loaded, load_archive, save_archives
from swarm.worker.images.layout import MALFORMED, NAME, Descriptor, ImageDamaged, Layout
from swarm.worker.images.pieces import PartialBlob, list_digest
from swarm.worker.images.room import check_more, check_room
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused
from swarm.worker.uninterrupted import uninterrupted


class ImageStore:
    """`changed` is called when the node has another image of the cluster, or one less; `lost`, when
    that was because of a damaged disk."""

    def __init__(
        self,
        layout: Layout,
        changed: Callable[[], None] = lambda: None,
        lost: Callable[[], None] = lambda: None,
    ) -> None:
        self.layout = layout
        self.changed = changed
        self._lost = lost
        self._examining = asyncio.Lock()
        # Blobs that grow, for those who want the pieces that are here already.
        self.partial: dict[str, PartialBlob] = {}
        self.news = asyncio.Condition()
        # How often there were some.
        self.told = 0

    @asynccontextmanager
    async def scratch_dir(self) -> AsyncGenerator[Path]:
        """For archives on their way; on the same disk. What is unpacked of a build's context may be
        100,000 files: while they are removed, the agent has to say that the node lives."""
        incoming = self.layout.directory / "incoming"
        incoming.mkdir(parents=True, exist_ok=True)
        folder = tempfile.TemporaryDirectory(dir=incoming, ignore_cleanup_errors=True)
        try:
            yield Path(folder.name)
        finally:
            await uninterrupted(asyncio.to_thread(folder.cleanup))

    def pinned_digests(self) -> list[str]:
        """The digests of the cluster's images that are here in full."""
        return sorted(set(self.layout.pinned_digests()))

    def clear_scratch(self) -> None:
        """What an agent that was killed left on its way. Blobs of images that were not whole are
        kept: who wants them again goes on where it was."""
        shutil.rmtree(self.layout.directory / "incoming", ignore_errors=True)

    async def spool_upload(
        self, portions: AsyncIterator[bytes], target: Path, size_bytes: int, what: str
    ) -> None:
        """Writes what a user sends; `size_bytes` in all, or 0. What it is made into takes as much
        again. Raises NoRoom, OSError."""
        check_room(target.parent, 2 * size_bytes, what)
        written = 0
        file: IO[bytes] = await asyncio.to_thread(target.open, "wb")
        try:
            async for data in portions:
                check_more(target.parent, len(data) + written, what)
                written += await asyncio.to_thread(file.write, data)
        finally:
            await asyncio.to_thread(file.close)

    async def prune(self) -> int:
        """What no image needs goes, and what images that did not arrive left; its bytes. Raises
        OSError."""

        def prune() -> int:
            return self.layout.remove_unreachable() + self.layout.remove_partial()

        return await self.layout.run_locked(prune)

    async def remove_stale(self, age_s: float) -> None:
        """Blobs that nobody has gone on with for so long, and whole ones of images that did not
        arrive. Raises OSError."""
        before = time.time() - age_s

        def forget() -> None:
            self.layout.remove_partial(before)
            self.layout.remove_unreachable(before)

        await self.layout.run_locked(forget)

    async def load(self, archive: Path, names: Sequence[str] | None = None) -> list[api.Image]:
        """Takes in a `docker save` or OCI archive; `names` are those that it gets, if not its own.

        Raises RuntimeRefused when the file is no such archive or is damaged, RuntimeFailed.
        """
        try:
            images = await self.layout.run_locked(lambda: self._load_archive(archive, names))
        except ImageDamaged as error:
            raise RuntimeRefused(f"cannot load the image: {error}") from None
        except OSError as error:
            raise RuntimeFailed(f"cannot load the image: {error.strerror}") from None
        self.changed()
        return images

    def _load_archive(self, archive: Path, names: Sequence[str] | None) -> list[api.Image]:
        """All that the archive holds, or nothing."""
        try:
            loaded = load_archive(self.layout, archive)
            images = [self._describe_image(one, names) for one in loaded]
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
        for one in loaded:
            self.layout.pin_image(one.descriptor)
        return images

    def pulled_digest(self, reference: str) -> str:
        """The digest that an image of a registry's has here; empty where it is not."""
        for descriptor in self.layout.read_index():
            if descriptor.get("annotations", {}).get(NAME) == _pulled_name(reference):
                return str(descriptor["digest"])
        return ""

    async def keep_pulled(self, archive: Path, reference: str) -> str:
        """For this node alone: the cluster does not know it. Its digest here, which need not be the
        registry's. Raises RuntimeRefused, RuntimeFailed."""

        def keep() -> str:
            try:
                (loaded,) = load_archive(self.layout, archive)
            except (ImageDamaged, ValueError, OSError):
                self.layout.remove_unreachable()
                raise
            self.layout.tag_image(loaded.descriptor, _pulled_name(reference))
            return loaded.descriptor["digest"]

        try:
            return await self.layout.run_locked(keep)
        except (ImageDamaged, ValueError) as error:
            raise RuntimeRefused(f'image "{reference}" can\'t be used: {error}', "image") from None
        except OSError as error:
            raise RuntimeFailed(f'cannot store image "{reference}": {error.strerror}') from None

    def _describe_image(self, loaded: Loaded, names: Sequence[str] | None) -> api.Image:
        stored = self.layout.read_image(loaded.descriptor)
        config = stored.config
        image = api.Image(
            id=loaded.descriptor["digest"],
            names=loaded.names if names is None else names,
            config_digest=stored.config_digest,
            created_at_ns=_unix_ns(config.get("created")),
            architecture=str(config.get("architecture", "")),
            os=str(config.get("os", "")),
            labels=_image_labels(config),
        )
        for digest in sorted(self.layout.reachable_blobs([loaded.descriptor])):
            image.blobs.append(
                api.ImageBlob(
                    digest=digest,
                    size_bytes=self.layout.blob_path(digest).stat().st_size,
                    pieces_digest=list_digest(self.layout.piece_list(digest)),
                )
            )
        return image

    async def save(self, images: Sequence[tuple[str, list[str]]], archive: Path) -> None:
        """Images by digest, each with the names that it gets in the archive."""

        def write() -> None:
            save_archives(
                self.layout,
                [(self.get_descriptor(digest), names) for digest, names in images],
                archive,
            )

        try:
            await asyncio.to_thread(write)
        except ImageDamaged as error:
            raise RuntimeFailed(f"cannot save the image: {error}") from None
        except OSError as error:
            raise RuntimeFailed(f"cannot save the image: {error.strerror}") from None

    def get_descriptor(self, digest: str) -> Descriptor:
        """Raises ImageDamaged where it is not here."""
        found = self.layout.find_image(f"image@{digest}")
        if found is None:
            raise ImageDamaged(f"image {digest} is not on this node")
        return found

    def read_config(self, digest: str) -> bytes:
        """The image's config, as it is. Raises ImageDamaged, or OSError."""
        stored = self.layout.read_image(self.get_descriptor(digest))
        return self.layout.blob_path(stored.config_digest).read_bytes()

    async def adopt_image(self, image: api.Image) -> None:
        """All blobs of it are here. Raises RuntimeFailed where they do not make an image."""
        descriptor: Descriptor = {"digest": image.id, **self._type_and_size(image.id)}

        def hold() -> None:
            self.layout.read_image(descriptor)
            self.layout.pin_image(descriptor)

        try:
            await self.layout.run_locked(hold)
        except (ImageDamaged, *MALFORMED) as error:
            raise RuntimeFailed(f"image {image.id} can't be used: {error}") from None
        self.changed()

    def _type_and_size(self, digest: str) -> dict[str, Any]:
        content = self.layout.read_json(digest)
        is_index = "manifests" in content
        plain = "application/vnd.oci.image.{}.v1+json".format("index" if is_index else "manifest")
        size = self.layout.blob_path(digest).stat().st_size
        return {"mediaType": content.get("mediaType", plain), "size": size}

    async def remove_images(self, digests: set[str]) -> None:
        """The cluster has these no more."""
        if not digests & set(self.layout.pinned_digests()):
            return

        def forget() -> None:
            self.layout.unpin_images(digests)
            self.layout.remove_unreachable()

        await self.layout.run_locked(forget)
        self.changed()

    async def evict_damaged(self, blobs: Iterable[str]) -> bool:
        """Whether one of them was damaged. Images that need it are then not here any more, so that
        they can be taken anew. Raises OSError."""
        async with self._examining:
            damaged = await asyncio.to_thread(self.layout.damaged_blobs, blobs)
            if not damaged:
                return False
            await self.layout.run_locked(lambda: self.layout.evict_damaged(damaged))
        self.changed()
        self._lost()
        return True

    async def notify_watchers(self) -> None:
        """There is a new piece, or a whole blob."""
        async with self.news:
            self.told += 1
            self.news.notify_all()


def _pulled_name(reference: str) -> str:
    parsed = parse(reference)
    return f"{familiar(parsed)}@{parsed.digest}" if parsed.digest else familiar(parsed)


def _image_labels(config: dict[str, Any]) -> dict[str, str]:
    inner: dict[str, Any] = config.get("config") or {}
    labels: dict[str, Any] = inner.get("Labels") or {}
    return {str(key): str(value) for key, value in labels.items()}


def _unix_ns(text: object) -> int:
    """An image's own word of when it was made; 0 where it has none."""
    try:
        return int(datetime.fromisoformat(str(text)).timestamp() * 1e9)
    except (ValueError, OverflowError):
        return 0
