"""Gives an engine the base images of a build. It borrows each one, or gets one copy."""

from __future__ import annotations

import asyncio
import hashlib
import platform
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import chain

from swarm import api
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import Descriptor, ImageDamaged, StoredImage
from swarm.images.platforms import automatic_arguments
from swarm.model.images.reference import InvalidReference, is_demo, parse
from swarm.worker.builds.stand_ins import StandIns
from swarm.worker.drivers.docker.images import LOCAL_DOMAIN, DockerImages
from swarm.worker.images.archive import load_uncompressed
from swarm.worker.images.fetcher import ImageFetcher
from swarm.worker.images.registry import can_pull, pull_with_skopeo
from swarm.worker.images.resolver import Resolver
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.driver import RuntimeRefused


@dataclass(frozen=True, slots=True)
class Bases:
    """The bases of the build with these `settings`. `show` sends text to the user."""

    engine: DockerImages
    stand_ins: StandIns
    store: ImageStore
    fetcher: ImageFetcher
    insecure: InsecureRegistries
    settings: api.BuildSettings
    show: Callable[[str], Awaitable[None]]
    _shared: list[StoredImage] = field(default_factory=list[StoredImage], init=False)

    def map_blobs(self) -> dict[str, str]:
        """Map the engine's `diff_id` for each layer of the cluster's bases to its blob."""
        layers = (zip(image.diff_ids, image.layers, strict=True) for image in self._shared)
        return dict(chain.from_iterable(layers)) | self.stand_ins.map_blobs()

    async def provide(self, name: str, wanted_platform: str, *, is_parser: bool = False) -> str:
        """Return the name under which BuildKit finds an image for a platform, or for this node.

        A parser is pulled immediately, and never comes from the cluster, whose images any deployer
        can make. Raise RuntimeRefused or RuntimeFailed if the image isn't available.
        """
        try:
            reference = parse(name)
        except InvalidReference as error:
            if "$" in name:
                # BuildKit would look for it in a registry, even if the cluster has it.
                raise RuntimeRefused(
                    f'The variable in the image name "{name}" can\'t be expanded. Use only FROM '
                    "with the forms ${A}, ${A:-word} and ${A:+word}."
                ) from None
            raise RuntimeRefused(f'"{name}" is no stage, context or image: {error}') from None
        wanted = automatic_arguments(platform.machine(), wanted_platform)["TARGETPLATFORM"]
        bases = (base.rpartition("=") for base in self.settings.bases)
        digest = next((digest for base, _, digest in bases if base == name), "")
        is_renewed = self.settings.pull and not reference.digest
        login = self.settings.registry_auths.get(reference.domain, "")
        if digest and not (is_renewed or is_parser):
            await self.fetcher.ensure_image(digest)
            descriptor, layout = self.store.get_descriptor(digest), self.store.layout
            image = await asyncio.to_thread(layout.read_image, descriptor, wanted.split("/")[1])
            return await self._share_image(name, image, wanted)
        if is_demo(name):
            return await self._copy_demo(name, wanted)
        if self.engine.sandbox_network and can_pull():
            return await self._pull_for_sandbox(name, wanted, login, is_renewed=is_renewed)
        if is_renewed or (is_parser and not await self.engine.has(name)):
            await self.engine.pull(name, login, wanted)
        return name

    async def _pull_for_sandbox(
        self, name: str, wanted: str, login: str, *, is_renewed: bool
    ) -> str:
        """Pull on the machine's network, because a registry or a proxy may be on its loopback."""
        tag = _local_tag(name, wanted)
        if not is_renewed and await self.engine.has(tag):
            return tag
        query = api.ImageQuery(reference=name, registry_auth=login)
        digest = (await Resolver(self.insecure).resolve(query)).digest
        version = _local_tag(digest or name, wanted)
        if not (digest and await self.engine.has(version)):
            await self.show(f"Pulling {parse(name).familiar_name}\n")
            source = f"{name.partition('@')[0]}@{digest}" if digest else name
            async with (
                pull_with_skopeo(self.store, source, login, self.insecure, wanted) as download,
                self.store.restore_layers(download.reused),
            ):
                copied = await self._copy_new(name, wanted, download.write)
            await self.engine.add_tag(copied, version)
        await self.engine.add_tag(version, tag)
        return tag

    async def _copy_demo(self, name: str, wanted: str) -> str:
        async with self.store.scratch_dir() as folder:
            await write_demo_image(folder / "base.tar")
            write = partial(load_uncompressed, self.store.layout, folder / "base.tar")
            return await self._copy_new(name, wanted, write)

    async def _copy_new(self, name: str, wanted: str, write: Callable[[], Descriptor]) -> str:
        """Copy an image through the store, which then has its layers for the build's result."""
        layout = self.store.layout

        def load() -> StoredImage:
            descriptor = write()
            stack.enter_context(layout.protect_blobs(layout.needed_blobs(descriptor)))
            return layout.read_image(descriptor)

        with ExitStack() as stack:
            try:
                image = await layout.run_locked(load)
            except ImageDamaged as error:
                raise RuntimeRefused(f"Image {name} can't be used: {error}.") from None
            _check_platform(name, image, wanted)
            return await self._copy_image(name, image, wanted)

    async def _share_image(self, name: str, image: StoredImage, wanted: str) -> str:
        """Lend an image of the cluster to the engine if that is possible, and else copy it."""
        _check_platform(name, image, wanted)
        self._shared.append(image)
        has_copy = await self.engine.has(_local_tag(image.config_digest, wanted))
        tag = "" if has_copy else await self.stand_ins.lend_image(image)
        return tag or await self._copy_image(name, image, wanted)

    async def _copy_image(self, name: str, image: StoredImage, wanted: str) -> str:
        tag = _local_tag(image.config_digest, wanted)
        if not await self.engine.has(tag):
            await self.show(f"Unpacking {parse(name).familiar_name}\n")
            await self.engine.copy_in(self.store, image, tag)
        return tag


def _check_platform(name: str, image: StoredImage, wanted: str) -> None:
    if image.platform.split("/")[:2] != wanted.split("/")[:2]:
        raise RuntimeRefused(
            f"Image {name} is for {image.platform}, but the build needs {wanted}. "
            f"Use another image, or write `FROM --platform={image.platform} {name}`."
        )


def _local_tag(image: str, wanted: str) -> str:
    return f"{LOCAL_DOMAIN}/base:{hashlib.sha256(f'{image} {wanted}'.encode()).hexdigest()[:32]}"
