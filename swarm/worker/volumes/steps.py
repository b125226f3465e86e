"""Carries out the steps of transfers, and reports each one's end exactly once.

See docs/design/data.md.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from swarm import api
from swarm.host.background import Background
from swarm.host.trees import remove_tree
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.model.limits import ERROR_LENGTH_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import join_host_port, partition_host_port
from swarm.security.node_keys import NodeBundle
from swarm.worker.core import effects, events
from swarm.worker.images.node import NodeImages
from swarm.worker.runtime.driver import Runtime
from swarm.worker.volumes import rsync
from swarm.worker.volumes.barrier import Barrier
from swarm.worker.volumes.folders import Folders
from swarm.worker.volumes.outcome import ReportProgress, StepFailed, describe_failure
from swarm.worker.volumes.pipe import open_pipes
from swarm.worker.volumes.receiving import Receiver

if TYPE_CHECKING:
    from swarm.worker.volumes.live import LiveUploads
    from swarm.worker.volumes.restic import Restic

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class StepDependencies:
    runtime: Runtime
    folders: Folders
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
    """Performs the agent's effects for transfers."""

    def __init__(self, dependencies: StepDependencies) -> None:
        self._node = dependencies
        self.folders = dependencies.folders
        self.receiver = Receiver(dependencies.folders, dependencies.backups)
        self._background = Background()
        self._task_by_step_id: dict[str, asyncio.Task[None]] = {}
        self._progress_by_step_id: dict[str, api.TransferProgress] = {}
        self._barrier_by_step_id: dict[str, Barrier] = {}
        self._live_uploads: LiveUploads = {}
        # This is None until the managers have said which transfers exist.
        self._transfer_ids: Collection[str] | None = None
        self._deleting = asyncio.Lock()

    def perform_effect(self, effect: effects.StepEffect) -> None:
        match effect:
            case effects.RunStep(step):
                result = api.StepResult(step_id=step.id, error="The step was cancelled.")
                task = self._background.spawn(self._run_step(step, result))
                self._task_by_step_id[step.id] = task
                # A task can be cancelled before its first line runs, so a callback reports its end.
                task.add_done_callback(lambda _: self._report_end(step, result))
            case effects.ContinueStep(step_id, stage, is_together):
                if barrier := self._barrier_by_step_id.get(step_id):
                    barrier.open_stage(stage, is_together=is_together)
            case effects.CancelStep(step_id):
                task = self._task_by_step_id.get(step_id)
                if task is not None and not task.cancelling():
                    task.cancel()
            case effects.KeepTransferFiles(transfer_ids):
                self._transfer_ids = frozenset(transfer_ids)
                self._background.spawn(self._delete_unneeded())

    def list_progress(self) -> list[api.TransferProgress]:
        return list(self._progress_by_step_id.values())

    async def read_repository(self, request: api.ReadRepositoryRequest) -> list[api.VolumeBackup]:
        async with AsyncExitStack() as held:
            cache = None
            if request.forget_ids:
                held.enter_context(self.folders.hold(name := secrets.token_hex(8)))
                cache = await self.folders.make_work_folder(name)
                held.push_async_callback(finish_in_thread, remove_tree, cache.parent)
            restic = await held.enter_async_context(self._open_restic(request.repository, cache))
            if request.forget_ids:
                await restic.forget(request.forget_ids)
            return await restic.read_backups(create=request.create)

    async def close(self) -> None:
        """End all steps. The agent must ignore their results, because the next one repeats them."""
        self._transfer_ids = None
        await self._background.cancel()
        self.folders.clear_memory()

    async def _run_step(self, step: api.VolumeStep, result: api.StepResult) -> None:
        try:
            with self.folders.hold(step.transfer_id):
                outcome = await self._perform_action(step, partial(self._record_progress, step))
        except Exception as error:
            outcome = api.StepResult(error=describe_failure(error))
        result.CopyFrom(outcome or api.StepResult())
        result.step_id = step.id
        result.error = result.error[:ERROR_LENGTH_MAX]
        result.warning = result.warning[:ERROR_LENGTH_MAX]
        result.damage = result.damage[:ERROR_LENGTH_MAX]

    def _report_end(self, step: api.VolumeStep, result: api.StepResult) -> None:
        del self._task_by_step_id[step.id]
        self._progress_by_step_id.pop(step.id, None)
        self._barrier_by_step_id.pop(step.id, None)
        if step.WhichOneof("action") in ("install", "revert", "retire", "discard"):
            self._node.deliver(events.VolumesRemoved())
        self._node.deliver(events.StepEnded(result))
        if self._transfer_ids is not None and step.transfer_id not in self._transfer_ids:
            self._background.spawn(self._delete_unneeded())

    def _record_progress(self, step: api.VolumeStep, activity: str, done: int, total: int) -> None:
        self._progress_by_step_id[step.id] = api.TransferProgress(
            transfer_id=step.transfer_id, activity=activity, done_bytes=done, total_bytes=total
        )

    async def _delete_unneeded(self) -> None:
        try:
            async with self._deleting:
                await self.folders.delete_transfers(self._is_unneeded)
        except Exception as error:
            log.warning("Old copies of volumes can't be deleted: %s", describe_failure(error))

    def _is_unneeded(self, transfer_id: str) -> bool:
        return self._transfer_ids is not None and transfer_id not in self._transfer_ids

    async def _perform_action(
        self, step: api.VolumeStep, progress: ReportProgress
    ) -> api.StepResult | None:
        match step.WhichOneof("action"):
            case "prepare_repository":
                async with self._open_restic(step.prepare_repository.repository) as restic:
                    return await restic.prepare_repository(step.prepare_repository)
            case "back_up":
                return await self._back_up(step, progress)
            case "back_up_state":
                return await self._back_up_state(step, progress)
            case "download":
                await self._download(step, progress)
            case "serve_repository" | "receive":
                await self.receiver.permit(step)
            case "fetch_images":
                progress("fetching images", 0, 0)
                for image, registry_auth in step.fetch_images.images.items():
                    await self._node.images.fetch_image(image, registry_auth)
            case "send":
                await rsync.send(step, self.folders, self._node.bundle(), progress)
            case "copy":
                await self._copy(step, progress)
            case "install":
                await self.folders.install(step)
            case "revert":
                await self.folders.revert(step)
            case "retire":
                await self.folders.retire(step)
            case "delete_retired":
                await self.folders.delete_retired(step)
            case "discard":
                await uninterrupted(self.folders.discard(step))
            case _:
                raise StepFailed("The node's swarmd is too old for this transfer. Upgrade it.")
        return None

    async def _back_up(self, step: api.VolumeStep, progress: ReportProgress) -> api.StepResult:
        from swarm.worker.volumes.backup import back_up

        node = self._node

        def report_wait(awaited: api.BackupBarrier) -> None:
            node.deliver(events.StepWaits(step.id, awaited))

        barrier = Barrier(report_wait if step.back_up.HasField("barrier") else None)
        self._barrier_by_step_id[step.id] = barrier
        volumes = await self.folders.find_data(step.volumes)
        work = await self.folders.make_work_folder(step.transfer_id)
        async with self._open_restic(step.back_up.repository, work) as restic:
            return await back_up(
                step.back_up, restic, volumes, work, node.runtime, node.hostname, progress, barrier,
                self._live_uploads,
            )  # fmt: skip

    async def _back_up_state(
        self, step: api.VolumeStep, progress: ReportProgress
    ) -> api.StepResult:
        from swarm.worker.volumes.state import back_up_state

        node, work = self._node, await self.folders.make_work_folder(step.transfer_id)
        open_restic = partial(self._open_restic, cache=work)
        return await back_up_state(
            step.back_up_state, open_restic, node.images, node.bundle(), node.hostname, progress
        )

    async def _copy(self, step: api.VolumeStep, progress: ReportProgress) -> None:
        from swarm.worker.volumes.local_copy import copy_data

        progress("copying", 0, 0)
        await copy_data(step, self.folders)

    async def _download(self, step: api.VolumeStep, progress: ReportProgress) -> None:
        from swarm.worker.volumes.backup import download

        # The install checks this too, but by then the tasks have been stopped.
        await self.folders.check_no_outside_writer(step.volumes)
        staging = await self.folders.make_staging(
            step.transfer_id, step.volumes, step.download.labels
        )
        work = await self.folders.make_work_folder(step.transfer_id)
        async with self._open_restic(step.download.repository, work) as restic:
            await download(step.download, restic, list(staging.values()), progress)

    @asynccontextmanager
    async def _open_restic(
        self, repository: api.Repository, cache: Path | None = None
    ) -> AsyncGenerator[Restic]:
        from swarm.worker.volumes.restic import Restic

        node_id = self._node.node_id
        if not repository.HasField("node"):
            yield Restic(repository, None, node_id, cache)
            return
        pipe = api.RepositoryPipe(target_name=repository.target_name, repository=repository.name)
        requests = {"sftp": api.PipeRequest(repository=pipe)}
        peer = repository.node
        if peer.node_id == node_id:
            _, port = partition_host_port(peer.address)
            peer = copy_with(peer, address=join_host_port(self._node.own_host, port))
        with self.folders.use_socket_folder() as sockets:
            async with open_pipes(self._node.bundle(), peer, sockets, requests) as pipes:
                yield Restic(repository, pipes, node_id, cache)
