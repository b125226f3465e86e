"""The gRPC services through which managers and peers reach this node's volumes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress

import grpc.aio

from swarm import api
from swarm.api.v1.pipe_pb2_grpc import VolumePeerServicer, add_VolumePeerServicer_to_server
from swarm.api.v1.volume_pb2_grpc import VolumeNodeServicer, add_VolumeNodeServicer_to_server
from swarm.host.disk import FatalDiskError
from swarm.model.calls.message_limits import clamp_message
from swarm.model.calls.rejections import rejection_of
from swarm.model.images.file_trees import parse_entries
from swarm.model.limits import FROM_NODE, TREE_INDEX_BYTES_MAX
from swarm.worker.api.guard import Context, Guard
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.mounts import has_content, may_exist
from swarm.worker.volumes.contents import dump_snapshot
from swarm.worker.volumes.file_changes import compare_files, list_skipped
from swarm.worker.volumes.inventory import measure_copy_ages
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.renaming import rename_volume
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.steps import Steps


class VolumeNode(VolumeNodeServicer, VolumePeerServicer):
    """Serves volume requests, and calls `rescan` when the node's report may be out of date."""

    def __init__(
        self,
        steps: Steps,
        sizes: VolumeSizes,
        rescan: Callable[[], None],
        guard: Guard,
    ) -> None:
        self._steps = steps
        self._sizes = sizes
        self._rescan = rescan
        self._guard = guard

    def add_to_server(self, server: grpc.aio.Server) -> None:
        add_VolumeNodeServicer_to_server(self, server)
        add_VolumePeerServicer_to_server(self, server)

    async def List(  # type: ignore[override]
        self, request: api.NodeVolumesRequest, context: Context
    ) -> api.NodeVolumesResponse:
        # A user may deploy right after `volume ls`, and the scheduler needs the same list.
        self._rescan()
        volumes = await self._steps.inventory.list_volumes()
        self._sizes.fill_sizes(volumes)
        ages_ns = measure_copy_ages(self._steps.inventory.agent)
        return api.NodeVolumesResponse(volumes=volumes, copy_ages_ns=ages_ns)

    async def Measure(  # type: ignore[override]
        self, request: api.NodeGenerationsRequest, context: Context
    ) -> api.NodeGenerationsResponse:
        views = map(self._steps.inventory.measure_generation, request.ids)
        return api.NodeGenerationsResponse(generations=await asyncio.to_thread(list, views))

    async def FindPaths(  # type: ignore[override]
        self, request: api.NodePaths, context: Context
    ) -> api.NodePaths:
        found = filter(has_content if request.needs_content else may_exist, request.paths)
        return api.NodePaths(paths=await asyncio.to_thread(list, found))

    async def Remove(  # type: ignore[override]
        self, request: api.RemoveNodeVolumesRequest, context: Context
    ) -> api.RemoveNodeVolumesResponse:
        try:
            removals = await asyncio.gather(*map(self._try_removal, request.volumes))
        finally:  # Notify the agent of removed volumes even if the gRPC call timed out.
            self._rescan()
        return api.RemoveNodeVolumesResponse(removals=removals)

    async def _try_removal(self, place: api.VolumePlace) -> api.VolumeRemoval:
        removal = api.VolumeRemoval(name=place.name, generation_id=place.generation_id)
        try:
            if (freed_bytes := await self._steps.inventory.remove(place)) is not None:
                removal.reclaimed_bytes = freed_bytes
        except (RuntimeFailed, RuntimeRefused, StepFailed, FatalDiskError, OSError) as error:
            removal.refusal, removal.error_kind = describe_failure(error), rejection_of(error).kind
        return removal

    async def Rename(  # type: ignore[override]
        self, request: api.RenameNodeVolumeRequest, context: Context
    ) -> api.RenameNodeVolumeResponse:
        await rename_volume(self._steps.inventory, request.volume, request.new_name)
        self._rescan()
        return api.RenameNodeVolumeResponse()

    async def CompareFiles(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.CompareFilesRequest], context: Context
    ) -> api.CompareFilesResponse:
        first = await anext(request_iterator, api.CompareFilesRequest())
        text = bytearray(first.entries)
        async for request in request_iterator:
            text += request.entries
            if len(text) > TREE_INDEX_BYTES_MAX:
                raise StepFailed("The list of files is too long.")
        folder = await self._steps.inventory.find_volume(
            first.volume.generation_id, first.volume.name
        )

        def compare() -> api.CompareFilesResponse:
            if not text:
                return list_skipped(folder)
            return compare_files(folder, parse_entries(bytes(text)), first)

        try:
            return await asyncio.to_thread(compare)
        except (OSError, ValueError) as error:
            why = getattr(error, "strerror", None) or error
            raise StepFailed(f"Can't compare the files of {first.volume.name}: {why}") from None

    async def Progress(  # type: ignore[override]
        self, request: api.NodeProgressRequest, context: Context
    ) -> api.NodeProgressResponse:
        pending = self._steps.inventory.agent.pending_generations
        return api.NodeProgressResponse(
            transfers=self._steps.list_progress(), pending_generations=pending
        )

    async def ListSnapshots(  # type: ignore[override]
        self, request: api.NodeSnapshotsRequest, context: Context
    ) -> api.NodeSnapshotsResponse:
        answer = api.NodeSnapshotsResponse()
        for key in request.dataset_ids:
            answer.snapshots.extend(await self._steps.inventory.store.snapshots.list_snapshots(key))
        return answer

    async def DumpSnapshot(  # type: ignore[override]
        self, request: api.DumpBackupRequest, context: Context
    ) -> AsyncIterator[api.ReadBackupResponse]:
        async with aclosing(dump_snapshot(self._steps.inventory, request)) as pieces:
            async for piece in pieces:
                yield piece

    async def ReadRepository(  # type: ignore[override]
        self, request: api.ReadRepositoryRequest, context: Context
    ) -> api.ReadRepositoryResponse:
        return api.ReadRepositoryResponse(backups=await self._steps.read_repository(request))

    async def DumpBackup(  # type: ignore[override]
        self, request: api.DumpBackupRequest, context: Context
    ) -> None:
        # gRPC can't end a call properly after a write was cancelled.
        async def write(data: bytes) -> None:
            await asyncio.shield(context.write(api.ReadBackupResponse(data=data)))

        await self._steps.dump_backup(request, write)

    async def WriteArchive(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.SendArchiveRequest], context: Context
    ) -> api.SendArchiveResponse:
        first = await context.read() or api.SendArchiveRequest()

        async def read_chunks() -> AsyncIterator[bytes]:
            yield first.data
            with suppress(grpc.aio.BaseError):  # The archive then lacks its end.
                while request := await context.read():
                    yield request.data

        await self._steps.importer.write_archive(first.transfer_id, read_chunks())
        return api.SendArchiveResponse()

    async def Pipe(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.PipeRequest], context: Context
    ) -> None:
        await self._steps.receiver.serve_pipe(self._guard.identify_caller(context), context)

    async def RenewLeases(  # type: ignore[override]
        self, request: api.Leases, context: Context
    ) -> api.Leases:
        clamp_message(request, FROM_NODE)
        node_id = self._guard.identify_caller(context).node_id
        return self._steps.inventory.agent.grant_leases(node_id, request)
