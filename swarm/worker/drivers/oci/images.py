"""Stores the oci runtime's images and unpacks their layers for overlay mounts."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import BinaryIO

from swarm.host.background import cancel_and_wait
from swarm.host.disk import fsync_folder
from swarm.host.programs import kill_on_exit
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread, open_in_thread
from swarm.images.layout import ImageDamaged, Layout, StoredImage
from swarm.images.room import reserve_bytes
from swarm.model.calls.rejections import ErrorKind
from swarm.worker.images.archive import load_archive, name_loaded
from swarm.worker.runtime import jail
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.monitor.identity import boot_id
from swarm.worker.runtime.rootfs import resolve_inside, sync_file_system

# A layer's directory has this suffix while it is being unpacked.
TEMP_SUFFIX = ".new"
# Wait this long before syncing an unpacked layer. By then the kernel has written most of it.
SYNC_AFTER_S = 600.0
# Layer names are short, because mount(2) needs all layer paths to fit into one memory page.
LAYER_NAME_CHARACTERS = 20
# Each layer has its own folder, and unpacking it keeps one core busy.
_PARALLEL_LAYERS_MAX = min(4, os.cpu_count() or 1)


def layer_name(diff_id: str) -> str:
    """Return the directory name of an unpacked layer."""
    return diff_id.partition(":")[2][:LAYER_NAME_CHARACTERS]


class OciImages:
    """The `Images` interface, backed by an OCI layout and unpacked layers under `directory`.

    `layers_in_use` returns the names of the layers that tasks use. Pass `layout` to share the
    node's image store.
    """

    def __init__(
        self, directory: Path, layers_in_use: Callable[[], set[str]], layout: Layout | None = None
    ) -> None:
        self._layers_in_use = layers_in_use
        self._layout = layout or Layout(directory / "images")
        self._layers = directory / "layers"
        # Holds a marker file named `<layer>.<boot ID>` for each layer not yet synced to disk.
        self._unsynced = directory / "unsettled"
        # Holds the outline of each layer whose blob may be gone (see outline.py).
        self._outlines = directory / "outlines"
        self._unpacking: dict[str, asyncio.Lock] = {}
        # Counts the builds that use each layer.
        self._loans = Counter[str]()

    async def has(self, reference: str) -> bool:
        return await asyncio.to_thread(self._layout.find_image, reference) is not None

    async def load(self, archive: Path) -> list[str]:
        try:
            return await self._layout.run_locked(lambda: self._load_archive(archive))
        except ImageDamaged as error:
            raise RuntimeRefused(f"cannot load {archive.name}: {error}") from None
        except OSError as error:
            raise RuntimeFailed(f"cannot load {archive.name}: {error.strerror}") from None

    def _load_archive(self, archive: Path) -> list[str]:
        try:
            return name_loaded(self._layout, load_archive(self._layout, archive))
        except (ImageDamaged, OSError):
            self._layout.remove_unreachable()
            raise

    async def prune(self) -> int:
        """Remove unpacked layers that no image or task needs, and return the bytes freed."""
        return await self._layout.run_locked(self._remove_layers)

    def _remove_layers(self) -> int:
        freed = 0
        needed = self._layers_in_use() | set(self._loans)
        for descriptor in self._layout.read_index():
            with contextlib.suppress(ImageDamaged):
                needed |= {
                    layer_name(digest) for digest in self._layout.read_image(descriptor).diff_ids
                }
        for path in list(self._outlines.glob("*")):
            if path.stem not in needed:
                path.unlink(missing_ok=True)
        for path in self._layers.iterdir() if self._layers.is_dir() else ():
            if path.name.removesuffix(TEMP_SUFFIX) not in needed:
                freed += tree_bytes(path)
                remove_tree(path)
                freed -= tree_bytes(path)
        self._sync_layers()
        return freed

    def measure_layers(self) -> dict[str, dict[str, int]]:
        """Return the sizes of each image's unpacked layers. This call blocks.

        The layers whose image was removed are listed under the digest "".
        """
        sizes = {path.name: tree_bytes(path) for path in self._layers.glob("*")}
        layers_by_image: dict[str, dict[str, int]] = {}
        for descriptor in self._layout.read_index():
            with contextlib.suppress(ImageDamaged):
                names = map(layer_name, self._layout.read_image(descriptor).diff_ids)
                layers_by_image[descriptor["digest"]] = {name: sizes.get(name, 0) for name in names}
        owned = {name for layers in layers_by_image.values() for name in layers}
        orphans = {name: size for name, size in sizes.items() if name not in owned}
        return layers_by_image | ({"": orphans} if orphans else {})

    async def get_image(self, reference: str) -> StoredImage:
        """Return a local image, or raise RuntimeRefused if it is missing or damaged."""
        descriptor = await asyncio.to_thread(self._layout.find_image, reference)
        if descriptor is None:
            raise RuntimeRefused(
                f"No such image: {reference}. Get it with `swarmctl pull`, `swarmctl image "
                "load` or `swarmctl build`.",
                "image",
            )
        try:
            return await asyncio.to_thread(self._layout.read_image, descriptor)
        except (ImageDamaged, KeyError, TypeError) as error:
            raise RuntimeRefused(f'image "{reference}" is damaged: {error}', "image") from None

    async def unpack(self, reference: str) -> None:
        await self.unpack_layers(await self.get_image(reference))

    async def unpack_layers(self, image: StoredImage) -> list[Path]:
        """Unpack the image's layers if needed, and return their directories, lowest first.

        Raise RuntimeRefused if a layer is damaged.
        """
        limit = asyncio.Semaphore(_PARALLEL_LAYERS_MAX)

        async def ensure_layer(blob: str, diff_id: str) -> Path:
            path = self.layer_path(layer_name(diff_id))
            # An image can claim a digest that starts like another image's, and so share its folder.
            async with limit, self._unpacking.setdefault(path.name, asyncio.Lock()):
                if not await asyncio.to_thread(self._is_intact, path):
                    await self._unpack_layer(blob, diff_id, path)
            return path

        layers = zip(image.layers, image.diff_ids, strict=True)
        tasks = [asyncio.create_task(ensure_layer(*layer)) for layer in layers]
        try:
            return [await task for task in tasks]
        finally:
            await cancel_and_wait(*tasks)

    @contextlib.asynccontextmanager
    async def lend_layers(self, image: StoredImage) -> AsyncGenerator[Sequence[Path]]:
        names = Counter(map(layer_name, image.diff_ids))
        self._loans += names
        try:
            # A cleanup that has started earlier doesn't know of this loan.
            await self._layout.run_locked(lambda: None)
            yield await self.unpack_layers(image)
        finally:
            self._loans -= names

    async def hold_layers(self, image: StoredImage) -> bool:
        await self.unpack_layers(image)
        self._outlines.mkdir(exist_ok=True)
        blob_by_outline = {
            self._outlines / f"{layer_name(diff_id)}{TEMP_SUFFIX}": self._layout.blob_path(diff_id)
            for diff_id in filter(self._layout.has_blob, image.diff_ids)
            if not (self._outlines / layer_name(diff_id)).exists()
        }
        try:
            for fresh, blob in blob_by_outline.items():
                await self._run_outline("split", fresh.stem, blob, fresh)
            await finish_in_thread(self._commit_outlines, {fresh.stem for fresh in blob_by_outline})
        finally:
            for fresh in blob_by_outline:
                fresh.unlink(missing_ok=True)
        return True

    def _commit_outlines(self, names: Collection[str]) -> None:
        """Make layers and their new outlines durable, because they will be the only copy."""
        sync_file_system(self._outlines)
        for mark in self._list_marks():
            if mark.stem in names:
                mark.unlink(missing_ok=True)
        for name in names:
            (self._outlines / f"{name}{TEMP_SUFFIX}").rename(self._outlines / name)
        for folder in filter(Path.is_dir, (self._unsynced, self._outlines)):
            fsync_folder(folder)

    async def return_layers(
        self, image: StoredImage, diff_ids: Collection[str], layout: Layout, scratch: Path
    ) -> None:
        for diff_id in set(image.diff_ids).intersection(diff_ids):
            name = layer_name(diff_id)
            if not (outline := self._outlines / name).exists():
                continue
            try:
                await self._run_outline("join", name, outline, scratch / name)
                await finish_in_thread(layout.adopt_partial, diff_id, scratch / name)
            except (RuntimeRefused, ImageDamaged):
                # The next download gets a new outline, which includes the damaged files.
                outline.unlink(missing_ok=True)
                raise

    async def _run_outline(self, action: str, name: str, source: Path, target: Path) -> None:
        with await open_in_thread(target, "wb") as file:
            await _run_helper("outline", [str(self.layer_path(name)), action], source, file)

    def layer_path(self, name: str) -> Path:
        return self._layers / name

    def _is_intact(self, layer: Path) -> bool:
        """Return True if the layer is unpacked and can be trusted.

        A layer that wasn't synced before the last reboot is deleted, because its files may be
        empty.
        """
        marks = [mark for mark in self._list_marks() if mark.stem == layer.name]
        if any(mark.suffix != f".{boot_id()}" for mark in marks):
            remove_tree(layer)
            if layer.exists():
                raise OSError(f"cannot delete the incomplete layer {layer}")
            for mark in marks:
                mark.unlink()
        return layer.is_dir()

    def _list_marks(self) -> list[Path]:
        return list(self._unsynced.iterdir()) if self._unsynced.is_dir() else []

    def _sync_layers(self) -> None:
        """Flush to disk the layers that were unpacked more than SYNC_AFTER_S seconds ago."""
        before = time.time() - SYNC_AFTER_S
        marks = [
            mark
            for mark in self._list_marks()
            if mark.suffix == f".{boot_id()}" or not (self._layers / mark.stem).exists()
            if mark.stat().st_mtime < before
        ]
        if marks:
            os.sync()
        for mark in marks:
            mark.unlink(missing_ok=True)

    async def _unpack_layer(self, blob: str, diff_id: str, path: Path) -> None:
        fresh = path.with_name(f"{path.name}{TEMP_SUFFIX}")
        await finish_in_thread(remove_tree, fresh)
        fresh.mkdir(parents=True, mode=0o755)
        (self._outlines / path.name).unlink(missing_ok=True)
        try:
            if not self._layout.has_blob(blob):
                raise RuntimeRefused("it is no longer on this node")
            found = await unpack_layer(self._layout.blob_path(blob), fresh, diff_id)
            if found != diff_id:
                raise RuntimeRefused(f"its digest is {found}")
        except asyncio.CancelledError:
            # Another layer may have found the disk full.
            await finish_in_thread(remove_tree, fresh)
            raise
        except (RuntimeRefused, RuntimeFailed) as error:
            await finish_in_thread(remove_tree, fresh)
            why = f"cannot unpack image layer {diff_id}: {error}"
            if isinstance(error, RuntimeFailed):
                raise RuntimeFailed(why) from None
            raise RuntimeRefused(why, "image") from None
        # Mark the layer as unsynced before moving it into place, in case the power fails.
        self._unsynced.mkdir(exist_ok=True)
        (self._unsynced / f"{path.name}.{boot_id()}").touch()
        fresh.rename(path)


async def unpack_layer(archive: Path, folder: Path, diff_id: str = "") -> str:
    """Unpack a layer into an empty folder, and return the digest of its uncompressed contents.

    Raise RuntimeRefused if the layer is damaged, or RuntimeFailed if the disk is full.
    """
    reserve = await asyncio.to_thread(reserve_bytes, folder)
    out = await _run_helper("unpack", [str(folder), str(reserve), diff_id], archive, PIPE)
    digest, *opaque = os.fsdecode(out).split("\0")
    if opaque:
        await finish_in_thread(_mark_opaque, folder, set(opaque))
    return digest


async def _run_helper(
    module: str, arguments: Sequence[str], source: Path, stdout: BinaryIO | int
) -> bytes:
    """Run a jailed helper of this package that reads `source`. With PIPE, return its output."""
    command = jail.command_for(f"{__package__}.{module}", *arguments)
    with await open_in_thread(source, "rb") as stdin:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=stdin, stdout=stdout, stderr=PIPE
        )
    async with kill_on_exit(process):
        out, error = await process.communicate()
    if process.returncode:
        why = error.decode(errors="replace") or f"exit code {process.returncode}"
        # A full disk or the OOM killer says nothing about the layer.
        if process.returncode == jail.EXIT_NO_ROOM:
            raise RuntimeFailed(why, kind=ErrorKind.DISK_FULL)
        raise (RuntimeFailed if process.returncode < 0 else RuntimeRefused)(why)
    return out


def _mark_opaque(layer: Path, names: Iterable[str]) -> None:
    """Make overlayfs hide what the lower layers have in these folders."""
    for name in names:
        folder = resolve_inside(layer, name)
        if folder.is_dir():
            os.setxattr(folder, "trusted.overlay.opaque", b"y", follow_symlinks=False)
