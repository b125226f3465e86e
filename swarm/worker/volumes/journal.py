"""The changes that an install makes on disk. Each can be repeated and undone after a crash."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import NamedTuple

from swarm.host.disk import fsync_folder
from swarm.worker.runtime.oci.rootfs import sync_file_system
from swarm.worker.volumes.changes import COPY, VOLUME
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.passes import RSYNC_FLAGS
from swarm.worker.volumes.places import SPARE_PREFIX, is_top
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.sandbox import Sandbox

_CLEAR_FIRST = (
    f"find {COPY} -mindepth 1 -maxdepth 1 ! -name '{SPARE_PREFIX}*' -exec rm -rf {{}} + "
    '&& exec "$@"'
)


class Rename(NamedTuple):
    source: str
    target: str
    # The inode says after a crash whether the folder has been renamed already.
    inode: int

    @classmethod
    def plan(cls, source: Path, target: Path) -> Rename:
        return cls(str(source), str(target), source.lstat().st_ino)

    def is_at(self, path: str) -> bool:
        return os.path.lexists(path) and os.lstat(path).st_ino == self.inode

    def perform(self) -> None:
        source, target = Path(self.source), Path(self.target)
        if self.is_at(self.source):
            source.rename(target)
            fsync_folder(target.parent)
            fsync_folder(source.parent)

    def undo(self) -> None:
        Rename(self.target, self.source, self.inode).perform()


class Refill(NamedTuple):
    """Replaces the files in a mount point, because a mount point can't be renamed."""

    source: str
    target: str
    # The kept copy of the former files. If it is missing, the target has these files.
    kept: str

    async def fill_from(self, source: str) -> None:
        if not await asyncio.to_thread(is_top, Path(self.target)):
            raise StepFailed(f"A restore needs the disk at {self.target}. Mount it again.")
        # The old files must fit again, even if they leave less than the disk's reserve.
        await copy_folder(Path(source), Path(self.target), fills=[])


@dataclass(slots=True)
class Journal:
    # These two map each volume to what it needs if it has to be created.
    labels: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    options: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    # The volumes that the node didn't have.
    created: list[str] = field(default_factory=list[str])
    renames: list[Rename] = field(default_factory=list[Rename])
    refills: list[Refill] = field(default_factory=list[Refill])

    @classmethod
    def read(cls, path: Path) -> Journal:
        journal = cls(**json.loads(path.read_text()))
        journal.renames = [*map(Rename._make, journal.renames)]
        journal.refills = [*map(Refill._make, journal.refills)]
        return journal

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    def can_undo(self) -> bool:
        """Return False if one of the folders has been deleted or moved since."""
        return all(one.is_at(one.source) or one.is_at(one.target) for one in self.renames)

    async def perform(self) -> None:
        for rename in self.renames:
            await asyncio.to_thread(rename.perform)
        for refill in self.refills:
            await refill.fill_from(refill.source)

    async def undo(self) -> None:
        for refill in self.refills:
            if os.path.lexists(refill.kept):  # noqa: ASYNC240
                await refill.fill_from(refill.kept)
        for rename in reversed(self.renames):
            await asyncio.to_thread(rename.undo)


async def copy_folder(source: Path, target: Path, *, fills: Sequence[Path]) -> None:
    """Replace the files in `target` durably with those in `source`. See Sandbox for `fills`."""
    sandbox = Sandbox({VOLUME: source}, {COPY: target}, fills=fills, is_urgent=True)
    rsync = [find_program("rsync"), *RSYNC_FLAGS, f"--exclude=/{SPARE_PREFIX}*"]
    command = ["sh", "-c", _CLEAR_FIRST, "sh", *rsync, f"{VOLUME}/", f"{COPY}/"]
    exit_code, errors = await sandbox.run(command)
    if exit_code:
        reason = errors[0] if errors else f"exit code {exit_code}"
        raise StepFailed(f"Can't copy {source} to {target}: {reason}")
    await asyncio.to_thread(sync_file_system, target)
