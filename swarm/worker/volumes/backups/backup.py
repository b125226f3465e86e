"""The step that backs up a dataset (docs/design/backups.md)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from swarm import api
from swarm.model.limits import HANG_TIMEOUT_S, SNAPSHOT_COMMAND_S_MAX
from swarm.model.messages import copy_with
from swarm.model.units import NS_PER_SECOND
from swarm.model.volumes import describe_volume, is_folder
from swarm.worker.runtime.driver import ExecOptions, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.mounts import local_folders
from swarm.worker.volumes.backups.live import LiveUploads, upload_snapshot
from swarm.worker.volumes.backups.restic import Restic
from swarm.worker.volumes.copying.snapshot import CopyDriver, PoolDriver, Snapshot
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.sandbox import printable

_OUTPUT_BYTES_MAX = 300


@dataclass(frozen=True, slots=True)
class Backup:
    step: api.VolumeStep
    restic: Restic
    inventory: Inventory
    runtime: Runtime
    progress: ReportProgress
    warnings: list[str] = field(default_factory=list[str])

    async def run(self, work: Path, hostname: str, uploads: LiveUploads) -> api.StepResult:
        """Take a snapshot below `work`, upload it, and expire old backups. Raise StepFailed."""
        step, restic, progress = self.step.back_up, self.restic, self.progress
        folders = await self._find_folders()
        pool = self.inventory.store.pool
        subvolume = pool.live_of(self.step.generation_id)
        pooled = {n: f for n, f in folders.items() if f.is_relative_to(subvolume)}
        unpaused = step.live_volumes if step.max_pause_ns else folders
        live = {n: f for n, f in folders.items() if n in unpaused and n not in pooled}
        copied = {name: folder for name, folder in folders.items() if name not in live}
        # No task is paused for a backup that can't be uploaded.
        stored_ids = {stored.backup.id for stored in await restic.list_stored()}
        async with AsyncExitStack() as until_upload, AsyncExitStack() as until_snapshot:
            for commands in step.commands:
                # A command may write a dump into a live volume, and delete it afterwards.
                stack = until_upload if self._writes_to(commands.task_id, live) else until_snapshot
                running = _run_commands(commands, self.runtime, self.warnings, progress)
                await stack.enter_async_context(running)
            snapshot = Snapshot({}, time.time_ns())
            if copied:
                driver = CopyDriver(work, self.runtime.pauses, progress)
                if pooled:
                    driver = PoolDriver(pool, subvolume, driver)
                    self._warn_of_nested(await pool.list_nested(subvolume), pooled)
                opening = driver.open_snapshot(copied, step.max_pause_ns / NS_PER_SECOND)
                snapshot = await until_upload.enter_async_context(opening)
            await until_snapshot.aclose()
            backup = copy_with(step.backup, taken_at_ns=snapshot.taken_at_ns, hostname=hostname)
            # With each check, all files are read again.
            parent_ids = () if step.check or step.check_all else stored_ids
            backup = await upload_snapshot(
                restic, snapshot, live, folders, backup, uploads, parent_ids, progress
            )
        result = await expire_and_check(step, restic, backup, progress)
        result.paused_ns = snapshot.paused_ns
        result.warning = " ".join([*self.warnings, result.warning]).strip()
        return result

    async def _find_folders(self) -> dict[str, Path]:
        volumes: list[api.DatasetVolume] = []
        for volume in self.step.volumes:
            is_mount = volume.device and not is_folder(volume.name)
            if is_mount and not await asyncio.to_thread(local_folders, [volume.device]):
                self.warnings.append(
                    f"The {describe_volume(volume.name)} was left out, because {volume.device} is "
                    "no folder on the node's own disk."
                )
            else:
                volumes.append(volume)
        if not (folders := await self.inventory.find_data(self.step.generation_id, volumes)):
            raise StepFailed(" ".join(self.warnings) or "No task has created the volumes yet.")
        return folders

    def _warn_of_nested(self, nested: Collection[Path], folders: Mapping[str, Path]) -> None:
        for name, folder in folders.items():
            if inner := next((path for path in nested if path.is_relative_to(folder)), None):
                self.warnings.append(
                    f"The backup lacks the files in {printable(bytes(inner.relative_to(folder)))} "
                    f"of {describe_volume(name)}, because that is a btrfs subvolume. Replace it "
                    "with a folder."
                )

    def _writes_to(self, task_id: str, names: Collection[str]) -> bool:
        machine = self.inventory.agent.tasks.get(task_id)
        return any(name in names for name in machine.status.data) if machine else bool(names)


async def expire_and_check(
    step: api.BackUpStep | api.BackUpStateStep,
    restic: Restic,
    backup: api.VolumeBackup,
    progress: ReportProgress,
) -> api.StepResult:
    """Look after the repository once a backup is uploaded, and return the step's result."""
    result = api.StepResult(backup=backup)
    try:
        progress("deleting old backups", 0, 0)
        await restic.expire(backup, step.keep)
    except StepFailed as error:
        result.warning = f"Old backups weren't expired. {error}"
    if step.check or step.check_all:
        try:
            progress("checking the backups", 0, 0)
            await restic.check(reads_all=step.check_all)
            result.checked = True
        except StepFailed as error:
            result.damage = f"The repository's check has failed. {error}"
    return result


@asynccontextmanager
async def _run_commands(
    step: api.SnapshotCommands, runtime: Runtime, warnings: list[str], progress: ReportProgress
) -> AsyncGenerator[None]:
    """Run the command `before`, then the block, and then `after` even if either has failed."""
    if not step.task_id:
        if step.before:
            warnings.append(
                f"swarm.snapshot.before of {step.service_name} didn't run, because no task was "
                "running."
            )
        yield
        return

    async def run(label: str, command: str) -> None:
        if command:
            progress(f"running swarm.snapshot.{label}", 0, 0)
            if reason := await _run_in_task(runtime, step.task_id, command):
                raise StepFailed(
                    f"The command in swarm.snapshot.{label} of {step.service_name} has failed "
                    f"({reason})."
                )

    is_cancelled = False
    try:
        await run("before", step.before)
        yield
    except asyncio.CancelledError:
        is_cancelled = True
        raise
    finally:
        try:
            if not is_cancelled:
                await run("after", step.after)
            elif step.after:
                with suppress(RuntimeFailed, RuntimeRefused, TimeoutError):
                    starting = runtime.exec_detached(step.task_id, _in_shell(step.after))
                    await asyncio.wait_for(starting, HANG_TIMEOUT_S)
        except StepFailed as error:
            warnings.append(str(error))


def _in_shell(command: str) -> ExecOptions:
    return ExecOptions(("/bin/sh", "-c", command))


async def _run_in_task(runtime: Runtime, task_id: str, command: str) -> str:
    """Run a shell command, and return "" or the reason why it has failed."""
    errors = b""
    try:
        async with (
            asyncio.timeout(SNAPSHOT_COMMAND_S_MAX),
            AsyncExitStack() as opened,
        ):
            process = await runtime.exec(task_id, _in_shell(command))
            opened.push_async_callback(process.close)
            async for chunk in process.output():
                if chunk.stream == "stderr":
                    errors = (errors + chunk.data)[-_OUTPUT_BYTES_MAX:]
            exit_code = await process.wait()
    except TimeoutError:
        return f"it took more than {SNAPSHOT_COMMAND_S_MAX} s"
    except (RuntimeFailed, RuntimeRefused) as error:
        return str(error)
    return f"exit code {exit_code}: {printable(errors)}".rstrip(": ") if exit_code else ""
