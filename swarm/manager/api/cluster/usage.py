"""The control API method that returns the usage history of nodes and services."""

import asyncio
import time
from dataclasses import dataclass, field

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.agents import UsageReports
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.controlapi.cluster.usage import UsageQuery


@dataclass
class UsageMethods(ControlRequests):
    usage_reports: UsageReports
    # Only one call computes at a time, so that many calls together don't hold up Raft.
    usage_lock: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)

    async def GetUsage(
        self, request: api.GetUsageRequest, context: CallContext
    ) -> api.GetUsageResponse:
        """Answer without waiting for a leader. The store only says which nodes to ask."""
        query = UsageQuery(request, time.time_ns())
        async with self.usage_lock:
            async for service_id in cooperative_iter(query.service_ids, per_turn=1):
                query.locate_service(self.store, service_id)
        reports = await self.usage_reports.fetch(query.choose_nodes(self.store))
        async with self.usage_lock:
            async for service_id in cooperative_iter(query.service_ids, per_turn=1):
                query.sum_service(service_id, reports)
            return query.build_answer(reports)
