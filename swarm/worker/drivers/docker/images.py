"""Loads, saves, pulls and copies images through the Docker Engine API."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, cast

import aiohttp
from aiodocker import DockerError

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, open_in_thread, uninterrupted
from swarm.images.layout import COPY_BYTES, Descriptor, ImageDamaged, Layout, StoredImage
from swarm.worker.drivers.docker import errors
from swarm.worker.drivers.docker.added_images import AddedImages
from swarm.worker.drivers.docker.client import EngineClient, parse_version
from swarm.worker.drivers.docker.layer_export import export_image
from swarm.worker.drivers.docker.loopback_registry import open_registry
from swarm.worker.drivers.docker.podman import is_podman, ping_engine
from swarm.worker.drivers.docker.space import BuildCache, image_parts, read_usage
from swarm.worker.images.archive import (
    Loaded,
    load_archive,
    load_uncompressed,
    read_chunks,
    save_archives,
    write_pushed,
)
from swarm.worker.images.engine import ImageEngine
from swarm.worker.images.registry import decode_login
from swarm.worker.images.store import ImageStore
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.runtime.builtin_images.archive import write_images
from swarm.worker.runtime.driver import LocalImage, RuntimeFailed, RuntimeRefused, Storage

log = logging.getLogger(__name__)

# The reserved domain .invalid never resolves, so no registry can answer for these names.
LOCAL_DOMAIN = "swarm.invalid"


class DockerImages(ImageEngine):
    """A client for Docker's image store and builder.

    Other programs may use the same Docker, so the node records what it adds in the folder
    `records`, and removes only that. An engine in a sandbox has a `sandbox_network`, and keeps its
    data in our folder `sandbox_storage`.
    """

    def __init__(
        self,
        docker: EngineClient,
        records: Path,
        sandbox_network: Namespace | None = None,
        sandbox_storage: Path | None = None,
    ) -> None:
        self._sandbox_storage = sandbox_storage
        # Has an empty file for each image that was read from Docker's folders.
        self._exported = records / "exported"
        self.sandbox_network = sandbox_network
        self.docker = docker
        self._added = AddedImages(docker, records / "added")
        self._cache = BuildCache(docker, records / "builds")
        # Holds the temporary tags of builds. Other nodes on the same Docker have other names.
        self.build_repository = f"{LOCAL_DOMAIN}/{hashlib.sha256(bytes(records)).hexdigest()[:16]}"

    async def has(self, reference: str) -> bool:
        async with errors.engine_errors(f'look for image "{reference}"'):
            with errors.ignore_status(400, 404):
                await self.docker.images.inspect(reference)
                return True
        return False

    async def load(self, archive: Path) -> list[str]:
        async with self._record_added() as references:
            references += await self._load_archive(archive)
        return references

    @asynccontextmanager
    async def _record_added(self, *, pulled: bool = False) -> AsyncGenerator[list[str]]:
        """Yield a list, and record the images that the block has put into it."""
        references: list[str] = []
        async with errors.engine_errors("list images"):
            existing_ids = await self._added.list_existing()
        yield references
        async with errors.engine_errors("inspect an image"):
            await self._added.record(references, existing_ids, pulled=pulled)

    async def list_added(self) -> list[LocalImage]:
        async with errors.engine_errors("list images"):
            return await self._added.list_added()

    async def remove_added(self, images: Sequence[LocalImage]) -> tuple[list[LocalImage], int]:
        async with errors.engine_errors("remove images"):
            # Measuring can take minutes, so it is skipped if no image is likely to go.
            is_worth_it = any([await self._added.is_unused(image) for image in images])
            before = await read_usage(self.docker, "image") if is_worth_it else None
            removed = [image for image in images if await self._added.remove(image)]
            if before is None or not removed:
                return removed, 0
            after = await read_usage(self.docker, "image")
        # Other programs may have removed their images at the same time.
        removed_ids = {image.id for image in removed}
        bytes_max = sum(row["Size"] for row in before["Images"] or () if row["Id"] in removed_ids)
        return removed, max(0, min(bytes_max, before["LayersSize"] - after["LayersSize"]))

    async def prune_cache(self) -> int:
        await finish_in_thread(remove_tree, self._exported)
        async with errors.engine_errors("prune the build cache"):
            # Docker can tag an image after its build was cancelled, or after the agent has died.
            for image in await self.docker.images.list():
                for tag in image["RepoTags"] or ():
                    if tag.startswith(f"{self.build_repository}:"):
                        await self.remove_tag(tag)
            return await self._cache.prune()

    async def measure_storage(self, volume_names: Collection[str]) -> Storage:
        async with errors.engine_errors("measure Docker's files"):
            usage = await read_usage(self.docker)
            volumes = [row for row in usage["Volumes"] or () if row["Name"] in volume_names]
            return Storage(
                image_parts(usage, {image.id for image in await self._added.list_added()}),
                {row["Name"]: max(0, row["UsageData"]["Size"]) for row in volumes},
                sum((await self._cache.own_bytes(usage)).values()),
            )

    async def _load_archive(self, archive: Path) -> list[str]:
        references: list[str] = []
        try:
            # aiodocker has no type annotations for `import_image`.
            pieces = cast(
                "AsyncIterator[dict[str, Any]]",
                self.docker.images.import_image(read_chunks(archive), stream=True),
            )
            async for piece in pieces:
                said = str(piece.get("stream", ""))
                _, loaded, name = said.partition("Loaded image")
                if loaded:
                    references.append(name.removeprefix(" ID").removeprefix(": ").strip())
        except DockerError as error:
            why = errors.describe_error(error)
            if error.status == errors.CONNECTION_STATUS or errors.NO_ROOM_WORDS in why.lower():
                raise RuntimeFailed(f"cannot load {archive.name}: {why}") from None
            why = f"{archive.name} is not an image archive: {why}"
            raise RuntimeRefused(why, "image") from None
        except (aiohttp.ClientError, OSError) as error:
            raise RuntimeFailed(
                f"cannot load {archive.name}: {errors.describe_error(error)}"
            ) from None
        if not references:
            raise RuntimeRefused(f"{archive.name} contains no image")
        return references

    async def save(self, reference: str, archive: Path) -> None:
        """Export an image as an archive, or raise RuntimeRefused if it doesn't exist."""
        if not await self.has(reference):
            raise RuntimeRefused(f'Image "{reference}" is not on this node.', "image")
        exported = cast(
            "AbstractAsyncContextManager[aiohttp.StreamReader]",
            self.docker.images.export_image(reference),
        )
        async with errors.engine_errors(f'save image "{reference}"'), exported as content:
            file = await open_in_thread(archive, "wb")
            try:
                async for piece in content.iter_chunked(COPY_BYTES):
                    await asyncio.to_thread(file.write, piece)
            finally:
                await asyncio.to_thread(file.close)

    async def pull(self, reference: str, registry_auth: str, platform: str = "") -> None:
        """Pull an image from its registry.

        Raise RuntimeRefused for a bad name or login, and RuntimeFailed if a retry may succeed.
        """
        name, login = reference, decode_login(reference, registry_auth)
        auth = login.to_json() if login else None
        if auth and "/" not in reference:
            # aiodocker requires a slash in the image name when credentials are given.
            name = f"docker.io/library/{reference}"
        async with self._record_added(pulled=True) as references:
            try:
                async for _ in self.docker.images.pull(
                    name, auth=auth, platform=platform or None, stream=True
                ):
                    pass
            except (DockerError, aiohttp.ClientError, OSError) as error:
                raise errors.pull_error(reference, error) from None
            references.append(reference)

    async def copy_in(self, store: ImageStore, image: StoredImage, name: str) -> None:
        """Let Docker pull the layers that it lacks, or else load all of them.

        Docker can't pull if its loopback isn't ours, and before version 23 it can't pull zstd.
        """
        if await asyncio.to_thread((self._exported / image.config_digest).exists):
            with suppress(RuntimeRefused):  # Docker may have dropped the layers from its cache.
                return await self._load_config(store, image, name)
        if await self.is_local_docker():
            with suppress(DockerError, aiohttp.ClientError):
                return await self._pull_from_store(store, image, name)
        async with store.restore_layers(image.layers), store.scratch_dir() as folder:
            named = (store.layout.describe_manifest(image.digest), [name] if name else [])
            async with errors.engine_errors("save the image"):
                await finish_in_thread(save_archives, store.layout, [named], folder / "image.tar")
            await self.load(folder / "image.tar")
        return None

    async def _load_config(self, store: ImageStore, image: StoredImage, name: str) -> None:
        """Load an image without the layers that Docker has built. A pull would copy them again."""
        config = await asyncio.to_thread(store.layout.blob_path(image.config_digest).read_bytes)
        async with store.scratch_dir() as folder:
            await finish_in_thread(write_images, folder / "image.tar", {name: config}, ())
            await self.load(folder / "image.tar")

    async def _pull_from_store(self, store: ImageStore, image: StoredImage, name: str) -> None:
        async with (
            open_registry(store, self.sandbox_network, image) as registry,
            self._record_added() as references,
        ):
            source, login = f"{registry.repository}@{image.digest}", registry.login.to_json()
            pull = self.docker.images.pull(source, auth=login, platform=image.platform, stream=True)
            async for _ in pull:
                pass
            references.append(source)
            if name:
                await self.add_tag(source, name)
                references.append(name)

    async def hold_layers(self, image: StoredImage) -> bool:
        return await self.has(image.config_digest) or await self.has(image.digest)

    async def return_layers(
        self, image: StoredImage, diff_ids: Collection[str], layout: Layout, scratch: Path
    ) -> None:
        # The classic store knows an image by its configuration, and containerd's by its manifest.
        is_classic = await self.has(image.config_digest)
        await self.save(image.config_digest if is_classic else image.digest, scratch / "image.tar")
        others = set(image.diff_ids).difference(diff_ids)
        await layout.run_locked(lambda: load_uncompressed(layout, scratch / "image.tar", others))

    async def copy_out(
        self,
        store: ImageStore,
        tag: str,
        names: Sequence[str],
        blob_by_diff_id: Mapping[str, str],
        rewrite: Callable[[Descriptor], Descriptor],
    ) -> api.Image:
        """Add an image to the store, with the layers that it lacks.

        If we can't read them from Docker's folders, Docker pushes them, or else saves all layers.
        `blob_by_diff_id` names layers that the store has under another digest. `rewrite` gets the
        copy in a thread, and returns the image that the store keeps.
        """

        async def add(write: Callable[[], Descriptor]) -> api.Image:
            return (await store.add_images(lambda: [Loaded(rewrite(write()), [])], names))[0]

        image = await self._inspect_image(tag)
        if folders := _list_layer_folders(image):
            # An engine in a sandbox must not choose the folder that we read.
            root = self._sandbox_storage or Path(folders[-1]).parents[2]
            diff_ids: list[str] = image["RootFS"]["Layers"]
            try:
                async with export_image(
                    store, root, image["Id"], diff_ids, blob_by_diff_id
                ) as write:
                    await asyncio.to_thread(self._record_exported, image["Id"])
                    return await add(write)
            except ImageDamaged as error:
                log.info("Docker pushes an image, because its folders can't be read: %s", error)
        async with open_registry(store, self.sandbox_network) as registry:
            version, login = secrets.token_hex(8), registry.login.to_json()
            try:
                await self.add_tag(tag, f"{registry.repository}:{version}")
                with suppress(DockerError, aiohttp.ClientError):
                    async for _ in self.docker.images.push(
                        registry.repository, tag=version, auth=login, stream=True
                    ):
                        pass
            finally:
                await uninterrupted(self.remove_tag(f"{registry.repository}:{version}"))
            if registry.disk_error:
                raise registry.disk_error
            if manifest := registry.pushed:
                return await add(lambda: write_pushed(store.layout, manifest))
        async with store.scratch_dir() as folder:
            await self.save(tag, folder / "image.tar")
            return await add(lambda: load_archive(store.layout, folder / "image.tar")[0].descriptor)

    def _record_exported(self, image_id: str) -> None:
        self._exported.mkdir(parents=True, exist_ok=True)
        (self._exported / image_id).touch()

    async def list_layer_folders(self, reference: str) -> list[str]:
        """Return the folders of an image's layers, lowest first, or none without overlay2."""
        return _list_layer_folders(await self._inspect_image(reference))

    async def _inspect_image(self, reference: str) -> dict[str, Any]:
        async with errors.engine_errors(f'inspect image "{reference}"'):
            return await self.docker.images.inspect(reference)

    async def add_tag(self, reference: str, name: str) -> None:
        repository, _, tag = name.rpartition(":")
        async with errors.engine_errors(f'tag image "{name}"'):
            await self.docker.images.tag(reference, repository, tag=tag)

    async def remove_tag(self, name: str) -> None:
        """Remove a tag if it exists, and its image unless that has another name or a container."""
        with suppress(DockerError, aiohttp.ClientError, OSError):
            await self.docker.images.delete(name, force=True)

    async def read_version(self) -> str:
        async with errors.engine_errors("reach Docker"):
            return (await self.docker.version())["Version"].partition("+")[0]

    async def read_api_version(self) -> tuple[int, ...]:
        """Return the engine's newest version of the API, which tells what its builder can do."""
        async with errors.engine_errors("reach Docker"):
            return parse_version((await ping_engine(self.docker))["Api-Version"])

    async def is_local_docker(self) -> bool:
        """Return False for an engine behind TCP, and for Podman, which has no BuildKit."""
        async with errors.engine_errors("reach Docker"):
            return bool(self.socket_path) and not await is_podman(self.docker)

    @property
    def socket_path(self) -> str:
        connector = self.docker.connector
        return connector.path if isinstance(connector, aiohttp.UnixConnector) else ""

    def record_build(self) -> AbstractAsyncContextManager[None]:
        """Return a block whose build cache belongs to this node."""
        return self._cache.record_build()


def _list_layer_folders(image: Mapping[str, Any]) -> list[str]:
    driver: dict[str, Any] = image.get("GraphDriver") or {}
    if driver.get("Name") != "overlay2" or not driver.get("Data"):
        return []
    lower: list[str] = driver["Data"].get("LowerDir", "").split(":")
    return [*filter(None, reversed(lower)), driver["Data"]["UpperDir"]]
