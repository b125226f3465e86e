"""Control API methods for volumes."""

import time
from collections import defaultdict
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import READ_TIMEOUT_S, ControlRequests, on_leader
from swarm.manager.core.controlapi.data import data_references, visible_data, volumes
from swarm.manager.core.controlapi.ownership import stack_of_owner
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests import audit, rights
from swarm.manager.core.requests.rights.callers import is_admin
from swarm.manager.core.store import is_down
from swarm.manager.core.store.objects import hostname_of
from swarm.model.stacks.stacks import owns_stack
from swarm.model.text import truncate_id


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

    async def FindPaths(
        self, request: api.FindPathsRequest, context: CallContext
    ) -> api.FindPathsResponse:
        await self.read(context)
        found = await self.node_volumes.find_paths(request.paths)
        return volumes.describe_holders(self.store, request.paths, found)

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
        recorded = volumes.with_datasets(store, found, time.time_ns())
        answer = api.ListVolumesResponse(
            volumes=volumes.with_definitions(store, recorded),
            missing_nodes=[hostnames[key] for key in hostnames if key not in found],
        )
        for volume in answer.volumes:
            volume.hostname = hostnames.get(volume.node_id) or volume.hostname
            volume.dangling = not (volume.in_use or needed.has(volume.node_id, volume.name))
        return answer

    @on_leader
    async def RemoveVolumes(
        self, request: api.RemoveVolumesRequest, caller: api.Caller
    ) -> api.RemoveVolumesResponse:
        await self.manager.read(READ_TIMEOUT_S)
        if request.dry_run:
            return api.RemoveVolumesResponse(removals=await self._remove_from_nodes(request))
        removals: list[api.VolumeRemoval] = []

        def build() -> api.Transaction:
            removed = [one for one in removals if not one.refusal]
            transaction = volumes.forget(self.store, removed, caller.who)
            transaction.audit.CopyFrom(audit.describe_removal(self.store, caller, request, removed))
            return transaction

        try:
            removals += await self._remove_from_nodes(request)
        except InvalidRequest:
            await self.commit(caller, "", build)
            raise
        await self.commit(caller, "", build)
        return api.RemoveVolumesResponse(removals=removals)

    async def _remove_from_nodes(
        self, request: api.RemoveVolumesRequest
    ) -> list[api.VolumeRemoval]:
        """Return the result for each volume whose node answers, or a dry run's refusals."""
        store = self.store
        # Without `dangling`, a volume in use fails the request.
        volumes.check_free(
            store, [one for one in request.volumes if not (request.dangling and one.name)]
        )
        needed = volumes.NeededVolumes(store) if request.dangling else None
        going = defaultdict[str, api.RemoveNodeVolumesRequest](api.RemoveNodeVolumesRequest)
        removals: list[api.VolumeRemoval] = []
        for place in request.volumes:
            removal = api.VolumeRemoval(
                name=place.name, node_id=place.node_id, generation_id=place.generation_id
            )
            what = (
                f"Volume {place.name}"
                if place.name
                else f"Generation {truncate_id(place.generation_id)}"
            )
            node = store.node(place.node_id)
            if needed is not None and needed.has(place.node_id, place.name):
                removal.refusal = f"{what} was not removed, because a service needs it now."
            elif node is None:  # No node of the cluster has this volume, so no data is removed.
                removal.reclaimed_bytes = 0
            elif is_down(node):
                removal.refusal = (
                    f"{what} was not removed from {hostname_of(node)}, because the node is down. "
                    f"Start the node, or remove it with `swarmctl node rm {hostname_of(node)}`."
                )
            else:
                going[place.node_id].volumes.append(place)
                continue
            removals.append(removal)
        if request.dry_run:
            return [one for one in removals if one.refusal]
        return [*removals, *await self.node_volumes.remove(going)]

    async def ListGenerations(
        self, request: api.ListGenerationsRequest, context: CallContext
    ) -> api.ListGenerationsResponse:
        await self.read(context)
        store, user = self.store, rights.user_of(self.store, context.caller)
        owner = data_references.find_repository(store, request.name) if request.name else ""
        found = [
            one
            for _, one in data_references.list_generations(store)
            if owner in ("", one.owner.name) or request.name in one.volumes
            if is_admin(user) or owns_stack(user, stack_of_owner(one.owner))
        ]
        await self.node_volumes.measure(found)
        found.sort(key=lambda one: (one.owner.name, one.created_at_ns, one.id))
        return api.ListGenerationsResponse(generations=found)

    @on_leader
    async def LeaveVolumes(
        self, request: api.LeaveVolumesRequest, caller: api.Caller
    ) -> api.LeaveVolumesResponse:
        await self.commit_request(visible_data.allow_leaving, request, caller)
        return api.LeaveVolumesResponse()
