"""The gRPC service that managers call to copy a task's files and to list its processes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing

from swarm import api
from swarm.api.v1.container_pb2_grpc import ContainerNodeServicer
from swarm.worker.measuring import Context, Guard
from swarm.worker.runtime.port import Runtime


class ContainerNode(ContainerNodeServicer):
    def __init__(self, runtime: Runtime, guard: Guard) -> None:
        self._runtime = runtime
        self._guard = guard

    async def ReadFiles(  # type: ignore[override]
        self, request: api.ReadFilesRequest, context: Context
    ) -> AsyncIterator[api.ReadFilesResponse]:
        async with self._guard(context, "ContainerNode", "ReadFiles"):
            contents = await self._runtime.contents(request.task_id)
            reading = contents.read_files(request.path, stat_only=request.stat_only)
            async with aclosing(reading):
                async for piece in reading:
                    yield piece

    async def WriteFiles(  # type: ignore[override]
        self, request_iterator: AsyncIterator[api.WriteFilesRequest], context: Context
    ) -> api.WriteFilesResponse:
        async with self._guard(context, "ContainerNode", "WriteFiles"):
            first = await anext(request_iterator, api.WriteFilesRequest())

            async def archive() -> AsyncIterator[bytes]:
                yield first.data
                async for request in request_iterator:
                    yield request.data

            contents = await self._runtime.contents(first.task_id)
            await contents.write_files(first.path, archive())
            return api.WriteFilesResponse()

    async def ListProcesses(  # type: ignore[override]
        self, request: api.ListProcessesRequest, context: Context
    ) -> api.ListProcessesResponse:
        async with self._guard(context, "ContainerNode", "ListProcesses"):
            contents = await self._runtime.contents(request.task_id)
            return await contents.list_processes(request.ps_args or "-ef")
