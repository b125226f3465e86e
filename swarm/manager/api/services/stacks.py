"""Control API methods for stacks."""

import time

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import on_leader
from swarm.manager.api.services.data_rollbacks import start_data_rollback
from swarm.manager.api.services.service_changes import ServiceChanges
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.services.node_support import warn_of_missing_names
from swarm.manager.core.controlapi.stacks import (
    canaries,
    previews,
    releases,
    stack,
    stack_copies,
    stack_rollback,
)
from swarm.manager.core.controlapi.stacks.release_result import specs_of
from swarm.manager.core.controlapi.stacks.removed_services import list_environments
from swarm.manager.core.controlapi.warnings.interruptions import list_gaps
from swarm.manager.core.controlapi.warnings.services import find_warnings_of_all, warn_of_open_ports
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests.requests import RequestIds
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.services.defaults import REPLICAS
from swarm.model.services.modes import replicas_in


class StackMethods(ServiceChanges):
    async def DeployStack(
        self, request: api.DeployStackRequest, context: CallContext
    ) -> api.DeployStackResponse:
        if request.plan:
            await self.read(context)
            store, ids = self.store, RequestIds(request.request_id)
            transaction, changes = stack.deploy(store, request, ids, time.time_ns(), "")
            self.check_dry_run(context.caller, transaction)
            source = request.data_from or find_source(store, request.name)
            last = list_environments(store, request.name)
            return api.DeployStackResponse(
                changes=changes, data_from=source, last_environments=last
            )
        return await self.forwarding.on_leader(context, request, self._deploy_stack, "DeployStack")

    @on_leader
    async def RecordAdvice(
        self, request: api.RecordAdviceRequest, caller: api.Caller
    ) -> api.RecordAdviceResponse:
        await self.commit_request(releases.record_advice, request, caller)
        return api.RecordAdviceResponse()

    async def StackHistory(
        self, request: api.StackHistoryRequest, context: CallContext
    ) -> api.StackHistoryResponse:
        stack.check_name(request.name)
        await self.read(context)
        releases.require_releases(self.store, request.name)
        read = releases.summarize if request.brief else releases.history
        found = read(self.store, request.name, time.time_ns())
        return api.StackHistoryResponse(releases=found)

    async def ListReleases(
        self, request: api.ListReleasesRequest, context: CallContext
    ) -> api.ListReleasesResponse:
        await self.read(context)
        answer = api.ListReleasesResponse()
        names = sorted({release.stack for release in self.store.rows(api.Release)})
        async for name in cooperative_iter(names, 1):
            answer.releases.extend(releases.summarize(self.store, name, time.time_ns()))
        return answer

    @on_leader
    async def RollbackStack(
        self, request: api.RollbackStackRequest, caller: api.Caller
    ) -> api.RollbackStackResponse:
        if request.with_data:
            return await start_data_rollback(self, request, caller)
        if request.dry_run:
            raise InvalidRequest("Only a rollback with data has a dry run. Ask for a plan instead.")
        answers: list[api.RollbackStackResponse] = []

        def build() -> api.Transaction:
            ids = RequestIds(request.request_id)
            transaction, answer = stack_rollback.rollback(
                self.store, request, ids, time.time_ns(), caller.who
            )
            answers.append(answer)
            return transaction

        warnings = await self.change_services(caller, request.request_id, build)
        advice = self._list_advice(request.name)
        newest = releases.require_releases(self.store, request.name)[-1]
        if answers:
            answers[-1].warnings.extend(text for text in warnings if text not in advice)
            answers[-1].advice.extend(advice)
            answers[-1].release.CopyFrom(newest)
            return answers[-1]
        # The client has retried a rollback that had already succeeded.
        return api.RollbackStackResponse(
            release=newest,
            rollback_to=request.to or newest.rollback_to or newest.number,
            changes=self._current_services(request.name),
            services=specs_of(self.store, newest).values(),
            notes=[stack_rollback.DATA_NOTE],
        )

    @on_leader
    async def CopyStack(
        self, request: api.CopyStackRequest, caller: api.Caller
    ) -> api.CopyStackResponse:
        warnings: list[str] = []

        def build() -> api.Transaction:
            ids = RequestIds(request.request_id)
            transaction, warnings[:] = stack_copies.copy(
                self.store, request, ids, time.time_ns(), caller.who
            )
            return transaction

        if request.dry_run:
            self.check_dry_run(caller, build())
        else:
            async with self.subnet_lock:
                await self.commit(caller, request.request_id, build)
        return api.CopyStackResponse(warnings=warnings)

    @on_leader
    async def EndCanaries(
        self, request: api.EndCanariesRequest, caller: api.Caller
    ) -> api.EndCanariesResponse:
        answers: list[api.EndCanariesResponse] = []

        def build() -> api.Transaction:
            ids = RequestIds(request.request_id)
            transaction, answer = canaries.end(self.store, request, ids, time.time_ns(), caller.who)
            answers.append(answer)
            return transaction

        warnings = await self.change_services(caller, request.request_id, build)
        if answers:
            answers[-1].warnings.extend(warnings)
            return answers[-1]
        # The client has retried a request that had already succeeded.
        rows = canaries.services_named(self.store, request)
        return api.EndCanariesResponse(services=[self.store.current_spec(row.id) for row in rows])

    @on_leader
    async def RemoveStack(
        self, request: api.RemoveStackRequest, caller: api.Caller
    ) -> api.RemoveStackResponse:
        changes: list[api.StackChange] = []
        sources: list[str] = []

        def build() -> api.Transaction:
            transaction, done = stack.remove(self.store, request.name, caller.who)
            changes[:], sources[:] = done, [find_source(self.store, request.name)]
            return transaction

        warnings = await self.change_services(caller, request.request_id, build)
        # After a retry, only the data says that the stack was a preview.
        source = sources[0] if sources else find_source(self.store, request.name)
        return api.RemoveStackResponse(changes=changes, warnings=warnings, data_from=source)

    async def _deploy_stack(
        self, request: api.DeployStackRequest, caller: api.Caller
    ) -> api.DeployStackResponse:
        changes: list[api.StackChange] = []
        notes: list[str] = []

        def build() -> api.Transaction:
            ids = RequestIds(request.request_id)
            transaction, done = stack.deploy(self.store, request, ids, time.time_ns(), caller.who)
            changes[:], notes[:] = done, previews.convert(self.store, request)[1]
            return transaction

        async with self.subnet_lock:
            warnings = await self.change_services(caller, request.request_id, build)
        # A request with a used id isn't checked again, so it may name another stack's services.
        rows = self.store.services_of_stack(request.name)
        spec_by_name = {row.name: self.store.current_spec(row.id) for row in rows}
        sent = [spec for spec in request.services if spec.annotations.name in spec_by_name]
        specs = [spec_by_name[spec.annotations.name] for spec in sent]
        advice = [*notes, *self._list_advice(request.name)]
        for given, stored in zip(sent, specs, strict=True):
            advice += warn_of_ignored_count(given, REPLICAS, replicas_in(stored))
        advice += warn_of_missing_names(self.store, sent)
        await self.retry_certificates(specs)
        return api.DeployStackResponse(
            changes=changes or self._current_services(request.name),
            warnings=[text for text in warnings if text not in advice],
            advice=advice,
            release=next(reversed(self.store.releases_of(request.name)), None),
            data_from=find_source(self.store, request.name),
        )

    def _list_advice(self, name: str) -> list[str]:
        """Return the warnings about all services of a stack, whether they have changed or not."""
        store, rows = self.store, self.store.services_of_stack(name)
        rows = sorted(rows, key=lambda row: row.name)
        specs = [store.current_spec(row.id) for row in rows]
        return [
            *find_warnings_of_all(store, specs),
            *list_gaps(store, rows),
            *warn_of_open_ports(rows),
        ]

    def _current_services(self, name: str) -> list[api.StackChange]:
        """List the stack's services.

        This is the response when a client retries a deployment that has already succeeded.
        """
        return [
            api.StackChange(table=api.TABLE_SERVICE, id=row.id, name=row.name)
            for row in self.store.services_of_stack(name)
        ]
