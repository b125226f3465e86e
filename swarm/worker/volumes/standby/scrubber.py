"""Scrubs the node's pool, and reports which copies and generations are damaged.

See docs/design/data.md.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from swarm.host.background import cancel_and_wait
from swarm.host.disk import NoSpaceError
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.worker.core import events
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.sandbox import Sandbox, python_command
from swarm.worker.volumes.sandboxed import damage
from swarm.worker.volumes.standby.copies import CopyStore
from swarm.worker.volumes.store import name_file

log = logging.getLogger(__name__)

_PERIOD_S = 7 * 24 * 3600.0  # A scrub reads all of the pool's data.
_POLL_S = 10.0
# Until the damage is gone, scrubs repeat after this time, so that its problem ends by itself.
_RETRY_S = 60.0
# A scrub's result counts for this many times its duration. So a drain of many stacks needs one.
_REST_FACTOR = 10


class Scrubber:
    def __init__(
        self, copies: CopyStore, inventory: Inventory, deliver: Callable[[events.Event], None]
    ) -> None:
        self._copies = copies
        self._pool = copies.pool
        self._inventory = inventory
        self._deliver = deliver
        self._latest: asyncio.Task[str] | None = None
        self._rests_until = 0.0
        self._has_damage = False

    async def watch(self) -> None:
        """Scrub once a week, and after btrfs has counted an error, until cancelled."""
        while True:
            await asyncio.sleep(_POLL_S)
            with suppress(OSError):  # The pool's own check reports its errors.
                if self._pool.file.is_mounted and await asyncio.to_thread(self._is_due):
                    await asyncio.wait([self.start_scrub()])
                    await asyncio.sleep(_RETRY_S)

    def _is_due(self) -> bool:
        scrubbed_at, error_count = self._pool.read_clean_scrub()
        is_recent = abs(time.time() - scrubbed_at) < _PERIOD_S
        has_errors = btrfs.count_errors(self._pool.root) != error_count
        return self._has_damage or has_errors or not is_recent

    def start_scrub(self) -> asyncio.Task[str]:
        """Start a scrub, unless one is running or recent. Its task returns an error or ""."""
        if self._latest is None or (self._latest.done() and time.monotonic() >= self._rests_until):
            self._latest = asyncio.create_task(self._scrub())
        return self._latest

    async def close(self) -> None:
        await cancel_and_wait(self._latest)

    async def _scrub(self) -> str:
        started_at = time.monotonic()
        try:
            await self._pool.open()
            await self._report_damage(is_clean=await self._run_scrub())
        except Exception as error:
            log.warning("%s", text := f"The btrfs pool can't be checked. {describe_failure(error)}")
            return text
        self._rests_until = time.monotonic() + _REST_FACTOR * (time.monotonic() - started_at)
        return ""

    async def _run_scrub(self) -> bool:
        """Return True if the scrub has read everything, and no damage remains."""
        root = self._pool.root
        sandbox = Sandbox(
            writable={damage.FOLDER: root}, may_idle=True, admin_ioctls=btrfs.SCRUB_IOCTLS
        )
        running = asyncio.create_task(sandbox.run(python_command(damage.__name__)))
        try:
            exit_code, errors = await asyncio.shield(running)
        finally:
            if not running.done():  # No signal ends a scrub on older kernels.
                await uninterrupted(_cancel_scrub(root, running))
        if exit_code:
            log.warning("A scrub of the btrfs pool has failed: %s", errors[-1])
        return not exit_code

    async def _report_damage(self, *, is_clean: bool) -> None:
        store, agent = self._inventory.store, self._inventory.agent
        has_damaged_copy = False
        # Copies come first, because a failover may be about to use one.
        for row in () if is_clean else await asyncio.to_thread(self._copies.list_datasets):
            has_damaged_copy |= await self._check_copy(row.id)
        file_by_generation_id: dict[str, str] = {}
        for key in () if is_clean else list(filter(store.is_pooled, agent.datasets)):
            if path := await self._find_damaged_file(self._pool.live_of(key)):
                file_by_generation_id[key] = path
        if file_by_generation_id or self._has_damage:
            self._deliver(events.PoolScrubbed(file_by_generation_id))
        self._has_damage = has_damaged_copy or bool(file_by_generation_id)
        if not self._has_damage:
            with suppress(NoSpaceError):
                await finish_in_thread(self._pool.record_clean_scrub)

    async def _check_copy(self, dataset_id: str) -> bool:
        """Return True if the dataset's copy is damaged, and record that."""
        record = await asyncio.to_thread(self._copies.peek_record, dataset_id)
        if record.copy.is_damaged or not record.copy.label.generation_id:
            return record.copy.is_damaged
        path = await self._find_damaged_file(self._pool.copies_of(dataset_id) / record.snapshot)
        if path:
            log.warning("The file %s is damaged in a standby's copy.", path)
            await self._copies.mark_damaged(dataset_id)
        return bool(path)

    async def _find_damaged_file(self, subvolume: Path) -> str:
        # A new snapshot stands still, and the kernel has none of its files in the cache.
        frozen, lines = self._pool.name_temporary(), list[bytes]()
        try:
            await self._pool.take_snapshot(subvolume, frozen, read_only=False)
            command = python_command(damage.__name__, "read")
            sandbox = Sandbox(read_only={damage.FOLDER: frozen})
            exit_code, errors = await sandbox.run(command, on_output=lines.append, what="A check")
        finally:
            await self._pool.delete_subvolume(frozen)
        if exit_code:
            raise StepFailed(errors[-1])
        return name_file(b"".join(lines).removeprefix(b"/"))


async def _cancel_scrub(root: Path, running: asyncio.Task[object]) -> None:
    with suppress(OSError):  # It may not have begun.
        await asyncio.to_thread(btrfs.cancel_scrub, root)
    await cancel_and_wait(running)
