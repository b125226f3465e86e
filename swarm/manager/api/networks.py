"""Control API methods for networks."""

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests, on_leader
from swarm.manager.core.validate import networks
from swarm.model.networks import PREDEFINED


class NetworkMethods(ControlRequests):
    @on_leader
    async def CreateNetwork(
        self, request: api.CreateNetworkRequest, who: str
    ) -> api.CreateNetworkResponse:
        async with self.subnet_lock:
            key = await self.create_object(
                request.request_id, lambda ids: networks.create(self.store, request.spec, ids, who)
            )
        return api.CreateNetworkResponse(network=self.written_object(api.Network, key))

    async def GetNetwork(
        self, request: api.GetNetworkRequest, context: Context
    ) -> api.GetNetworkResponse:
        await self.read(context)
        return api.GetNetworkResponse(network=networks.find_network(self.store, request.reference))

    async def ListNetworks(
        self, request: api.ListNetworksRequest, context: Context
    ) -> api.ListNetworksResponse:
        await self.read(context)
        predefined = [networks.find_network(self.store, name) for name in PREDEFINED]
        return api.ListNetworksResponse(networks=[*predefined, *self.store.rows(api.Network)])

    @on_leader
    async def RemoveNetwork(
        self, request: api.RemoveNetworkRequest, who: str
    ) -> api.RemoveNetworkResponse:
        if self.is_done(request.request_id):
            return api.RemoveNetworkResponse(network_id=request.reference)
        key = networks.find_network(self.store, request.reference).id
        await self.commit(request.request_id, lambda: networks.remove(self.store, key, who))
        return api.RemoveNetworkResponse(network_id=key)
