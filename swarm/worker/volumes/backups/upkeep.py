"""Checks, repairs and prunes a repository around one backup (docs/design/backups.md)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from swarm import api
from swarm.model.text import join_names
from swarm.worker.volumes.backups.restic import RepositoryDamaged, Restic, TargetFull
from swarm.worker.volumes.outcome import ReportProgress, StepFailed

# A weekly check reads this much of the data, which keeps a bucket's traffic low.
_CHECKED_PERCENT = 5
_PACKS_SHOWN = 2


@dataclass(slots=True)
class Upkeep:
    """Call `check`, `upload` and `finish`, in this order."""

    step: api.BackUpStep | api.BackUpStateStep
    restic: Restic
    progress: ReportProgress
    # A repository that was created for this backup has nothing to check, and nothing to expire.
    is_new: bool = False
    # If True, the upload must read all files, because that heals the older backups too.
    has_found_damage: bool = False
    _result: api.StepResult = field(default_factory=api.StepResult)

    async def check(self) -> None:
        """Find and repair damage. restic would otherwise reuse data that is gone.

        Raise StepFailed if an existing repository can't be opened.
        """
        if self.is_new:
            self._result.checked = True
            return
        percent = 100 if self.step.check_all else _CHECKED_PERCENT * self.step.check
        self.progress("checking the backups", 0, 0)
        try:
            # restic would retry reading a missing pack until we give up, and report no damage.
            await self.restic.check()
            if percent:
                await self.restic.check(percent)
                self._result.checked = True
        except RepositoryDamaged as damage:
            self.has_found_damage = True
            self.progress("repairing the backups", 0, 0)
            with suppress(StepFailed):  # `finish` finds out what remains.
                await self._repair(damage, has_read_all=percent == 100)
        except TargetFull:
            await self._free_space()
        except StepFailed as error:
            await self.restic.list_keys()
            self._result.warning = f"The repository wasn't checked. {error}"

    async def _repair(self, damage: RepositoryDamaged, *, has_read_all: bool) -> None:
        await self.restic.repair_index()
        if (has_read_all and not damage.pack_ids) or not await self.restic.can_salvage():
            return
        try:
            await self.restic.check(100)
        except RepositoryDamaged as remaining:
            if remaining.pack_ids:
                await self.restic.salvage_packs(remaining.pack_ids)

    async def upload(self, run: Callable[[], Awaitable[api.VolumeBackup]]) -> api.VolumeBackup:
        """Run an upload. If the target is full, free some space and try once more."""
        with suppress(TargetFull):
            return await run()
        await self._free_space()
        try:
            return await run()
        except TargetFull:
            # The part that was uploaded would keep other stacks from being backed up.
            with suppress(StepFailed):
                await self._free_space()
            raise

    async def _free_space(self) -> None:
        self.progress("freeing space in the target", 0, 0)
        stored = (one.backup for one in await self.restic.list_stored())
        last = next((one for one in stored if one.id == self.step.last_backup_id), None)
        await self.restic.free_space(last, await self._choose_rules(last) if last else {})

    async def _choose_rules(self, newest: api.VolumeBackup) -> Mapping[str, int]:
        """Return the rules for expiry, or none while older backups have what `newest` lacks."""
        stored = await self.restic.list_stored() if newest.lacks else []
        same = (one.backup for one in stored if one.backup.series == newest.series)
        is_needed = any(name in one.volumes for one in same for name in newest.lacks)
        return {} if is_needed else self.step.keep

    async def finish(self, backup: api.VolumeBackup, shortfall: str = "") -> api.StepResult:
        """Expire old backups, and return the step's result. See `StepResult.shortfall`."""
        result = self._result
        result.backup.CopyFrom(backup)
        result.shortfall = shortfall
        if self.has_found_damage:
            await self._judge_repair(backup)
        # Only the older backups have what this one lacks.
        if not (result.shortfall or self.is_new):
            try:
                self.progress("deleting old backups", 0, 0)
                await self.restic.expire(backup, await self._choose_rules(backup))
            except StepFailed as error:
                result.warning = f"Old backups weren't expired. {error}"
        return result

    async def _judge_repair(self, backup: api.VolumeBackup) -> None:
        restic, result = self.restic, self._result
        self.progress("checking the backups", 0, 0)
        can_salvage = await restic.can_salvage()
        try:
            if can_salvage:
                await restic.salvage_backups()
            await restic.check()  # Most damage shows without reading all the data.
            await restic.check(100)
        except StepFailed as error:
            advice = "" if can_salvage else _advise_without_salvage(error)
            result.damage = f"The repository's check has failed. {error} {advice}".strip()
            try:
                await restic.read_through(backup.id)
            except StepFailed:
                result.shortfall = f"Some of its files can't be read. {result.shortfall}".strip()
        else:
            result.checked = True
            result.warning = (
                "The repository was damaged, and has been repaired. `swarmctl backup ls` shows "
                "whether older backups have lost files."
            )


def _advise_without_salvage(error: StepFailed) -> str:
    advice = "restic 0.17 or later on this node repairs more."
    if not isinstance(error, RepositoryDamaged):
        return ""
    if error.pack_ids:
        paths = join_names([f"data/{key[:2]}/{key}" for key in error.pack_ids], _PACKS_SHOWN)
        return f"{advice} Or move {paths} out of the repository, and back up again."
    return f"Older backups lack some data until they expire. {advice}"
