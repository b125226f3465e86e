"""The gRPC services through which managers and peers reach this node's volumes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc.aio

from swarm import api
from swarm.api.v1.pipe_pb2_grpc import VolumePeerServicer, add_VolumePeerServicer_to_server
from swarm.api.v1.volume_pb2_grpc import VolumeNodeServicer, add_VolumeNodeServicer_to_server
from swarm.host.disk import FatalDiskError
from swarm.host.uninterrupted import uninterrupted
from swarm.worker.api.guard import Context, Guard
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.outcome import StepFailed, describe_failure
from swarm.worker.volumes.sizes import VolumeSizes
from swarm.worker.volumes.steps import Steps


class VolumeNode(VolumeNodeServicer, VolumePeerServicer):
    """Serves volume requests, and calls `rescan` when the node's report may be out of date."""

    def __init__(
        self,
        runtime: Runtime,
        steps: Steps,
        sizes: VolumeSizes,
        rescan: Callable[[], None],
        guard: Guard,
    ) -> None:
        self._steps = steps
        self._runtime = runtime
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
        volumes = await self._runtime.volumes.list()
        self._sizes.fill_sizes(volumes)
        return api.NodeVolumesResponse(volumes=volumes, kept=await self._steps.folders.list_kept())

    async def Remove(  # type: ignore[override]
        self, request: api.RemoveNodeVolumesRequest, context: Context
    ) -> api.RemoveNodeVolumesResponse:
        volumes, folders = self._runtime.volumes, self._steps.folders
        try:
            removals = await asyncio.gather(
                *(_try_removal(name, volumes.remove(name)) for name in request.names),
                *(
                    _try_removal(key, uninterrupted(folders.remove_kept(key)))
                    for key in request.kept_ids
                ),
            )
        finally:  # Notify the agent of removed volumes even if the gRPC call timed out.
            self._rescan()
        return api.RemoveNodeVolumesResponse(removals=removals)

    async def Progress(  # type: ignore[override]
        self, request: api.NodeProgressRequest, context: Context
    ) -> api.NodeProgressResponse:
        return api.NodeProgressResponse(transfers=self._steps.list_progress())

    async def ReadRepository(  # type: ignore[override]
        self, request: api.ReadRepositoryRequest, context: Context
    ) -> api.ReadRepositoryResponse:
        return api.ReadRepositoryResponse(backups=await self._steps.read_repository(request))

    async def Pipe(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.PipeRequest], context: Context
    ) -> None:
        await self._steps.receiver.serve_pipe(self._guard.identify_caller(context), context)


async def _try_removal(name: str, removal: Awaitable[int | None]) -> api.VolumeRemoval:
    try:
        return api.VolumeRemoval(name=name, reclaimed_bytes=await removal)
    except (RuntimeFailed, RuntimeRefused, StepFailed, FatalDiskError, OSError) as error:
        return api.VolumeRemoval(name=name, refusal=describe_failure(error))
