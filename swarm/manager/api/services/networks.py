"""Control API methods for networks."""

import asyncio
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import Agents, examine_networks
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.networks.network_diagnosis import list_conflicts, list_faults
from swarm.model.networks.networks import predefined_networks


@dataclass
class NetworkMethods(ControlRequests):
    agents: Agents

    @on_leader
    async def CreateNetwork(
        self, request: api.CreateNetworkRequest, caller: api.Caller
    ) -> api.CreateNetworkResponse:
        async with self.subnet_lock:
            key = await self.create_object(
                caller,
                request.request_id,
                lambda ids: networks.create(self.store, request.spec, ids, caller.who),
            )
        return api.CreateNetworkResponse(network=self.written_object(api.Network, key))

    async def GetNetwork(
        self, request: api.GetNetworkRequest, context: CallContext
    ) -> api.GetNetworkResponse:
        await self.read(context)
        return api.GetNetworkResponse(network=networks.find_network(self.store, request.reference))

    async def ListNetworks(
        self, request: api.ListNetworksRequest, context: CallContext
    ) -> api.ListNetworksResponse:
        await self.read(context)
        stored = self.store.rows(api.Network)
        return api.ListNetworksResponse(networks=[*predefined_networks(), *stored])

    @on_leader
    async def RemoveNetwork(
        self, request: api.RemoveNetworkRequest, caller: api.Caller
    ) -> api.RemoveNetworkResponse:
        if self.is_done(request.request_id):
            return api.RemoveNetworkResponse(network_id=request.reference)
        key = networks.find_network(self.store, request.reference).id
        await self.commit(
            caller,
            request.request_id,
            lambda: networks.remove(self.store, key, caller.who, prune=request.prune),
        )
        return api.RemoveNetworkResponse(network_id=key)

    @on_leader
    async def ConnectNetwork(
        self, request: api.ConnectNetworkRequest, caller: api.Caller
    ) -> api.ConnectNetworkResponse:
        await self.commit_request(networks.connect, request, caller)
        return api.ConnectNetworkResponse()

    async def DiagnoseNetworks(
        self, request: api.DiagnoseNetworksRequest, context: CallContext
    ) -> api.DiagnoseNetworksResponse:
        await self.read(context)
        nodes = list(self.store.nodes())
        focus = {node.id for node in nodes}
        names = {row.id: row.name for row in self.store.services() if row.ports}
        if request.service:
            service = resolve.service(self.store, request.service)
            names = {service.id: service.name}
            # Report only on the nodes that run the service. The exception is a service with an
            # ingress port, because every node publishes that port.
            if not any(port.publish_mode == api.PUBLISH_MODE_INGRESS for port in service.ports):
                tasks = self.store.tasks_of_service(service.id)
                placed = {t.node_id for t in tasks if t.desired_state <= api.TASK_STATE_RUNNING}
                # If a task is still unscheduled, a fault on any node could be the cause, so check
                # them all.
                focus = focus if "" in placed else placed
        reports = await examine_networks(self.agents, nodes)
        focused = [node for node in nodes if node.id in focus]
        rows = list(self.store.rows(api.Network))
        # Comparing every node's routes with every network can take long, so do it in a thread.
        conflicts = await asyncio.to_thread(list_conflicts, focused, rows, names)
        faults = [*list_faults(nodes, reports, focus), *conflicts]
        return api.DiagnoseNetworksResponse(faults=sorted(faults, key=lambda each: each.hostname))
