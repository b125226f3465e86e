"""Freezes volumes at one instant, with btrfs or with a copy and a short pause of their tasks.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import time
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Mapping,
)
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from swarm.host.background import cancel_and_wait
from swarm.images.room import is_disk_full_error, room_bytes
from swarm.model.quantities import human_size
from swarm.model.volumes import FILE_IN_VOLUME, describe_volume
from swarm.worker.runtime.mounts import file_system_type
from swarm.worker.runtime.pauses import PauseFailed, Pauses
from swarm.worker.volumes.copying.passes import (
    RSYNC_FLAGS,
    VolumeSize,
    finish_pass,
    list_changes,
    measure_volume,
    mount_as_volume,
    unsettle_volume,
)
from swarm.worker.volumes.copying.rsync import PARTIAL_CODES
from swarm.worker.volumes.copying.scratch import report_growth, temporary_path
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.pool.held_space import HeldSpace, SpaceNeeded
from swarm.worker.volumes.pool.pool import Pool
from swarm.worker.volumes.sandbox import DiskFull, Sandbox, explain_no_space
from swarm.worker.volumes.sandboxed.changes import COPY, VOLUME
from swarm.worker.volumes.store import entry_name

_Result = TypeVar("_Result")
_CLONING_FILE_SYSTEMS = ("xfs", "btrfs")
_NO_COPY_HINT = (
    "With the label swarm.snapshot.max-pause=0, a backup needs no second copy. That is fine for "
    "files such as photos, but never for a database. The label swarm.backup.exclude leaves a "
    "volume or folder out."
)


class Snapshot(NamedTuple):
    folder_by_volume: Mapping[str, Path]
    taken_at_ns: int
    paused_ns: int = 0
    # The sizes of the folders whose files keep their inodes and ctimes from snapshot to snapshot.
    size_by_stable_volume: Mapping[str, VolumeSize] = {}
    # It is set if the snapshot shares its blocks with the volumes.
    held: HeldSpace | None = None

    async def guard(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Do work that reads the snapshot. Raise StepFailed if the tasks need its space first."""
        return await (self.held.run_until_needed(work) if self.held else work)


@dataclass(frozen=True, slots=True)
class CopyDriver:
    """Copies the volumes into the folder `work`, which works on every file system."""

    work: Path
    pauses: Pauses
    progress: ReportProgress
    # This runs while the tasks are paused.
    while_paused: Callable[[], Awaitable[None]] | None = None

    @asynccontextmanager
    async def open_snapshot(
        self, folder_by_volume: Mapping[str, Path], max_pause_s: float
    ) -> AsyncGenerator[Snapshot]:
        """Provide the volumes as killing all tasks at one instant would leave them.

        The snapshot is deleted after the block. Raise StepFailed.
        """
        async with temporary_path(self.work / "snapshot") as into:
            async with self._watch_room(folder_by_volume.values()):
                snapshot = await take_snapshot(
                    folder_by_volume, into, self.pauses, max_pause_s, self.while_paused
                )
            yield snapshot

    @asynccontextmanager
    async def _watch_room(self, folders: Collection[Path]) -> AsyncGenerator[None]:
        """Check that a snapshot fits, and report its progress during the block."""
        used_bytes = sum([(await measure_volume(folder)).used_bytes for folder in folders])
        if used_bytes > (room := room_bytes(self.work)) and not _may_clone(folders, self.work):
            raise StepFailed(
                f"The snapshot needs {human_size(used_bytes)}, but the node's disk has room for "
                f"only {human_size(room)}. {_NO_COPY_HINT}"
            )
        try:
            async with report_growth(self.work, "taking a snapshot", used_bytes, self.progress):
                yield
        except StepFailed as error:
            if isinstance(error, DiskFull) or is_disk_full_error(error):
                text = f"The node's disk is too full for a copy. {_NO_COPY_HINT}"
                raise StepFailed(text) from None
            raise


