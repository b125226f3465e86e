"""The images of an `oci` node: the layout, and the layers unpacked for overlay mounts."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sys
import time
from asyncio.subprocess import PIPE
from collections.abc import Callable
from pathlib import Path

from swarm.worker.images.archive import load_archive, name_loaded
from swarm.worker.images.layout import (
    Descriptor,
    ImageDamaged,
    Layout,
    StoredImage,
    is_pinned,
)
from swarm.worker.images.room import reserve_bytes, tree_bytes
from swarm.worker.runtime.monitor.identity import boot_id
from swarm.worker.runtime.oci import unpack
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused

# While it is unpacked.
TEMP_SUFFIX = ".new"
# By then the kernel has written most of it by itself.
SYNC_AFTER_S = 600.0
LAYER_NAME_CHARACTERS = 20  # short, as all layers' paths must fit into one page for mount(2)


def layer_name(diff_id: str) -> str:
    """The directory of an unpacked layer."""
    return diff_id.partition(":")[2][:LAYER_NAME_CHARACTERS]


class OciImages:
    """An Images (port.py) with its layers under `directory`. `layers_in_use` are those of tasks, by
    name. `layout` is the node's store of images, where it has one."""

    def __init__(
        self,
        directory: Path,
        layers_in_use: Callable[[], set[str]],
        layout: Layout | None = None,
    ) -> None:
        self._layers_in_use = layers_in_use
        self._layout = layout or Layout(directory / "images")
        self._layers = directory / "layers"
        # An empty file for each layer that may not be on the disk yet, named by it and the boot.
        self._unsynced = directory / "unsettled"
        self._unpacking: dict[str, asyncio.Lock] = {}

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

    async def prune(self, *, every: bool) -> int:
        """Unpacked layers that neither an image here nor a task needs; with `every` first those
        images that are none of the cluster's and that no task runs. The bytes that they took."""
        return await self._layout.run_locked(lambda: self._prune_unused(every))

    def _prune_unused(self, every: bool) -> int:
        freed = 0
        if every:
            used = self._layers_in_use()
            kept = [
                one
                for one in self._layout.read_index()
                if is_pinned(one) or self._in_use(one, used)
            ]
            self._layout.write_index(kept)
            freed += self._layout.remove_unreachable()
        return freed + self._remove_layers()

    def _in_use(self, descriptor: Descriptor, layers: set[str]) -> bool:
        """A task has all the layers of this image; it need not be the one that it runs."""
        with contextlib.suppress(ImageDamaged):
            return layers.issuperset(map(layer_name, self._layout.read_image(descriptor).diff_ids))
        return False

    def _remove_layers(self) -> int:
        freed = 0
        needed = self._layers_in_use()
        for descriptor in self._layout.read_index():
            with contextlib.suppress(ImageDamaged):
                needed |= {
                    layer_name(digest) for digest in self._layout.read_image(descriptor).diff_ids
                }
        for path in self._layers.iterdir() if self._layers.is_dir() else ():
            if path.name.removesuffix(TEMP_SUFFIX) not in needed:
                freed += tree_bytes(path)
                shutil.rmtree(path, ignore_errors=True)
        self._sync_layers()
        return freed

    async def get_image(self, reference: str) -> StoredImage:
        """Raises RuntimeRefused where it is not on this node, or damaged."""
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

    async def unpack_layers(self, image: StoredImage) -> list[Path]:
        """The unpacked layers, lowest first. Raises RuntimeRefused where one is damaged."""
        paths: list[Path] = []
        for blob, diff_id in zip(image.layers, image.diff_ids, strict=True):
            path = self._layers / layer_name(diff_id)
            async with self._unpacking.setdefault(diff_id, asyncio.Lock()):
                if not await asyncio.to_thread(self._is_intact, path):
                    await self._unpack_layer(blob, diff_id, path)
            paths.append(path)
        return paths

    def _is_intact(self, layer: Path) -> bool:
        """A power cut may have left names of files whose content never came."""
        marks = [mark for mark in self._list_marks() if mark.stem == layer.name]
        if any(mark.suffix != f".{boot_id()}" for mark in marks):
            if layer.is_dir():
                shutil.rmtree(layer)
            for mark in marks:
                mark.unlink()
        return layer.is_dir()

    def _list_marks(self) -> list[Path]:
        return list(self._unsynced.iterdir()) if self._unsynced.is_dir() else []

    def _sync_layers(self) -> None:
        """What was unpacked a while ago is on the disk from now on."""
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
            mark.unlink()

    async def _unpack_layer(self, blob: str, diff_id: str, path: Path) -> None:
        fresh = path.with_name(f"{path.name}{TEMP_SUFFIX}")
        await asyncio.to_thread(shutil.rmtree, fresh, ignore_errors=True)
        fresh.mkdir(parents=True, mode=0o755)
        source = await asyncio.to_thread(self._layout.blob_path(blob).open, "rb")
        try:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-I", "-S", unpack.__file__, str(fresh),
                str(await asyncio.to_thread(reserve_bytes, fresh)),
                stdin=source, stdout=PIPE, stderr=PIPE,
            )  # fmt: skip
            try:
                out, err = await process.communicate()
            finally:
                if process.returncode is None:  # nobody waits for it any more
                    process.kill()
                    await process.wait()
        finally:
            source.close()
        found = f"sha256:{out.decode().strip()}"
        if process.returncode != 0 or found != diff_id:
            await asyncio.to_thread(shutil.rmtree, fresh, ignore_errors=True)
            said = err.decode(errors="replace").strip().splitlines()
            why = said[-1] if said else f"its digest is {found}"
            why = f"cannot unpack image layer {diff_id}: {why}"
            if process.returncode == unpack.NO_ROOM:
                raise RuntimeFailed(why)
            raise RuntimeRefused(why, "image")
        # Names come to the disk in the order in which they are made.
        self._unsynced.mkdir(exist_ok=True)
        (self._unsynced / f"{path.name}.{boot_id()}").touch()
        fresh.rename(path)
