"""Control API methods for `--plan`, `explain` and `drill`, which run on a copy of the store."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm import api
from swarm.manager.api.callers import CallContext
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core import rights
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.rehearsals import Rehearsals
from swarm.model.features import DRILL_RESTORES
from swarm.model.messages import copy_with


@dataclass
class PlanMethods(ControlRequests):
    rehearsals: Rehearsals

    async def Plan(self, request: api.PlanRequest, context: CallContext) -> api.PlanResponse:
        await self.read(context)
        ids, user = self.rehearsals.ids, rights.user_of(self.store, context.caller)
        return await self.rehearsals.run_on_copy(
            lambda store, is_awaited: plan(
                store, request.changes, ids, time.time_ns(), is_awaited, user
            )
        )

    async def Explain(
        self, request: api.ExplainRequest, context: CallContext
    ) -> api.ExplainResponse:
        await self.read(context)
        return await self.rehearsals.run_on_copy(
            lambda store, _: explain(store, request, time.time_ns())
        )

    async def Drill(
        self, request: api.DrillRequest, context: CallContext
    ) -> AsyncIterator[api.DrillResponse]:
        await self.read(context)
        async for response in self.rehearsals.run_drill(request):
            is_new = request.feature_level >= DRILL_RESTORES.level
            yield response if is_new else _with_old_results(response)


def _with_old_results(response: api.DrillResponse) -> api.DrillResponse:
    """Return a copy for swarmctl 0.2.0, which crashes on a result that it doesn't know."""
    shown = copy_with(response)
    for part in (part for loss in shown.losses for part in (loss, *loss.findings)):
        if part.result == api.DRILL_RESULT_NEEDS_RESTORE:
            part.result = api.DRILL_RESULT_STAYS_DOWN
    return shown
