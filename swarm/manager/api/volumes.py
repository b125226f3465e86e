"""Control API methods for volumes."""

import time
from collections import defaultdict
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.callers import CallContext
from swarm.manager.api.requests import READ_TIMEOUT_S, ControlRequests, on_leader
from swarm.manager.core.controlapi import volume_choices, volumes
from swarm.manager.core.store import is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.volumes.anonymous import alias_of


@dataclass
class VolumeMethods(ControlRequests):
    node_volumes: NodeVolumes

    @on_leader
    async def CreateVolume(
        self, request: api.CreateVolumeRequest, caller: api.Caller
    ) -> api.CreateVolumeResponse:
        key = await self.create_object(
            caller,
            request.request_id,
            lambda ids: volumes.create(self.store, request.volume, ids, caller.who),
        )
        row = self.written_object(api.Volume, key)
        return api.CreateVolumeResponse(volume=volumes.describe_definition(row))

    @on_leader
    async def RemoveVolumeDefinition(
        self, request: api.RemoveVolumeDefinitionRequest, caller: api.Caller
    ) -> api.RemoveVolumeDefinitionResponse:
        await self.remove_object(api.Volume, request, caller)
        return api.RemoveVolumeDefinitionResponse()

    async def ListVolumes(
        self, request: api.ListVolumesRequest, context: CallContext
    ) -> api.ListVolumesResponse:
        found = await self.node_volumes.list()
        # Read the services after the nodes have responded, so that the volumes of a service created
        # in the meantime are shown as in use.
        await self.read(context)
        store = self.store
        needed = volumes.NeededVolumes(store)
        hostnames = {node.id: hostname_of(node) for node in store.nodes()}
        listed = {node_id: answer.volumes for node_id, answer in found.items()}
        recorded = volumes.with_records(store, listed, time.time_ns())
        answer = api.ListVolumesResponse(
            volumes=volumes.with_definitions(store, recorded),
            kept=[folder for answer in found.values() for folder in answer.kept],
            missing_nodes=[hostnames[key] for key in hostnames if key not in found],
        )
        for volume in answer.volumes:
            volume.hostname = hostnames.get(volume.node_id) or volume.hostname
            volume.dangling = not (volume.in_use or needed.has(volume.node_id, volume.name))
        for folder in answer.kept:
            folder.hostname = hostnames.get(folder.node_id, "")
            folder.volumes[:] = [alias_of(store, name) for name in folder.volumes]
        return answer

    @on_leader
    async def RemoveVolumes(
        self, request: api.RemoveVolumesRequest, caller: api.Caller
    ) -> api.RemoveVolumesResponse:
        await self.manager.read(READ_TIMEOUT_S)
        store = self.store
        if not request.dangling:
            volumes.check_free(store, request.volumes)
        needed = volumes.NeededVolumes(store) if request.dangling else None
        going = defaultdict[str, api.RemoveNodeVolumesRequest](api.RemoveNodeVolumesRequest)
        for place in request.kept:
            going[place.node_id].kept_ids.append(place.name)
        removals: list[api.VolumeRemoval] = []
        for place in request.volumes:
            removal = api.VolumeRemoval(name=place.name, node_id=place.node_id)
            node = store.node(place.node_id)
            if needed is not None and needed.has(place.node_id, place.name):
                removal.refusal = (
                    f"Volume {place.name} was not removed, because a service needs it now."
                )
            elif node is None:  # No node of the cluster has this volume, so no data is removed.
                removal.reclaimed_bytes = 0
            elif is_down(node):
                removal.refusal = (
                    f"Volume {place.name} was not removed from {hostname_of(node)}, because the "
                    "node is down. Start the node, or remove it with `swarmctl node rm`."
                )
            else:
                going[place.node_id].names.append(place.name)
                continue
            removals.append(removal)
        if request.dry_run:
            return api.RemoveVolumesResponse(removals=[one for one in removals if one.refusal])
        removals += await self.node_volumes.remove(going)
        names = {place.name for place in request.volumes}
        removed = [one for one in removals if not one.refusal and one.name in names]
        await self.commit(caller, "", lambda: volumes.forget(self.store, removed, caller.who))
        return api.RemoveVolumesResponse(removals=removals)

    @on_leader
    async def ChooseVolumes(
        self, request: api.ChooseVolumesRequest, caller: api.Caller
    ) -> api.ChooseVolumesResponse:
        answer = api.ChooseVolumesResponse()

        def build() -> api.Transaction:
            transaction = volume_choices.choose(self.store, request, caller.who)
            answer.ClearField("volumes")
            answer.volumes.extend(volume_choices.describe_choices(self.store, transaction))
            return transaction

        await self.commit(caller, request.request_id, build)
        return answer
