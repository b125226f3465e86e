"""The gRPC service through which managers measure and prune this node's disk."""

from swarm import api
from swarm.api.v1.disk_pb2_grpc import DiskNodeServicer, add_DiskNodeServicer_to_server
from swarm.host.uninterrupted import uninterrupted
from swarm.worker.api.guard import Context
from swarm.worker.disk_space import DiskSpace

_DEFAULT_KINDS = range(api.DISK_ITEM_KIND_BUILD_CACHE + 1)


class DiskNode(DiskNodeServicer):
    add_to_server = add_DiskNodeServicer_to_server

    def __init__(self, space: DiskSpace) -> None:
        self._space = space

    async def Measure(self, request: api.DiskUsageRequest, context: Context) -> api.NodeDiskUsage:  # type: ignore[override]
        usage = await self._space.measure()
        # The node filters, because an older manager passes each item on to its client.
        kinds = set(request.kinds or _DEFAULT_KINDS)
        items = (item for item in usage.items if item.kind in kinds)
        return api.NodeDiskUsage(disks=usage.disks, items=items, error=usage.error)

    async def Prune(self, request: api.PruneNodeRequest, context: Context) -> api.PruneNodeResponse:  # type: ignore[override]
        freed = await uninterrupted(self._space.prune(request))
        return api.PruneNodeResponse(reclaimed_bytes=freed)
