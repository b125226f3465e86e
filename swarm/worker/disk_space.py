"""Measure what uses this node's disk, and free space on request or when the disk fills up."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm import api
from swarm.host.disk_usage import read_disks
from swarm.model.images.reference import is_demo
from swarm.model.limits import FROM_NODE
from swarm.model.quantities import human_size
from swarm.model.services.containers import container_name_of
from swarm.model.text import truncate_id
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.core import events
from swarm.worker.core.machine import cleanup, disk_items
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.images.engine import image_engine
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.builtin_images.probe import PROBE_REFERENCE
from swarm.worker.runtime.driver import LocalImage, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.snapshots.keeper import free_spare_snapshots

log = logging.getLogger(__name__)

_CHECK_INTERVAL_S = 5.0
# A disk can stay full for days, and each cleanup asks the leader and measures the stopped tasks.
_CLEANUP_INTERVAL_S = 20.0
# A task that takes longer to remove keeps its image until the next cleanup.
_TASK_REMOVAL_S = 60.0
_TASK_REMOVAL_POLL_S = 0.1
# If a measurement ends after its caller has given up, it waits this long for the next caller.
_UNREAD_USAGE_S = 120.0


class DiskSpace:
    """Measures and cleans the disks that hold `state_dir` and the runtime's files."""

    def __init__(
        self,
        state_dir: Path,
        runtime: Runtime,
        images: NodeImages,
        builder: NodeBuilder,
        inventory: Inventory,
        tasks: Mapping[str, TaskStateMachine],
        deliver: Callable[[events.Event], None],
        threshold_percent: Callable[[], int],
        log_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        self._state_dir = state_dir
        self._runtime = runtime
        self._engine = image_engine(runtime)
        self._images = images
        self._builder = builder
        self._inventory = inventory
        self._machine_by_id = tasks
        self._deliver = deliver
        self._threshold_percent = threshold_percent
        self._log_bytes = log_bytes
        self._cleaning = asyncio.Lock()
        self._measuring: asyncio.Task[api.NodeDiskUsage] | None = None

    async def measure(self) -> api.NodeDiskUsage:
        """Return what uses the disk. Callers share one measurement, because it reads every file."""
        if self._measuring is None:
            self._measuring = asyncio.create_task(self._measure_items())
            self._measuring.add_done_callback(
                lambda done: done.get_loop().call_later(_UNREAD_USAGE_S, self._forget_usage, done)
            )
        measuring = self._measuring
        await asyncio.wait([measuring])
        self._forget_usage(measuring)
        return measuring.result()

    def _forget_usage(self, measuring: asyncio.Task[api.NodeDiskUsage]) -> None:
        if self._measuring is measuring:
            self._measuring = None

    async def _measure_items(self) -> api.NodeDiskUsage:
        runtime, machines = self._runtime, list(self._machine_by_id.values())
        try:
            storage = await runtime.measure_storage()
            spaces = await runtime.measure_tasks([machine.id for machine in machines])
            parts = [await self._images.store.measure_blobs(), storage.parts_by_image]
            cache_bytes = storage.build_cache_bytes + await self._builder.measure_folder()
            images, volumes = await self._list_images(), await self._inventory.list_volumes()
            bytes_by_volume, older = await asyncio.to_thread(self._inventory.measure_space)
            disks = await self._read_disks()
        except (RuntimeFailed, RuntimeRefused, OSError) as error:
            return api.NodeDiskUsage(error=str(error))
        items = [
            *disk_items.image_items(images, parts, machines),
            *disk_items.container_items(machines, spaces),
            *disk_items.volume_items(
                volumes, {**storage.bytes_by_volume, **bytes_by_volume}, machines
            ),
            *older,
        ]
        if cache_bytes:
            items.append(api.DiskItem(kind=api.DISK_ITEM_KIND_BUILD_CACHE, size_bytes=cache_bytes))
        if log_bytes := self._log_bytes():
            kind = api.DISK_ITEM_KIND_LOGS
            items.append(api.DiskItem(kind=kind, size_bytes=log_bytes, in_use=True))
        items.sort(key=lambda item: -item.size_bytes)
        return api.NodeDiskUsage(disks=disks, items=items[: FROM_NODE.items])

    async def _read_disks(self) -> list[api.Disk]:
        folders, pool = [self._state_dir, *self._runtime.data_folders], self._inventory.store.pool
        return await asyncio.to_thread(lambda: read_disks(folders, pool.file.measure_spare()))

    async def _list_images(self) -> list[LocalImage]:
        stored = await self._images.store.list_images()
        return [*stored, *(await self._engine.list_added() if self._engine else ())]

    async def prune(self, request: api.PruneNodeRequest) -> int:
        """Do this node's part of `image prune`, and return the bytes freed."""
        freed = await self._images.finish_removal(request.image_ids)
        if request.caches:
            freed += await self._images.store.prune()
            freed += await self._builder.prune()
        images = await self._list_images()
        leftovers = cleanup.choose_leftovers(images, pulled=request.all)
        freed += (await self._remove_images(leftovers, images))[1]
        return freed + await self._runtime.images.prune()

    async def free_for_image(self) -> bool:
        """Shrink the pool, clean up if that is on, or delete snapshots. Return True after any."""
        if await self._inventory.store.pool.give_way():
            return True
        is_on = self._threshold_percent() < 100
        if is_on and await self._clean_up("A new image doesn't fit"):
            return True
        return await free_spare_snapshots(self._inventory)

    async def watch(self) -> None:
        """Clean up whenever a disk is fuller than the threshold, until cancelled."""
        with suppress(RuntimeFailed):
            await self._runtime.ping()  # This finds the runtime's folders.
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            used_percent = max((disk.used_percent for disk in await self._read_disks()), default=0)
            if used_percent > self._threshold_percent():
                await self._clean_up(f"The disk is {used_percent}% full")
                await asyncio.sleep(_CLEANUP_INTERVAL_S - _CHECK_INTERVAL_S)

    async def _clean_up(self, reason: str) -> bool:
        """Remove what nothing needs, and return True if an image was among it."""
        async with self._cleaning:
            return await self._remove_unneeded(reason)

    async def _remove_unneeded(self, reason: str) -> bool:
        """Remove images last, because tasks and builds hold on to them."""

        def report(what: Sequence[str], freed_bytes: int) -> None:
            if what:
                log.info("%s. Removed %s (%s).", reason, ", ".join(what), human_size(freed_bytes))

        images: list[LocalImage] = []
        removed: list[LocalImage] = []
        answer = api.ReleaseImagesResponse()
        with _log_failure("the build cache"):
            freed = await self._builder.prune()
            report(["the build cache"] if freed else [], freed)
        with _log_failure("images"):
            images = await self._list_images()
            keys = {key for image in images for key in cleanup.keys_of(image, images)}
            keys |= cleanup.held_keys(self._machine_by_id.values())
            answer = await self._images.release(sorted(keys))
        with _log_failure("the files of stopped tasks"):
            report(*await self._discard_tasks(set(answer.unneeded)))
        with _log_failure("images"):
            name_by_id = {image.id: next(iter(image.names), "") for image in answer.spare}
            chosen = cleanup.choose_images(images, set(answer.unneeded), name_by_id)
            removed, freed = await self._remove_images(chosen, images)
            freed += await self._images.finish_removal(name_by_id.keys() & {i.id for i in removed})
            freed += await self._runtime.images.prune()
            report([_describe_image(image, name_by_id) for image in removed], freed)
        return bool(removed)

    async def _discard_tasks(self, unneeded: set[str]) -> tuple[list[str], int]:
        """Remove the containers of stopped tasks. Return their descriptions and their size."""
        stopped = {key: one for key, one in self._machine_by_id.items() if one.is_disposable}
        spaces = await self._runtime.measure_tasks(list(stopped))
        unneeded = {key for key in unneeded if not _is_builtin(key)}
        chosen = [stopped[key] for key in cleanup.choose_tasks(stopped.values(), spaces, unneeded)]
        self._deliver(events.DiscardTasks([machine.id for machine in chosen]))
        with suppress(TimeoutError):
            async with asyncio.timeout(_TASK_REMOVAL_S):
                while any(machine.is_being_removed for machine in chosen):  # noqa: ASYNC110
                    await asyncio.sleep(_TASK_REMOVAL_POLL_S)
        gone = [machine for machine in chosen if machine.is_discarded]
        names = [f"the files of task {container_name_of(machine.task)}" for machine in gone]
        return names, sum(spaces[one.id].size_bytes for one in gone if one.id in spaces)

    async def _remove_images(
        self, chosen: Sequence[LocalImage], images: Sequence[LocalImage]
    ) -> tuple[list[LocalImage], int]:
        """Remove the chosen images that no task or service needs. Return them, and the bytes."""
        keys = {key for image in chosen for key in cleanup.keys_of(image, images)}
        async with self._images.pause_tasks(keys), self._builder.pause_builds() as is_idle:
            held = cleanup.held_keys(self._machine_by_id.values()) | self._images.kept_keys
            # The store lists an image once for each of its names, and removes them together.
            held_ids = {one.id for one in images if held & cleanup.keys_of(one, images)}
            free = [
                image
                for image in chosen
                if image.id not in held_ids and not any(map(_is_builtin, image.references))
            ]
            removed = [image for image in free if not image.in_engine]
            freed = await self._images.store.remove_local(removed)
            # A running build may be about to use a base image that it has loaded into the engine.
            if self._engine and is_idle:
                in_engine = [image for image in free if image.in_engine]
                gone, engine_freed = await self._engine.remove_added(in_engine)
                return [*removed, *gone], freed + engine_freed
        return removed, freed


def _is_builtin(reference: str) -> bool:
    """Return True for the small images that a node makes itself, and would only make again."""
    return is_demo(reference) or reference == PROBE_REFERENCE


def _describe_image(image: LocalImage, name_by_id: Mapping[str, str]) -> str:
    name = name_by_id.get(image.id) or next(iter(image.references), "").partition("@")[0]
    place = "Docker's image" if image.in_engine else "image"
    return " ".join(filter(None, [place, name, truncate_id(image.id)]))


@contextmanager
def _log_failure(what: str) -> Generator[None]:
    """Log an error in one step of a cleanup, so that the other steps still free their space."""
    try:
        yield
    except (RuntimeFailed, RuntimeRefused, OSError) as error:
        log.warning("The disk is nearly full, but %s can't be removed: %s", what, error)
