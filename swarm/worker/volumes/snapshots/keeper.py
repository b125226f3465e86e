"""Performs the agent's effects for snapshots, and measures the room that they leave."""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from collections.abc import Callable
from contextlib import suppress

from swarm.host.background import cancel_and_wait
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.runtime.pauses import PauseFailed, Pauses
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.pool import plan_poll_s
from swarm.worker.volumes.pool.pool_file import measure_usable_bytes
from swarm.worker.volumes.store import Store, check_no_nested, list_volumes

log = logging.getLogger(__name__)

_SAMPLE_S_MIN = 0.1
_RETRY_S = 2.0  # A release may be waiting for the pool.
# A pause is better than a failed write, but must be much shorter than clients' timeouts.
_PAUSE_S_MAX = 10.0
# A smaller change of the room isn't worth an event.
_CHANGE_BYTES_MIN = 4 << 20


class SnapshotKeeper:
    def __init__(
        self, store: Store, pauses: Pauses, deliver: Callable[[events.Event], None]
    ) -> None:
        self._store = store
        self._pauses = pauses
        self._pool = store.pool
        self._snapshots = store.snapshots
        self._snapshots.deliver = self._deliver = deliver
        self._reported_bytes: int | None = None

    async def watch(self) -> None:
        """Deliver SnapshotsListed once the pool can be read, and then PoolMeasured."""
        self._snapshots.report()
        while True:
            pause_s = _RETRY_S
            with suppress(StepFailed, OSError):  # The pool's own check reports its errors.
                await self._snapshots.load()
                await self._pool.wait_until_opened()
                pause_s = max(_SAMPLE_S_MIN, plan_poll_s(await self._report_room()))
            await asyncio.sleep(pause_s)

    async def _report_room(self) -> int:
        room = await asyncio.to_thread(self._measure_room)
        known = self._reported_bytes
        if known is None or abs(room.free - known) >= _CHANGE_BYTES_MIN:
            self._reported_bytes = room.free
            self._deliver(events.PoolMeasured(room))
        return room.free

    def _measure_room(self) -> events.Supply:
        disk = self._store.root if self._pool.file.is_in_use else self._pool.root
        return events.Supply(measure_usable_bytes(self._pool.root), shutil.disk_usage(disk).total)

    async def perform_effect(self, effect: effects.SnapshotEffect) -> None:
        error = ""
        try:
            if isinstance(effect, effects.TakeSnapshot):
                await self._take(effect)
            else:
                await self._delete(effect)
        except Exception as failure:
            error = describe_failure(failure)
        if isinstance(effect, effects.TakeSnapshot):
            self._deliver(events.SnapshotEnded(effect.snapshot.dataset_id, error))
        else:
            self._deliver(events.SnapshotsDeleted(error))

    async def _take(self, take: effects.TakeSnapshot) -> None:
        record, live = copy_with(take.snapshot), self._pool.live_of(take.generation_id)
        async with self._snapshots.hold(record.dataset_id) as kept_ids:
            folder = await self._pool.make_copies_folder(record.dataset_id)
            if take.unless_like_id in kept_ids:
                await self._pool.sync()
                last = folder / take.unless_like_id
                if await asyncio.to_thread(btrfs.has_same_changes, live, last):
                    return
            await asyncio.to_thread(check_no_nested, live)
            # A crash may have left the subvolume without its record.
            await self._pool.delete_subvolume(path := folder / record.id)
            try:
                await self._pool.take_snapshot(live, path, read_only=True)
                # `--at` promises that the snapshot has no later write.
                record.taken_at_ns = time.time_ns()
                record.volumes[:] = await finish_in_thread(list_volumes, path)
                await self._snapshots.add_record(record)
            except Exception:
                await self._pool.delete_subvolume(path)
                raise

    async def _delete(self, deletion: effects.DeleteSnapshots) -> None:
        freeing = asyncio.create_task(self._free(deletion))
        try:
            if volumes := deletion.paused_volumes:
                log.warning("The disk is about to fill, so tasks wait until snapshots are freed.")
                with suppress(PauseFailed):
                    async with self._pauses.pause_writers(volumes, _PAUSE_S_MAX):
                        await asyncio.wait([freeing])
            await freeing
        finally:
            await cancel_and_wait(freeing)

    async def _free(self, deletion: effects.DeleteSnapshots) -> None:
        await self._snapshots.delete(deletion.snapshots, is_wanted=deletion.are_obsolete)
        if deletion.frees_space:
            await self._pool.reclaim_all_space()
            await self._report_room()


async def free_spare_snapshots(inventory: Inventory) -> bool:
    """Delete the older half of the snapshots that no rollback needs. Return False without any."""
    if spare := inventory.agent.list_spare_snapshots():
        await inventory.store.snapshots.delete(spare[: (len(spare) + 1) // 2])
        await inventory.store.pool.reclaim_all_space()
    return bool(spare)
