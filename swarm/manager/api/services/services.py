"""Control API methods for services."""

import asyncio
import time
from collections.abc import Sequence

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import index_of, on_leader
from swarm.manager.api.calls.views import service_view
from swarm.manager.api.services.service_changes import ServiceChanges
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.images.logins import attach_login
from swarm.manager.core.controlapi.networks.served_domains import list_served
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.services.node_support import why_no_network
from swarm.manager.core.controlapi.stacks import service_releases
from swarm.manager.core.controlapi.stacks.releases import check_job_is_decided
from swarm.manager.core.controlapi.stacks.removed_services import remember_services
from swarm.manager.core.controlapi.warnings.services import find_warnings, warn_of_open_ports
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.requests.requests import RequestIds
from swarm.manager.core.scheduler.demand import demand_with_image
from swarm.manager.core.scheduler.explain import describe_port_faults, why_no_node
from swarm.manager.core.store.domains import list_services_with_domains
from swarm.manager.core.store.kinds import by_port_fault
from swarm.model.limits import UNSHORTENED_SPEC_BYTES_MAX
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.services.defaults import REPLICAS
from swarm.model.services.modes import is_per_node, replicas_in

# Services are listed in smaller batches than other objects, because each one contains both its
# current and its previous spec.
_SERVICES_PER_TURN = 50


