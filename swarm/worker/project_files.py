"""Gives tasks the files of their Compose project, so that runtimes see only ordinary mounts."""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from weakref import WeakValueDictionary

from swarm import api
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import ImageDamaged
from swarm.model.stacks.project_files import (
    COPY_FOLDER,
    list_files_images,
    map_copied_images,
)
from swarm.model.volumes import clean_path, is_inside, paths_below
from swarm.worker.images import file_trees
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused, TaskRun
from swarm.worker.runtime.mounts import make_volume_folders
from swarm.worker.volumes.file_changes import FollowedVolume
from swarm.worker.volumes.following import copy_changes


class ProjectFiles:
    """`convert` gets a volume's name and files after each copy. It may raise ValueError."""

    def __init__(self, images: NodeImages, convert: Callable[[str, FollowedVolume], None]) -> None:
        self._images, self._convert = images, convert
        self._tasks = file_trees.folder_of(images.store.layout) / "tasks"
        self._unpacking = asyncio.Lock()
        # A container can make the copy into its volume slow, so each volume has its own lock.
        self._lock_by_volume = WeakValueDictionary[str, asyncio.Lock]()

    async def provide(self, run: TaskRun) -> TaskRun:
        """Fill the task's volumes, and return it with bind mounts in the place of its images.

        Raise RuntimeRefused or RuntimeFailed.
        """
        if not list_files_images(run.container):
            return run
        files = [file for file in run.files if not is_inside(file.target, COPY_FOLDER)]
        for name in map_copied_images(run.container):
            if name not in run.kept_volumes:
                await self.copy(run, name)
        mounts = [
            await self._link(run, mount, number) if mount.type == api.MOUNT_TYPE_IMAGE else mount
            for number, mount in enumerate(run.container.mounts)
            if not is_inside(mount.target, COPY_FOLDER)
        ]
        return replace(run.with_mounts(mounts), files=tuple(files))

    async def copy(self, run: TaskRun, name: str) -> None:
        """Give a volume the task's version of its files. Raise as `provide` does."""
        if name not in run.folder_by_volume:
            raise RuntimeRefused(
                f"The volume {name} can't get the project's files, because it is shared or has "
                "options. Mount the path with :ro, or use a named volume.",
                "mounts",
            )
        mount = map_copied_images(run.container)[name]
        tree = await self._read_tree(mount.source)
        data = {posixpath.relpath(file.target, mount.target): file.data for file in run.files}
        async with self._lock_by_volume.setdefault(name, asyncio.Lock()):
            try:
                await finish_in_thread(make_volume_folders, run)
                folder = run.folder_by_volume[name]
                volume = await finish_in_thread(copy_changes, folder, tree, data)
                await finish_in_thread(self._convert, name, volume)
            except ValueError as error:
                raise RuntimeRefused(
                    f"The volume {name} can't be used. {error}", "mounts"
                ) from None
            except OSError as error:
                why = error.strerror or error
                raise RuntimeFailed(f"cannot copy files into volume {name}: {why}") from None

    async def remove(self, task_id: str) -> None:
        """Delete the folders of a task that has no container."""
        if (folder := self._tasks / task_id).exists():
            await finish_in_thread(remove_tree, folder)

    async def _link(self, run: TaskRun, mount: api.Mount, number: int) -> api.Mount:
        tree, top = await self._read_tree(mount.source), clean_path(mount.target)
        files = paths_below((file.target for file in run.files), top)
        folders = paths_below((clean_path(one.target) for one in run.container.mounts), top)
        inside = [(posixpath.relpath(path, top), path in files) for path in (*files, *folders)]
        folder = self._tasks / run.task_id / str(number)

        def link() -> Path:
            remove_tree(folder)  # An earlier agent may have left a part of it.
            return file_trees.link_tree(tree, folder, inside)

        try:
            source = await finish_in_thread(link)
        except OSError as error:
            raise RuntimeFailed(f"cannot provide {mount.target}: {error.strerror}") from None
        return api.Mount(source=str(source), target=mount.target, read_only=True)

    async def _read_tree(self, reference: str) -> file_trees.Tree:
        image_id, store = reference.partition("@")[2], self._images.store
        await self._images.fetcher.ensure_image(image_id)

        def read() -> file_trees.Tree:
            image = store.layout.read_image(store.get_descriptor(image_id))
            return file_trees.read_tree(store.layout, image)

        try:
            async with self._unpacking:
                return await finish_in_thread(read)
        except (ImageDamaged, ValueError) as error:
            raise RuntimeRefused(
                f"The image {reference} can't be used: {error}", "mounts"
            ) from None
        except OSError as error:
            raise RuntimeFailed(f"cannot unpack {reference}: {error.strerror}") from None
