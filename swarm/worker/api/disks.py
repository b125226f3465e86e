"""The gRPC service through which managers measure and prune this node's disk."""

from swarm import api
from swarm.api.v1.disk_pb2_grpc import DiskNodeServicer, add_DiskNodeServicer_to_server
from swarm.host.uninterrupted import uninterrupted
from swarm.worker.api.guard import Context
from swarm.worker.disk_space import DiskSpace


class DiskNode(DiskNodeServicer):
    add_to_server = add_DiskNodeServicer_to_server

    def __init__(self, space: DiskSpace) -> None:
        self._space = space

    async def Measure(self, request: api.DiskUsageRequest, context: Context) -> api.NodeDiskUsage:  # type: ignore[override]
        return await self._space.measure()

    async def Prune(self, request: api.PruneNodeRequest, context: Context) -> api.PruneNodeResponse:  # type: ignore[override]
        freed = await uninterrupted(self._space.prune(request))
        return api.PruneNodeResponse(reclaimed_bytes=freed)
