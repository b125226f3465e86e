"""The gRPC service that gives managers access to a task's processes, and to files."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from swarm import api
from swarm.api.v1.container_pb2_grpc import (
    ContainerNodeServicer,
    add_ContainerNodeServicer_to_server,
)
from swarm.worker.api.guard import Context
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.images.commit import commit_container
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import Contents, Runtime, RuntimeFailed
from swarm.worker.volumes.contents import open_volume
from swarm.worker.volumes.inventory import Inventory


class ContainerNode(ContainerNodeServicer):
    add_to_server = add_ContainerNodeServicer_to_server

    def __init__(
        self, runtime: Runtime, store: ImageStore, inventory: Inventory, streams: DirectStreams
    ) -> None:
        self._runtime = runtime
        self._store = store
        self._inventory = inventory
        self._streams = streams

    async def ReadFiles(  # type: ignore[override]
        self, request: api.ReadFilesRequest, context: Context
    ) -> AsyncIterator[api.ReadFilesResponse]:
        with self._streams.claim_stream(request.task_id, request.stream_token) as stream:
            contents = await self._open(request)
            reading = contents.read_files(request.path, stat_only=request.stat_only)
            async with aclosing(reading):
                async for piece in reading:
                    if piece.HasField("stat") or stream is None:
                        piece.is_direct = stream is not None
                        yield piece
                    else:
                        await stream.write(piece.data)

    async def WriteFiles(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.WriteFilesRequest], context: Context
    ) -> api.WriteFilesResponse:
        first = await anext(request_iterator, api.WriteFilesRequest())

        async def archive() -> AsyncIterator[bytes]:
            yield first.data
            async for request in request_iterator:
                yield request.data

        with self._streams.claim_stream(first.task_id, first.stream_token) as stream:
            if first.stream_token and stream is None:
                raise RuntimeFailed("The connection for the files was lost. Copy them again.")
            contents = await self._open(first, keep_owner=first.keep_owner)
            await contents.write_files(first.path, stream or archive())
        return api.WriteFilesResponse()

    async def _open(
        self, request: api.ReadFilesRequest | api.WriteFilesRequest, *, keep_owner: bool = False
    ) -> Contents:
        if request.HasField("volume"):
            return await open_volume(self._inventory, request.volume, keep_owner=keep_owner)
        return await self._runtime.contents(request.task_id)

    async def ReadRoot(  # type: ignore[override]
        self, request: api.ReadRootRequest, context: Context
    ) -> AsyncIterator[api.ReadRootResponse]:
        contents = await self._runtime.contents(request.task_id)
        async with aclosing(contents.read_root(list_changes=request.list_changes)) as chunks:
            async for data in chunks:
                yield api.ReadRootResponse(data=data)

    async def CommitContainer(  # type: ignore[override]
        self, request: api.CommitContainerRequest, context: Context
    ) -> api.CommitContainerResponse:
        contents = await self._runtime.contents(request.task_id)
        image = await commit_container(self._store, contents, request)
        return api.CommitContainerResponse(image=image)

    async def ListProcesses(  # type: ignore[override]
        self, request: api.ListProcessesRequest, context: Context
    ) -> api.ListProcessesResponse:
        return await list_processes(self._runtime, request)

    async def KillContainer(  # type: ignore[override]
        self, request: api.KillContainerRequest, context: Context
    ) -> api.KillContainerResponse:
        await self._runtime.signal(request.task_id, request.signal)
        return api.KillContainerResponse()


async def list_processes(
    runtime: Runtime, request: api.ListProcessesRequest
) -> api.ListProcessesResponse:
    contents = await runtime.contents(request.task_id)
    return await contents.list_processes(request.ps_args or "-ef")
