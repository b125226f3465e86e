"""Control API methods for services."""

import asyncio
import time

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests, cooperative_iter, index_of
from swarm.manager.api.views import service_view
from swarm.manager.core.requests import RequestIds
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.scheduler.explain import why_no_node
from swarm.manager.core.validate import registry_login, resolve, service
from swarm.manager.core.validate.registry_login import without_login
from swarm.manager.core.validate.service_spec import warnings_about
from swarm.model.modes import is_per_node

# Services are listed in smaller batches than other rows, because each includes two specs.
_SERVICES_PER_TURN = 50


class ServiceMethods(ControlRequests):
    async def CreateService(
        self, request: api.CreateServiceRequest, context: Context
    ) -> api.CreateServiceResponse:
        return await self.forwarding.on_leader(
            context, request, self._create, lambda leader: leader.CreateService
        )

    async def GetService(
        self, request: api.GetServiceRequest, context: Context
    ) -> api.GetServiceResponse:
        await self.read(context)
        store = self.manager.store
        found = resolve.service(store, request.reference)
        answer = api.GetServiceResponse(service=service_view(found, store))
        if is_per_node(answer.service.spec) or found.HasField("pending"):
            nodes, demand = list(store.nodes()), demand_of(answer.service.spec)
            # This runs in a thread because it may scan every node.
            answer.service.no_node = await asyncio.to_thread(why_no_node, nodes, demand)
        return answer

    async def ListServices(
        self, request: api.ListServicesRequest, context: Context
    ) -> api.ListServicesResponse:
        await self.read(context)
        store = self.manager.store
        answer = api.ListServicesResponse()
        async for listed in cooperative_iter(store.services(), _SERVICES_PER_TURN):
            # The service may have been changed or removed while this loop yielded.
            if (row := store.service(listed.id)) is not None:
                answer.services.append(service_view(row, store))
        return answer

    async def UpdateService(
        self, request: api.UpdateServiceRequest, context: Context
    ) -> api.UpdateServiceResponse:
        return await self.forwarding.on_leader(
            context, request, self._update, lambda leader: leader.UpdateService
        )

    async def RemoveService(
        self, request: api.RemoveServiceRequest, context: Context
    ) -> api.RemoveServiceResponse:
        return await self.forwarding.on_leader(
            context, request, self._remove, lambda leader: leader.RemoveService
        )

    async def ServiceHistory(
        self, request: api.ServiceHistoryRequest, context: Context
    ) -> api.ServiceHistoryResponse:
        await self.read(context)
        store = self.manager.store
        found = resolve.service(store, request.reference)
        rows = [store.revision_row(found.id, n) for n in store.revisions_of_service(found.id)]
        kept = [row for row in rows if row is not None]
        return api.ServiceHistoryResponse(service=without_login(found), revisions=kept)

    async def _create(
        self, request: api.CreateServiceRequest, who: str
    ) -> api.CreateServiceResponse:
        request_id = request.request_id

        def build() -> api.Transaction:
            ids = RequestIds(request_id)
            store, now_ns = self.manager.store, time.time_ns()
            transaction = service.create(store, request.spec, ids, now_ns, who)
            registry_login.attach_login(transaction, request.registry_auth)
            return transaction

        await self.commit(request_id, build)
        created = self._current_view(RequestIds(request_id).new())
        return api.CreateServiceResponse(service=created, warnings=warnings_about(request.spec))

    async def _update(
        self, request: api.UpdateServiceRequest, who: str
    ) -> api.UpdateServiceResponse:
        def build() -> api.Transaction:
            store, key, version = self.manager.store, request.service_id, request.version
            index, now_ns = index_of(request), time.time_ns()
            if request.rollback:
                to = request.rollback_to
                return service.rollback(store, key, version, now_ns, who, to, index)
            transaction = service.update(store, key, version, request.spec, now_ns, who, index)
            registry_login.attach_login(transaction, request.registry_auth)
            return transaction

        await self.commit(request.request_id, build)
        warnings = [] if request.rollback else warnings_about(request.spec)
        return api.UpdateServiceResponse(
            service=self._current_view(request.service_id), warnings=warnings
        )

    async def _remove(
        self, request: api.RemoveServiceRequest, who: str
    ) -> api.RemoveServiceResponse:
        if self.is_done(request.request_id):
            return api.RemoveServiceResponse(service_id=request.reference)
        service_id = resolve.service(self.manager.store, request.reference).id

        def build() -> api.Transaction:
            return service.remove(self.manager.store, service_id, who)

        await self.commit(request.request_id, build)
        return api.RemoveServiceResponse(service_id=service_id)

    def _current_view(self, service_id: str) -> api.ServiceView:
        """Return the service's current view, or an empty one if it has been removed."""
        found = self.manager.store.service(service_id)
        return api.ServiceView() if found is None else service_view(found, self.manager.store)
