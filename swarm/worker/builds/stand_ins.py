"""Lets a private engine build on the layers that the node has unpacked (docs/design/images.md).

The engine gets a base whose layers are empty stand-ins. The node's layers are mounted over their
folders. In the build's result, the real layers take the place of the stand-ins again.
"""

from __future__ import annotations

import hashlib
import json
import logging
import tarfile
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import Descriptor, StoredImage
from swarm.worker.builds.layer_mounts import LayerMounts
from swarm.worker.drivers.docker.images import LOCAL_DOMAIN, DockerImages
from swarm.worker.images.archive import write_image
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.archive import write_images
from swarm.worker.runtime.driver import Images, RuntimeRefused

log = logging.getLogger(__name__)

_EMPTY_TAR = bytes(2 * tarfile.BLOCKSIZE)


class StandIns:
    """The stand-ins of one build. The node keeps their real layers until `loans` is closed."""

    def __init__(
        self,
        engine: DockerImages,
        mounts: LayerMounts | None,
        store: ImageStore,
        lender: Images,
        loans: AsyncExitStack,
    ) -> None:
        self._engine = engine
        self._mounts = mounts
        self._store = store
        self._lender = lender
        self._loans = loans
        # Maps a stand-in's `diff_id` to the blob and the `diff_id` of its real layer.
        self._layer_by_stand_in: dict[str, tuple[str, str]] = {}

    async def lend_image(self, image: StoredImage) -> str:
        """Return the engine's tag for an image of the store, or "" if the engine needs a copy.

        Raise RuntimeFailed if the disk is full.
        """
        try:
            return await self._mount_image(image, self._mounts) if self._mounts else ""
        except RuntimeRefused as error:
            # Docker unpacks some odd layers that we refuse. A child may also exceed its depth.
            log.warning("The builder gets a copy of its base, which can't be lent: %s", error)
            return ""

    async def _mount_image(self, image: StoredImage, mounts: LayerMounts) -> str:
        self._loans.enter_context(self._store.layout.protect_blobs(image.layers))
        folders = await self._loans.enter_async_context(self._lender.lend_layers(image))
        if not folders:
            return ""
        # The kernel refuses a folder that is listed twice. Its top copy hides all of a lower one.
        shown = [folder not in folders[at + 1 :] for at, folder in enumerate(folders)]
        layers = list(zip(image.layers, image.diff_ids, strict=True))
        # Text after an archive's end changes only its digest, which keys BuildKit's cache.
        archives = [
            _EMPTY_TAR + json.dumps(one).encode() for one in zip(layers, shown, strict=True)
        ]
        tag = await self._load_stand_in(image, archives)
        targets = await self._engine.list_layer_folders(tag)
        if len(targets) != len(folders):
            return ""
        try:
            await mounts.mount_layers(
                {targets[at]: folder for at, folder in enumerate(folders) if shown[at]}
            )
        except OSError as error:
            log.warning("The builder gets a copy of its base, because a mount failed: %s", error)
            return ""
        self._layer_by_stand_in.update(zip(map(_digest_of, archives), layers, strict=True))
        return tag

    async def _load_stand_in(self, image: StoredImage, archives: Sequence[bytes]) -> str:
        """Give the engine the image with these layers in place of its own, and return its tag."""
        diff_ids = list(map(_digest_of, archives))
        config = _with_diff_ids(image.config, diff_ids)
        tag = f"{LOCAL_DOMAIN}/stand-in:{hashlib.sha256(config).hexdigest()[:32]}"
        if not await self._engine.has(tag):
            # Docker mounts a layer writable unless it has a child, and that would fail for ours.
            child = _with_diff_ids(image.config, [*diff_ids, _digest_of(_EMPTY_TAR)])
            configs, layers = {f"{tag}-child": child, tag: config}, [*archives, _EMPTY_TAR]
            async with self._store.scratch_dir() as folder:
                await finish_in_thread(write_images, folder / "base.tar", configs, layers)
                await self._engine.load(folder / "base.tar")
        return tag

    def map_blobs(self) -> dict[str, str]:
        """Map each stand-in's `diff_id` to the blob of its real layer."""
        return {stand_in: blob for stand_in, (blob, _) in self._layer_by_stand_in.items()}

    def restore_layers(self, built: Descriptor) -> Descriptor:
        """Store the built image with real layers in place of its stand-ins. This call blocks."""
        image = self._store.layout.read_image(built)
        if self._layer_by_stand_in.keys().isdisjoint(image.diff_ids):
            return built
        pairs = zip(image.layers, image.diff_ids, strict=True)
        layers = [self._layer_by_stand_in.get(diff_id, (blob, diff_id)) for blob, diff_id in pairs]
        config = _with_diff_ids(image.config, [diff_id for _, diff_id in layers])
        return write_image(self._store.layout, config, [blob for blob, _ in layers])


def _digest_of(layer: bytes) -> str:
    return f"sha256:{hashlib.sha256(layer).hexdigest()}"


def _with_diff_ids(config: dict[str, Any], diff_ids: Sequence[str]) -> bytes:
    changed = config | {"rootfs": config["rootfs"] | {"diff_ids": diff_ids}}
    return json.dumps(changed, separators=(",", ":")).encode()