class ServiceMethods(ServiceChanges):
    @on_leader
    async def CreateService(
        self, request: api.CreateServiceRequest, caller: api.Caller
    ) -> api.CreateServiceResponse:
        def build() -> api.Transaction:
            ids = RequestIds(request.request_id)
            transaction = service.create(self.store, request.spec, ids, caller.who)
            return attach_login(self.store, transaction, request.spec, request.registry_auth)

        warnings = await self.change_services(caller, request.request_id, build)
        created = self._current_view(RequestIds(request.request_id).new())
        warnings += find_warnings(self.store, created.spec)
        warnings += warn_of_open_ports([created.service])
        warnings += warn_of_ignored_count(request.spec, REPLICAS, created.desired_tasks)
        await self.retry_certificates([created.spec])
        return api.CreateServiceResponse(service=created, warnings=warnings)

    async def GetService(
        self, request: api.GetServiceRequest, context: CallContext
    ) -> api.GetServiceResponse:
        await self.read(context)
        found = resolve.service(self.store, request.reference)
        return api.GetServiceResponse(service=await self._explain_service(found))

    async def _explain_service(self, row: api.Service) -> api.ServiceView:
        """Return the service's view, with the reasons why nodes can't run it."""
        store = self.store
        view = service_view(row, store)
        if is_per_node(view.spec) or row.HasField("pending"):
            nodes, demand = list(store.nodes()), demand_with_image(store, view.spec)
            # Explaining why a service can't be scheduled may scan every node, so do it in a thread.
            view.no_node = await asyncio.to_thread(why_no_node, nodes, demand)
            if view.no_node:
                view.no_network = why_no_network(store, view.spec)
                is_met = await asyncio.to_thread(any, map(demand.meets_constraints, nodes))
                view.constraints_unmet = not is_met
        if row.ports:
            faulty = store.find(api.Node, by_port_fault, row.id)
            view.port_faults.extend(describe_port_faults(faulty, row.id))
        return view

    async def ServiceHistory(
        self, request: api.ServiceHistoryRequest, context: CallContext
    ) -> api.ServiceHistoryResponse:
        await self.read(context)
        store = self.store
        found = resolve.service(store, request.reference)
        rows = [store.revision_row(found.id, n) for n in store.revisions_of_service(found.id)]
        kept = [row for row in rows if row is not None]
        return api.ServiceHistoryResponse(service=found, revisions=kept)

    async def ListServices(
        self, request: api.ListServicesRequest, context: CallContext
    ) -> api.ListServicesResponse:
        await self.read(context)
        if request.references:
            return api.ListServicesResponse(services=await self._find_services(request.references))
        store = self.store
        answer = api.ListServicesResponse()
        async for listed in cooperative_iter(store.services(), _SERVICES_PER_TURN):
            # The service may have been changed or removed while this loop yielded.
            if (row := store.service(listed.id)) is not None:
                answer.services.append(service_view(row, store, short=request.short_specs))
                spec = store.spec(row.id, row.revision) if request.short_specs else None
                if spec is not None and spec.ByteSize() > UNSHORTENED_SPEC_BYTES_MAX:
                    await asyncio.sleep(0)  # Thousands of labels take milliseconds.
        return answer

    async def ListDomains(
        self, request: api.ListDomainsRequest, context: CallContext
    ) -> api.ListDomainsResponse:
        await self.read(context)
        # This doesn't yield, so that it misses no domain that moves to another service.
        rows = list_services_with_domains(self.store)
        return api.ListDomainsResponse(domains=list_served(self.store, rows, time.time_ns()))

    async def _find_services(self, references: Sequence[str]) -> list[api.ServiceView]:
        view_by_id: dict[str, api.ServiceView] = {}
        async for reference in cooperative_iter(references, _SERVICES_PER_TURN):
            try:
                row = resolve.service(self.store, reference)
            except InvalidRequest as error:
                if error.code != ErrorCode.NOT_FOUND:
                    raise
            else:
                view_by_id[row.id] = view_by_id.get(row.id) or await self._explain_service(row)
        return list(view_by_id.values())

    @on_leader
    async def UpdateService(
        self, request: api.UpdateServiceRequest, caller: api.Caller
    ) -> api.UpdateServiceResponse:
        release = 0

        def build() -> api.Transaction:
            nonlocal release
            store = self.store
            transaction, release = service_releases.update(
                store, request, time.time_ns(), caller.who
            )
            if request.rollback:
                return transaction
            return attach_login(store, transaction, request.spec, request.registry_auth)

        before = self.store.service(request.service_id) or api.Service()
        old_spec = self.store.spec(before.id, before.revision) or api.ServiceSpec()
        warnings = await self.change_services(caller, request.request_id, build)
        updated = self._current_view(request.service_id)
        warnings += find_warnings(self.store, updated.spec)
        if updated.spec.endpoint != old_spec.endpoint:
            warnings += warn_of_open_ports([updated.service])
        warnings += warn_of_ignored_count(
            request.spec, replicas_in(old_spec), before.scaled_replicas, updated.desired_tasks
        )
        await self.retry_certificates([updated.spec])
        return api.UpdateServiceResponse(service=updated, warnings=warnings, release=release)

    @on_leader
    async def RunService(
        self, request: api.RunServiceRequest, caller: api.Caller
    ) -> api.RunServiceResponse:
        key = resolve.service(self.store, request.reference).id

        def build() -> api.Transaction:
            check_job_is_decided(self.store, key, time.time_ns())
            return service.run(self.store, key, time.time_ns(), caller.who, replace=request.replace)

        await self.commit(caller, request.request_id, build)
        return api.RunServiceResponse(service=self._current_view(key))

    @on_leader
    async def RemoveService(
        self, request: api.RemoveServiceRequest, caller: api.Caller
    ) -> api.RemoveServiceResponse:
        if self.is_done(request.request_id):
            return api.RemoveServiceResponse(service_id=request.reference)
        key, index = resolve.service(self.store, request.reference).id, index_of(request)

        def build() -> api.Transaction:
            transaction = objects.remove(self.store, api.Service, key, caller.who)
            if index is not None:
                row = service.check_version(self.store, key, 0, index)
                transaction.changes[0].expected_version = row.meta.version
            removed = objects.require(self.store, api.Service, key)
            transaction.changes.extend(remember_services(self.store, [removed]))
            return transaction

        warnings = await self.change_services(caller, request.request_id, build)
        return api.RemoveServiceResponse(service_id=key, warnings=warnings)

    def _current_view(self, service_id: str) -> api.ServiceView:
        """Return the service's API representation, which is empty if the service was removed."""
        found = self.store.service(service_id)
        return api.ServiceView() if found is None else service_view(found, self.store)