@dataclass(frozen=True, slots=True)
class PoolDriver:
    """Takes a btrfs snapshot of the subvolume `live`. `copier` gets the volumes not in `names`."""

    pool: Pool
    live: Path
    names: Collection[str]
    copier: CopyDriver

    @asynccontextmanager
    async def open_snapshot(
        self, folder_by_volume: Mapping[str, Path], max_pause_s: float
    ) -> AsyncGenerator[Snapshot]:
        outside = {n: f for n, f in folder_by_volume.items() if n not in self.names}
        frozen = self.pool.name_temporary()
        freeze = partial(self.pool.take_snapshot, self.live, frozen, read_only=False)
        async with AsyncExitStack() as held:
            held.push_async_exit(self._reclaim_if_needed)
            held.push_async_callback(self.pool.delete_subvolume, frozen)
            snapshot = Snapshot({}, time.time_ns())
            if outside:
                # The other folders stand still during the pause, so all are from one instant.
                copier = replace(self.copier, while_paused=freeze)
                snapshot = await held.enter_async_context(
                    copier.open_snapshot(outside, max_pause_s)
                )
            else:
                await freeze()
            folders = {
                name: frozen / folder.relative_to(self.live)
                for name, folder in folder_by_volume.items()
                if name not in outside
            }
            sizes = {n: await unsettle_volume(f, snapshot.taken_at_ns) for n, f in folders.items()}
            yield snapshot._replace(
                folder_by_volume={**snapshot.folder_by_volume, **folders},
                size_by_stable_volume=sizes,
                held=HeldSpace(self.pool.root, self.live, frozen),
            )

    async def _reclaim_if_needed(self, _kind: object, error: object, _traceback: object) -> None:
        if isinstance(error, SpaceNeeded):
            await self.pool.reclaim_space()


def _may_clone(folders: Iterable[Path], work: Path) -> bool:
    """Return True if copies in `work` may share their blocks with one of the folders."""
    return file_system_type(work.resolve()) in _CLONING_FILE_SYSTEMS and any(
        folder.stat().st_dev == work.stat().st_dev for folder in folders
    )


@dataclass(frozen=True, slots=True)
class FolderCopy:
    """Makes `folder` a copy of `volume`. The folder `work` remembers what a pass has seen."""

    name: str
    volume: Path
    folder: Path
    work: Path

    @property
    def result(self) -> Path:
        return self.folder / FILE_IN_VOLUME if self.volume.is_file() else self.folder

    async def make_pass(self, *, is_last: bool) -> None:
        await list_changes(self.volume, self.work, is_last=is_last, copy=self.folder)
        sandbox = Sandbox(
            mount_as_volume(self.volume),
            {COPY: self.folder},
            fills=[self.folder],
            is_urgent=is_last,
        )
        # In the first pass, rsync would copy a clone again whose file has changed since.
        flags = (*RSYNC_FLAGS, *(() if is_last else ["--ignore-existing"]))
        exit_code, errors = await sandbox.run(["rsync", *flags, f"{VOLUME}/", f"{COPY}/"])
        if any(os.strerror(errno.ENOSPC) in line for line in errors):
            raise explain_no_space(self.folder, "\n".join(errors))
        if exit_code and (is_last or exit_code not in PARTIAL_CODES):
            raise StepFailed(f"Can't copy {describe_volume(self.name)}: {errors[0]}")
        # A file that rsync has skipped has no copy, so the last pass makes one.
        finish_pass(self.work)


async def take_snapshot(
    folder_by_volume: Mapping[str, Path],
    into: Path,
    pauses: Pauses,
    max_pause_s: float,
    while_paused: Callable[[], Awaitable[None]] | None = None,
) -> Snapshot:
    """Copy the volumes into the new folder `into`, which the caller must delete in any case.

    The copies hold what killing all tasks at one instant would leave. Otherwise raise StepFailed.
    """
    await asyncio.to_thread(into.mkdir, mode=0o700)
    copies = [
        FolderCopy(
            name, volume, into / "copies" / entry_name(name), into / "work" / entry_name(name)
        )
        for name, volume in folder_by_volume.items()
    ]
    for copy in copies:
        copy.folder.mkdir(parents=True)
        copy.work.mkdir(parents=True)
        await copy.make_pass(is_last=False)
    try:
        async with pauses.pause_writers(folder_by_volume, max_pause_s) as pause:
            taken_at_ns = time.time_ns()
            if while_paused:
                await while_paused()
            # The pass continues after the pause has expired, to find out how long it takes.
            failure = await _make_last_passes(copies)
            is_late = not pause.remaining_s
    except PauseFailed as error:
        raise StepFailed(str(error)) from None
    if is_late:
        raise StepFailed(
            f"The snapshot needs a pause of {pause.seconds:.1f} s, but the tasks were resumed "
            f"after {max_pause_s:g} s. Set the label swarm.snapshot.max-pause="
            f"{math.ceil(2 * pause.seconds)}s, or keep the volumes on XFS or btrfs. You can also "
            "write a dump with swarm.snapshot.before, and set swarm.snapshot.max-pause=0."
        )
    if failure is not None:
        raise failure
    folders = {copy.name: copy.result for copy in copies}
    return Snapshot(folders, taken_at_ns, int(pause.seconds * 1e9))


async def _make_last_passes(copies: list[FolderCopy]) -> StepFailed | None:
    passes = [asyncio.create_task(copy.make_pass(is_last=True)) for copy in copies]
    try:
        await asyncio.gather(*passes)
    except StepFailed as error:
        return error
    finally:
        await cancel_and_wait(*passes)
    return None
