"""The steps that back up volumes and download a backup (docs/design/backups.md)."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.room import is_disk_full_error, room_bytes
from swarm.model.limits import HANG_TIMEOUT_S, SNAPSHOT_COMMAND_S_MAX
from swarm.model.units import NS_PER_SECOND, human_size
from swarm.model.volumes import describe_volume
from swarm.worker.runtime.driver import ExecOptions, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.mounts import file_system_type
from swarm.worker.volumes.barrier import Barrier
from swarm.worker.volumes.live import LiveUploads, upload_live
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.passes import measure_volume
from swarm.worker.volumes.places import find_top
from swarm.worker.volumes.restic import Restic, stored_path
from swarm.worker.volumes.sandbox import DiskFull, printable
from swarm.worker.volumes.snapshot import Snapshot, take_snapshot

_PROGRESS_S = 0.5
_OUTPUT_BYTES_MAX = 300
_CLONING_FILE_SYSTEMS = ("xfs", "btrfs")
_NO_COPY_HINT = (
    "With the label swarm.snapshot.max-pause=0, a backup needs no second copy. That is fine for "
    "files such as photos, but never for a database."
)


async def back_up(
    step: api.BackUpStep,
    restic: Restic,
    folder_by_volume: Mapping[str, Path],
    work: Path,
    runtime: Runtime,
    hostname: str,
    progress: ReportProgress,
    barrier: Barrier,
    live_uploads: LiveUploads,
) -> api.StepResult:
    """Take a snapshot below `work`, upload it, and expire old backups. Raise StepFailed."""
    warnings: list[str] = []
    # No task is paused for a backup that can't be uploaded.
    stored_ids = {stored.backup.id for stored in await restic.list_stored()}
    async with _temporary_path(work / "snapshot") as into, AsyncExitStack() as commands:
        await commands.enter_async_context(_run_commands(step, runtime, warnings, progress))
        if step.max_pause_ns:
            async with _watch_room(folder_by_volume, work, progress):
                snapshot = await take_snapshot(
                    folder_by_volume,
                    into,
                    runtime.pauses,
                    step.max_pause_ns / NS_PER_SECOND,
                    barrier,
                )
            await commands.aclose()
            await barrier.request_stage(api.BACKUP_STAGE_UPLOAD)
        else:
            await barrier.request_stage(api.BACKUP_STAGE_PAUSE)
            is_together = await barrier.request_stage(api.BACKUP_STAGE_RESUME)
            await barrier.request_stage(api.BACKUP_STAGE_UPLOAD)
            snapshot = Snapshot(folder_by_volume, time.time_ns(), is_together=is_together)
        backup = api.VolumeBackup(
            taken_at_ns=snapshot.taken_at_ns, series=step.series, hostname=hostname
        )
        if step.HasField("part"):
            backup.part.CopyFrom(step.part)
            backup.part.is_together = snapshot.is_together
        folders = snapshot.folder_by_volume
        if step.max_pause_ns:
            sizes = {name: await measure_volume(folder) for name, folder in folders.items()}
            backup = await restic.upload(folders, sizes, backup, progress)
        else:
            # With each check, all files are read again.
            parent_ids = () if step.check or step.check_all else stored_ids
            backup = await upload_live(restic, folders, backup, live_uploads, parent_ids, progress)
    result = await expire_and_check(step, restic, backup, progress)
    result.paused_ns = snapshot.paused_ns
    result.warning = " ".join([*warnings, result.warning]).strip()
    return result


async def expire_and_check(
    step: api.BackUpStep | api.BackUpStateStep,
    restic: Restic,
    backup: api.VolumeBackup,
    progress: ReportProgress,
) -> api.StepResult:
    """Look after the repository once a backup is uploaded, and return the step's result."""
    result = api.StepResult(backup=backup)
    whole_set_id = step.whole_set_id if isinstance(step, api.BackUpStep) else ""
    try:
        progress("expiring old backups", 0, 0)
        await restic.expire(backup, step.keep, whole_set_id)
    except StepFailed as error:
        result.warning = f"Old backups weren't expired. {error}"
    if step.check or step.check_all:
        try:
            progress("checking the repository", 0, 0)
            await restic.check(reads_all=step.check_all)
            result.checked = True
        except StepFailed as error:
            result.damage = f"The repository's check has failed. {error}"
    return result


