"""Control API methods for `--plan`, `explain` and `drill`, which run on a copy of the store."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.requests import rights
from swarm.manager.dry_runner import DryRunner


@dataclass
class PlanMethods(ControlRequests):
    dry_runner: DryRunner
    node_volumes: NodeVolumes

    async def Plan(self, request: api.PlanRequest, context: CallContext) -> api.PlanResponse:
        await self.read(context)
        ids, user = self.dry_runner.ids, rights.user_of(self.store, context.caller)
        return await self.dry_runner.run_on_copy(
            lambda store, is_awaited: plan(
                store, request.changes, ids, time.time_ns(), is_awaited, user
            )
        )

    async def Explain(
        self, request: api.ExplainRequest, context: CallContext
    ) -> api.ExplainResponse:
        await self.read(context)
        return await self.dry_runner.run_on_copy(
            lambda store, _: explain(store, request, time.time_ns())
        )

    async def Drill(
        self, request: api.DrillRequest, context: CallContext
    ) -> AsyncIterator[api.DrillResponse]:
        await self.read(context)
        datasets = list(self.store.rows(api.Dataset))
        ages_ns = await self.node_volumes.find_copy_ages(self.store, datasets)
        async for response in self.dry_runner.run_drill(request, ages_ns):
            yield response
