"""The step that backs up a dataset (docs/design/backups.md)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from swarm import api
from swarm.model.limits import HANG_TIMEOUT_S, SNAPSHOT_COMMAND_S_MAX
from swarm.model.messages import copy_with
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import advise_on_exclusion, name_volumes
from swarm.worker.runtime.driver import ExecOptions, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.backups.live import LiveUploads, upload_snapshot
from swarm.worker.volumes.backups.restic import Restic
from swarm.worker.volumes.backups.upkeep import Upkeep
from swarm.worker.volumes.copying.snapshot import CopyDriver, PoolDriver, Snapshot
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.places import PathMissing, path_of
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
        folders, reason_by_lacking = await self._find_folders()
        pool = self.inventory.store.pool
        subvolume = pool.live_of(self.step.generation_id)
        pooled = await self._list_pooled(folders, subvolume)
        unpaused = step.live_volumes if step.max_pause_ns else folders
        live = {n: f for n, f in folders.items() if n in unpaused and n not in pooled}
        copied = {name: folder for name, folder in folders.items() if name not in live}
        upkeep = Upkeep(step, restic, progress, step.is_repository_new)
        # No task is paused for a backup that can't be uploaded.
        await upkeep.check()
        if upkeep.is_new and (step.commands or copied.keys() - pooled):
            await restic.list_keys()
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
                    driver = PoolDriver(pool, subvolume, pooled, driver)
                opening = driver.open_snapshot(copied, step.max_pause_ns / NS_PER_SECOND)
                snapshot = await until_upload.enter_async_context(opening)
            await until_snapshot.aclose()
            backup = copy_with(step.backup, taken_at_ns=snapshot.taken_at_ns, hostname=hostname)
            backup.lacks.extend(reason_by_lacking)
            # With each check of the data, all files are read again.
            reads_all = step.check or step.check_all or upkeep.has_found_damage
            parent_id = step.last_backup_id if step.has_last_backup and not reads_all else ""
            upload = partial(
                upload_snapshot, restic, snapshot, live, folders, backup, uploads, parent_id,
                progress,
            )  # fmt: skip
            backup = await snapshot.guard(upkeep.upload(upload))
        result = await upkeep.finish(backup, _describe_lacking(reason_by_lacking))
        result.paused_ns = snapshot.paused_ns
        result.warning = " ".join([*self.warnings, result.warning]).strip()
        return result

    async def _find_folders(self) -> tuple[dict[str, Path], dict[str, str]]:
        """Return the path of each volume that can be saved, and the reason for each other one."""
        folders: dict[str, Path] = {}
        reason_by_lacking: dict[str, str] = {}
        for volume in self.step.volumes:
            try:
                folders |= await self.inventory.find_data(self.step.generation_id, [volume])
            except StepFailed as error:
                # One bad path of the node must not leave the database without a backup.
                if not path_of(volume):
                    raise
                remedy = " Put it back, and back up again." * isinstance(error, PathMissing)
                reason_by_lacking[volume.name] = f"{error}{remedy}"
        if not folders:
            lacking = _describe_lacking(reason_by_lacking)
            raise StepFailed(lacking or "No task has created the volumes yet.")
        return folders, reason_by_lacking

    async def _list_pooled(self, folders: Mapping[str, Path], subvolume: Path) -> set[str]:
        """Return the volumes that a btrfs snapshot has whole. It omits a task's own subvolumes."""
        inside = {n: f for n, f in folders.items() if f.is_relative_to(subvolume)}
        nested = await self.inventory.store.pool.list_nested(subvolume) if inside else []
        return {n for n, f in inside.items() if not any(one.is_relative_to(f) for one in nested)}

    def _writes_to(self, task_id: str, names: Collection[str]) -> bool:
        machine = self.inventory.agent.tasks.get(task_id)
        return any(name in names for name in machine.status.data) if machine else bool(names)


def _describe_lacking(reason_by_name: Mapping[str, str]) -> str:
    if not reason_by_name:
        return ""
    first = next(iter(reason_by_name))
    return (
        f"It lacks {name_volumes(reason_by_name)}. {reason_by_name[first]} "
        f"{advise_on_exclusion(first)}"
    )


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