async def download(
    step: api.DownloadStep, restic: Restic, staging: Sequence[Path], progress: ReportProgress
) -> None:
    """Replace each staging folder with its source in the backup. Raise StepFailed."""
    short_id = step.backup.id[:8]
    size_by_volume = (await restic.find_backup(step.backup.id)).size_by_volume
    for source in set(step.sources) - size_by_volume.keys():
        raise StepFailed(f"Backup {short_id} doesn't have {describe_volume(source)}.")
    with_holes = await restic.restores_holes()
    # Each disk has its own parent for staging folders.
    staging_by_parent = defaultdict[Path, dict[str, Path]](dict)
    for source, folder in zip(step.sources, staging, strict=True):
        staging_by_parent[folder.parent][source] = folder
        await _remove(folder)
    for parent, folder_by_source in staging_by_parent.items():
        sizes = [size_by_volume[source] for source in folder_by_source]
        needed_bytes = sum(size.used_bytes if with_holes else size.size_bytes for size in sizes)
        async with _temporary_path(parent / ".download") as private:
            if needed_bytes > (room := room_bytes(parent)):
                raise StepFailed(
                    f"Backup {short_id} needs {human_size(needed_bytes)}, but the node's disk has "
                    f"room for only {human_size(room)} in {find_top(parent)}. Free some space "
                    "there, or restore to another node."
                )
            # The backup chooses the modes in `target`, and may have setuid programs and devices.
            private.mkdir(mode=0o700)
            (target := private.resolve() / "target").mkdir()
            async with _report_growth(parent, "downloading", needed_bytes, progress):
                await restic.restore(
                    step.backup.id, folder_by_source, target, with_holes=with_holes
                )
            for source, folder in folder_by_source.items():
                path = target / stored_path(source).lstrip("/")
                if not path.is_dir() or path.resolve() != path:
                    raise StepFailed(
                        f"Backup {short_id} has no folder for {describe_volume(source)}."
                    )
                path.rename(folder)


@asynccontextmanager
async def _watch_room(
    folder_by_volume: Mapping[str, Path], work: Path, progress: ReportProgress
) -> AsyncGenerator[None]:
    """Check that a snapshot fits into `work`, and report its progress during the block."""
    folders = folder_by_volume.values()
    used_bytes = sum([(await measure_volume(folder)).used_bytes for folder in folders])
    if used_bytes > (room := room_bytes(work)) and not _may_clone(folders, work):
        raise StepFailed(
            f"The snapshot needs {human_size(used_bytes)}, but the node's disk has room for only "
            f"{human_size(room)}. {_NO_COPY_HINT}"
        )
    try:
        async with _report_growth(work, "taking a snapshot", used_bytes, progress):
            yield
    except StepFailed as error:
        if isinstance(error, DiskFull) or is_disk_full_error(str(error)):
            raise StepFailed(f"The node's disk is too full for a copy. {_NO_COPY_HINT}") from None
        raise


def _may_clone(folders: Iterable[Path], work: Path) -> bool:
    """Return True if copies in `work` may share their blocks with one of the folders."""
    return file_system_type(work.resolve()) in _CLONING_FILE_SYSTEMS and any(
        folder.stat().st_dev == work.stat().st_dev for folder in folders
    )


@asynccontextmanager
async def _run_commands(
    step: api.BackUpStep, runtime: Runtime, warnings: list[str], progress: ReportProgress
) -> AsyncGenerator[None]:
    """Run the command `before`, then the block, and then `after` even if either has failed."""
    if not step.task_id:
        if step.before:
            warnings.append("swarm.snapshot.before didn't run, because no task was running.")
        yield
        return

    async def run(label: str, command: str) -> None:
        if command:
            progress(f"running swarm.snapshot.{label}", 0, 0)
            if reason := await _run_in_task(runtime, step.task_id, command):
                raise StepFailed(f"The command in swarm.snapshot.{label} has failed ({reason}).")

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


@asynccontextmanager
async def _temporary_path(path: Path) -> AsyncGenerator[Path]:
    """Delete whatever is at the path, both before and after the block."""
    await _remove(path)
    try:
        yield path
    finally:
        await _remove(path)


async def _remove(folder: Path) -> None:
    await finish_in_thread(remove_tree, folder)


@asynccontextmanager
async def _report_growth(
    folder: Path, activity: str, total_bytes: int, progress: ReportProgress
) -> AsyncGenerator[None]:
    """Estimate progress from the use of the disk. restic 0.14 reports none in a restore."""
    before = shutil.disk_usage(folder).used

    async def report() -> None:
        while True:
            grown_bytes = shutil.disk_usage(folder).used - before
            progress(activity, max(0, min(grown_bytes, total_bytes)), total_bytes)
            await asyncio.sleep(_PROGRESS_S)

    reporting = asyncio.create_task(report())
    try:
        yield
    finally:
        await cancel_and_wait(reporting)
