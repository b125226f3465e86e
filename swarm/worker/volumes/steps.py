"""Changes generations, and carries out the steps of transfers. Each end is reported exactly once.

See docs/design/data.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from swarm import api
from swarm.host.background import Background
from swarm.host.disk import NoSpaceError, make_folder, write_durably
from swarm.host.trees import tree_bytes
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.room import is_disk_full_error
from swarm.model.limits import ERROR_LENGTH_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import join_host_port, partition_host_port
from swarm.model.quantities import human_size
from swarm.model.text import truncate_id
from swarm.model.transfers import writes_generation
from swarm.model.volumes import describe_volume
from swarm.security.node_keys import NodeBundle
from swarm.worker.core import effects, events
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import Runtime
from swarm.worker.volumes import places
from swarm.worker.volumes.activation import store_manifest
from swarm.worker.volumes.copying import rsync
from swarm.worker.volumes.copying.pipe import LIGHT_BYTES_MAX, open_pipes
from swarm.worker.volumes.full_volumes import watch_volumes
from swarm.worker.volumes.imports import Importer
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed, describe_failure
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool.pool_file import room_bytes
from swarm.worker.volumes.receiving import Receiver
from swarm.worker.volumes.sandbox import DiskFull
from swarm.worker.volumes.snapshots.clones import clone_data
from swarm.worker.volumes.snapshots.keeper import SnapshotKeeper, free_spare_snapshots
from swarm.worker.volumes.standby import copy_sender
from swarm.worker.volumes.standby.copies import CopyStore
from swarm.worker.volumes.standby.leases import LeaseCaller
from swarm.worker.volumes.standby.scrubber import Scrubber

if TYPE_CHECKING:
    from swarm.worker.volumes.backups.live import LiveUploads
    from swarm.worker.volumes.backups.restic import Restic


@dataclass(frozen=True, slots=True)
class StepDependencies:
    runtime: Runtime
    inventory: Inventory
    # This folder holds the repositories of "node:" targets.
    backups: Path
    node_id: str
    hostname: str
    bundle: Callable[[], NodeBundle]
    images: NodeImages
    deliver: Callable[[events.Event], None]
    # The agent reaches its own server at this IP address. Behind NAT, the advertised one may fail.
    own_host: str = "127.0.0.1"


class Steps:
    """Performs the agent's effects for generations, transfers and standbys."""

    def __init__(self, dependencies: StepDependencies) -> None:
        self._node = dependencies
        self.inventory = dependencies.inventory
        self._store = self.inventory.store
        self._copies = CopyStore(self._store, dependencies.deliver)
        self._sender = copy_sender.CopySender(self._copies, dependencies.bundle)
        self._scrubber = Scrubber(self._copies, self.inventory, dependencies.deliver)
        self._keeper = SnapshotKeeper(
            self._store, dependencies.runtime.pauses, dependencies.deliver
        )
        self._leases = LeaseCaller(dependencies.bundle, dependencies.deliver)
        self.receiver = Receiver(self.inventory, self._copies, dependencies.backups)
        self.importer = Importer(self.inventory)
        self._background = Background()
        self._task_by_step_id: dict[str, asyncio.Task[None]] = {}
        self._dataset_id_by_copy: dict[asyncio.Task[str], str] = {}
        self._progress_by_step_id: dict[str, api.TransferProgress] = {}
        self._live_uploads: LiveUploads = {}

    def start(self) -> None:
        """Begin to report the node's copies and snapshots, their damage, and full volumes."""
        self._background.spawn(self._keeper.watch())
        self._background.spawn(self._copies.report_all())
        self._background.spawn(self._scrubber.watch())
        self._background.spawn(watch_volumes(self.inventory, self._node.deliver))

    def list_copied_datasets(self) -> list[api.Dataset]:
        return self._copies.list_datasets()

    def perform_effect(self, effect: effects.DataEffect) -> None:
        match effect:
            case effects.ListGenerations():
                self._background.spawn(self._list_generations())
            case effects.StoreManifest() | effects.DeleteGeneration():
                self._background.spawn(self._change_generation(effect))
            case effects.RunStep(step):
                result = api.StepResult(step_id=step.id, error="The step was cancelled.")
                task = self._background.spawn(self._run_step(step, result))
                self._task_by_step_id[step.id] = task
                # A task can be cancelled before its first line runs, so a callback reports its end.
                task.add_done_callback(lambda _: self._report_end(step, result))
            case effects.CancelStep(step_id):
                task = self._task_by_step_id.get(step_id)
                if task is not None and not task.cancelling():
                    task.cancel()
            case effects.TakeSnapshot() | effects.DeleteSnapshots():
                self._background.spawn(self._keeper.perform_effect(effect))
            case _:
                self._perform_for_standby(effect)

    def _perform_for_standby(self, effect: effects.StandbyEffect) -> None:
        match effect:
            case effects.SendCopy(copy):
                task = self._background.spawn(self._send_copy(copy))
                self._dataset_id_by_copy[task] = copy.label.dataset_id
                task.add_done_callback(self._report_copy_end)
            case effects.CancelCopy(dataset_id):
                for task, key in self._dataset_id_by_copy.items():
                    if key == dataset_id and not task.cancelling():
                        task.cancel()
            case effects.DeleteCopies(dataset_id):
                self._background.spawn(self._delete_copies(dataset_id))
            case effects.ScrubPool():
                self._scrubber.start_scrub()
            case effects.AskStandby(standby, request):
                self._background.spawn(self._leases.ask_standby(standby, request))

    async def _send_copy(self, copy: api.CopyStep) -> str:
        try:
            await self._sender.send_copy(copy, copy_sender.ACCEPT_TIMEOUT_S)
        except Exception as error:
            return describe_failure(error)[:ERROR_LENGTH_MAX]
        return ""

    def _report_copy_end(self, task: asyncio.Task[str]) -> None:
        error = "The copy was cancelled." if task.cancelled() else task.result()
        self._node.deliver(events.CopySent(self._dataset_id_by_copy.pop(task), error))

    async def _delete_copies(self, dataset_id: str) -> None:
        try:
            await self._copies.delete_all(dataset_id)
        except Exception as error:
            self._node.deliver(events.CopiesDeleted(dataset_id, describe_failure(error)))
        else:
            self._node.deliver(events.CopiesDeleted(dataset_id))

    async def _list_generations(self) -> None:
        try:
            found = await asyncio.to_thread(self._store.list_generations)
        except Exception as error:
            self._node.deliver(events.GenerationsListFailed(describe_failure(error)))
        else:
            self._node.deliver(events.GenerationsListed(found))

    async def _change_generation(
        self, effect: effects.StoreManifest | effects.DeleteGeneration
    ) -> None:
        try:
            if isinstance(effect, effects.StoreManifest):
                await store_manifest(self._store, effect.manifest)
            else:
                self._store.remove(effect.generation_id)
        except Exception as error:
            self._node.deliver(
                events.GenerationChanged(effect.generation_id, describe_failure(error))
            )
        else:
            self._node.deliver(events.GenerationChanged(effect.generation_id))

    def list_progress(self) -> list[api.TransferProgress]:
        return list(self._progress_by_step_id.values())

    async def read_repository(self, request: api.ReadRepositoryRequest) -> list[api.VolumeBackup]:
        if request.forget_ids:
            await self._forget_backups(request)
        async with self._open_restic(request.repository, is_light=True) as restic:
            return await restic.read_backups(create=request.create)

    async def _forget_backups(self, request: api.ReadRepositoryRequest) -> None:
        try:
            with self._store.use_temporary_folder() as cache:
                async with self._open_restic(request.repository, cache) as restic:
                    await restic.forget(request.forget_ids)
        except (StepFailed, OSError) as error:
            if not (isinstance(error, DiskFull) or is_disk_full_error(error)):
                raise
            # The full target may be on this node's own disk, which then has no room for a cache.
            async with self._open_restic(request.repository) as restic:
                await restic.forget(request.forget_ids)

    async def dump_backup(
        self, request: api.DumpBackupRequest, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        async with self._open_restic(request.repository, is_light=True) as restic:
            await restic.dump(request.backup_id, request.volume, request.path, write)

    async def close(self) -> None:
        """End all steps. The agent must ignore their results, because the next one takes over."""
        await self._background.cancel()
        await self._scrubber.close()
        await self._copies.close()
        await self._leases.close()
        await self._store.close()

    async def _run_step(self, step: api.VolumeStep, result: api.StepResult) -> None:
        try:
            outcome = await self._perform_once(step, partial(self._record_progress, step))
        except Exception as error:
            outcome = api.StepResult(error=describe_failure(error))
        result.CopyFrom(outcome or api.StepResult())
        result.step_id = step.id
        result.error = result.error[:ERROR_LENGTH_MAX]
        result.warning = result.warning[:ERROR_LENGTH_MAX]
        result.damage = result.damage[:ERROR_LENGTH_MAX]
        result.shortfall = result.shortfall[:ERROR_LENGTH_MAX]

    def _report_end(self, step: api.VolumeStep, result: api.StepResult) -> None:
        del self._task_by_step_id[step.id]
        self._progress_by_step_id.pop(step.id, None)
        self._node.deliver(events.StepEnded(result))

    def _record_progress(self, step: api.VolumeStep, activity: str, done: int, total: int) -> None:
        self._progress_by_step_id[step.id] = api.TransferProgress(
            transfer_id=step.transfer_id, activity=activity, done_bytes=done, total_bytes=total
        )

    async def _perform_once(
        self, step: api.VolumeStep, progress: ReportProgress
    ) -> api.StepResult | None:
        """Perform a step, unless it writes to a generation and has succeeded before a restart.

        The leader may be acting on that success, and would put a half-written repetition in force.
        """
        if not writes_generation(step):
            return await self._perform_action(step, progress)
        record = self._store.folder_of(step.transfer_id) / check_name(step.id)
        with suppress(FileNotFoundError):
            return api.StepResult.FromString(await asyncio.to_thread(record.read_bytes))
        result = await self._perform_action(step, progress) or api.StepResult()
        # A move must also work if the sender's disk is full.
        with suppress(NoSpaceError, OSError) if step.HasField("send") else nullcontext():
            await self._store.make_work_folder(step.transfer_id)
            await finish_in_thread(write_durably, record, result.SerializeToString())
        return result

    async def _perform_action(
        self, step: api.VolumeStep, progress: ReportProgress
    ) -> api.StepResult | None:
        action = step.WhichOneof("action")
        if (key := step.scrubbed_dataset_id) and self._store.pool.copies_of(key).exists():
            progress("checking the standby's copy", 0, 0)
            if error := await asyncio.shield(self._scrubber.start_scrub()):
                raise StepFailed(error)
        if step.to_pool and action in ("download", "receive", "import_files", "check"):
            await self._store.put_in_pool(step.next_id)
        match action:
            case "prepare_repository":
                return await self._prepare_repository(step.prepare_repository)
            case "back_up":
                return await self._back_up(step, progress)
            case "back_up_state":
                return await self._back_up_state(step, progress)
            case "download":
                return await self._download(step, progress)
            case "serve_repository" | "receive":
                await self.receiver.permit(step)
            case "fetch_images":
                progress("fetching images", 0, 0)
                for image, registry_auth in step.fetch_images.images.items():
                    await self._node.images.fetch_image(image, registry_auth)
            case "send":
                await rsync.send(step, self.inventory, self._node.bundle(), progress)
            case "copy":
                await self._copy(step, progress)
            case "take_over":
                return await self._copies.take_over(step.take_over.label, step.next_id)
            case "clone":
                await clone_data(step, self._store, self._copies)
            case "import_files":
                await self.importer.import_files(step, progress)
            case "check":
                await self._check(step)
            case _:
                raise StepFailed("The node's swarmd is too old for this transfer. Upgrade it.")
        return None

    async def _copy(self, step: api.VolumeStep, progress: ReportProgress) -> None:
        await self._store.pool.open()
        volumes = [volume for volume in step.volumes if not places.path_of(volume)]
        folders = await self.inventory.find_data(step.copy.label.generation_id, volumes)
        await self.inventory.check_no_outside_writer(folders)
        await self._sender.send_for_step(step.copy, progress)

    async def _prepare_repository(self, step: api.PrepareRepositoryStep) -> api.StepResult:
        from swarm.worker.volumes.backups.keys import prepare_repository

        async with self._open_restic(step.repository, is_light=True) as restic:
            return await prepare_repository(restic, step)

    async def _back_up(self, step: api.VolumeStep, progress: ReportProgress) -> api.StepResult:
        from swarm.worker.volumes.backups.backup import Backup

        if self._store.folder_of(step.transfer_id).exists():
            # An earlier attempt has used the repository, and a power failure may have ended it.
            step = copy_with(step)
            step.back_up.is_repository_new = False
        node, work = self._node, await self._store.make_work_folder(step.transfer_id)
        async with self._open_restic(step.back_up.repository, work) as restic:
            backup = Backup(step, restic, self.inventory, node.runtime, progress)
            return await backup.run(work, node.hostname, self._live_uploads)

    async def _back_up_state(
        self, step: api.VolumeStep, progress: ReportProgress
    ) -> api.StepResult:
        from swarm.worker.volumes.backups.state import back_up_state

        node, work = self._node, await self._store.make_work_folder(step.transfer_id)
        async with self._open_restic(step.back_up_state.repository, work) as restic:
            return await back_up_state(
                step.back_up_state, restic, node.images, node.bundle(), node.hostname, progress
            )

    async def _download(self, step: api.VolumeStep, progress: ReportProgress) -> api.StepResult:
        from swarm.worker.volumes.backups.download import download

        disk = self._store.pool.root if step.to_pool else self._store.root
        while step.download.backup.size_bytes > await asyncio.to_thread(room_bytes, disk):
            if not await free_spare_snapshots(self.inventory):
                break
        work = await self._store.make_work_folder(step.transfer_id)
        is_light = 0 < step.download.backup.size_bytes <= LIGHT_BYTES_MAX
        async with self._open_restic(step.download.repository, work, is_light=is_light) as restic:
            return api.StepResult(warning=await download(step, restic, self.inventory, progress))

    async def _check(self, step: api.VolumeStep) -> None:
        if source_id := step.check.source_id:
            source = await asyncio.to_thread(self._store.read_generation, source_id)
            if source.manifest is None or not source.is_complete:
                raise StepFailed(f"The node has no generation {truncate_id(source_id)}.")
            for one in step.volumes:
                if one.created and one.name not in source.volumes and not places.path_of(one):
                    raise StepFailed(f"That generation no longer has {describe_volume(one.name)}.")
            await self.inventory.find_replaceable(
                v for v in step.volumes if v.name in source.volumes
            )
        await finish_in_thread(make_folder, self._store.folder_of(step.next_id))
        for key in filter(None, {source_id, step.generation_id}):
            if self._store.is_pooled(key) != step.to_pool:
                await asyncio.to_thread(self._check_room, key, step.to_pool)

    def _check_room(self, generation_id: str, to_pool: bool) -> None:
        """Raise StepFailed unless a generation's volumes can be copied into or out of the pool."""
        store = self._store
        names = store.read_generation(generation_id).volumes
        # Each volume is deleted once it is copied, but the pool needs time to give space back.
        needed_bytes = sum(tree_bytes(store.data_of(generation_id, name)) for name in names)
        if needed_bytes > (room := room_bytes(store.pool.root if to_pool else store.root)):
            raise StepFailed(
                f"A copy of the volumes needs {human_size(needed_bytes)}, but the node's disk has "
                f"room for only {human_size(room)}. Free some space there, and try again."
            )

    @asynccontextmanager
    async def _open_restic(
        self, repository: api.Repository, cache: Path | None = None, *, is_light: bool = False
    ) -> AsyncGenerator[Restic]:
        from swarm.worker.volumes.backups.restic import PIPE, PRUNING_PIPE, Restic

        node_id = self._node.node_id
        if not repository.HasField("node"):
            yield Restic(repository, None, node_id, cache)
            return
        pipe = api.RepositoryPipe(target_name=repository.target_name, repository=repository.name)
        requests = {
            PIPE: api.PipeRequest(repository=pipe),
            PRUNING_PIPE: api.PipeRequest(repository=copy_with(pipe, frees_space=True)),
        }
        peer = repository.node
        if peer.node_id == node_id:
            _, port = partition_host_port(peer.address)
            peer = copy_with(peer, address=join_host_port(self._node.own_host, port))
        with self._store.use_socket_folder() as sockets:
            opening = open_pipes(self._node.bundle(), peer, sockets, requests, is_light=is_light)
            async with opening as pipes:
                yield Restic(repository, pipes, node_id, cache)
