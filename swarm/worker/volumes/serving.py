"""The gRPC service through which managers list and remove this node's volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from swarm import api
from swarm.api.v1.volume_pb2_grpc import VolumeNodeServicer
from swarm.worker.measuring import Context, Guard
from swarm.worker.runtime.port import Runtime, RuntimeFailed, RuntimeRefused


class VolumeNode(VolumeNodeServicer):
    """Serves volume requests, and calls `rescan` when the node's report may be out of date."""

    def __init__(self, runtime: Runtime, guard: Guard, rescan: Callable[[], None]) -> None:
        self._runtime = runtime
        self._rescan = rescan
        self._guard = guard

    async def List(  # type: ignore[override]
        self, request: api.NodeVolumesRequest, context: Context
    ) -> api.NodeVolumesResponse:
        async with self._guard(context, "VolumeNode", "List"):
            # A user may deploy right after `volume ls`, and the scheduler needs the same list.
            self._rescan()
            return api.NodeVolumesResponse(volumes=await self._runtime.volumes.list())

    async def Remove(  # type: ignore[override]
        self, request: api.RemoveNodeVolumesRequest, context: Context
    ) -> api.RemoveNodeVolumesResponse:
        async with self._guard(context, "VolumeNode", "Remove"):
            try:
                removals = await asyncio.gather(*map(self._remove_volume, request.names))
            finally:  # Notify the agent of removed volumes even if the gRPC call timed out.
                self._rescan()
            return api.RemoveNodeVolumesResponse(removals=removals)

    async def _remove_volume(self, name: str) -> api.VolumeRemoval:
        try:
            return api.VolumeRemoval(
                name=name, reclaimed_bytes=await self._runtime.volumes.remove(name)
            )
        except (RuntimeFailed, RuntimeRefused) as error:
            return api.VolumeRemoval(name=name, refusal=str(error))
