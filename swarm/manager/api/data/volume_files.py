"""Control API methods that ask a volume's node to compare or to rename its files."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm import api
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.host.background import prepend
from swarm.manager.agents import Agents
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import READ_TIMEOUT_S, ControlRequests, on_leader
from swarm.manager.core.controlapi.data import data_references, renewals, volumes
from swarm.manager.image_nodes import Upload

# The node renames one folder.
_RENAME_TIMEOUT_S = 4.0
# The node reads each file that the project has changed.
_COMPARE_TIMEOUT_S = 600.0


@dataclass
class VolumeFileMethods(ControlRequests):
    agents: Agents

    async def CompareFiles(
        self, request_iterator: AsyncIterator[api.CompareFilesRequest], context: CallContext
    ) -> api.CompareFilesResponse:
        first = await anext(request_iterator, api.CompareFilesRequest())
        await self.read(context)
        if not data_references.find_volume(self.store, first.volume)[1].created:
            return api.CompareFilesResponse(is_unfilled=True)
        first.volume.CopyFrom(place := data_references.locate_files(self.store, first.volume))
        async with self.agents.reach(place.node_id, f"Volume {place.name}") as channel:
            upload = Upload(prepend(first, request_iterator))
            call = VolumeNodeStub(channel).CompareFiles(upload, timeout=_COMPARE_TIMEOUT_S)
            with upload.watch_call(call):
                return await call

    @on_leader
    async def RenewVolume(
        self, request: api.RenewVolumeRequest, caller: api.Caller
    ) -> api.RenewVolumeResponse:
        await self.manager.read(READ_TIMEOUT_S)
        if not data_references.find_volume(self.store, request.volume)[1].created:
            return api.RenewVolumeResponse()
        rename = renewals.plan_renewal(self.store, request.volume)
        self.check_dry_run(caller, renewals.record_renewal(self.store, rename, caller.who))
        if not request.dry_run:
            volumes.check_free(self.store, [place := rename.volume])
            async with self.agents.reach(place.node_id, f"Volume {place.name}") as channel:
                await VolumeNodeStub(channel).Rename(rename, timeout=_RENAME_TIMEOUT_S)
            await self.commit(
                caller, "", lambda: renewals.record_renewal(self.store, rename, caller.who)
            )
        return api.RenewVolumeResponse(name=rename.new_name)
