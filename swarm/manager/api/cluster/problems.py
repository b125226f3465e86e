"""Control API methods for health, problems and channels. A channel's URL is never returned."""

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial

from swarm import api
from swarm.host.background import run_cooperatively
from swarm.manager.agents import Agents, visit_sites
from swarm.manager.alerts.monitor import ProblemMonitor
from swarm.manager.alerts.sender import check_url, send_message
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster import channels
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.planning.health_check import HealthCheck
from swarm.manager.core.planning.verdict import judge_stack
from swarm.manager.core.requests import rights
from swarm.manager.core.store import Store, redacted
from swarm.manager.dry_runner import DryRunner, IsAwaited
from swarm.manager.resolver import resolve_domains
from swarm.model.limits import PROBLEMS_MAX

# The dashboard should show a problem about as soon as it shows the change that caused it.
_WATCH_PERIOD_S = 0.5


@dataclass
class ProblemMethods(ControlRequests):
    problems: ProblemMonitor
    agents: Agents
    dry_runner: DryRunner

    async def CheckHealth(
        self, request: api.CheckHealthRequest, context: CallContext
    ) -> api.CheckHealthResponse:
        await self.read(context)
        check = HealthCheck(self.store, request, time.time_ns())
        await run_cooperatively(check.examine_tasks())
        visits = (visit_sites(self.agents, visit) for visit in check.judgement.visits)
        answer = check.conclude([one for each in await asyncio.gather(*visits) for one in each])
        if request.with_verdict and request.stack:
            answer.verdict.extend(await self._judge_stack(request.stack, answer, context.caller))
        return answer

    async def _judge_stack(
        self, stack: str, health: api.CheckHealthResponse, caller: api.Caller
    ) -> list[api.VerdictLine]:
        user = rights.user_of(self.store, caller)
        problems = rights.select_visible(self.store, user, await self.problems.list_problems())
        services = self.store.services_of_stack(stack)
        addresses = await resolve_domains([name for row in services for name in row.domain_names])

        def judge(store: Store, is_awaited: IsAwaited) -> list[api.VerdictLine]:
            ids, now_ns = self.dry_runner.ids, time.time_ns()
            drill = partial(
                Drill, store, api.DrillRequest(), ids, now_ns, is_awaited, addresses, stack
            )
            return judge_stack(store, stack, health, problems, addresses, drill, now_ns)

        return await self.dry_runner.run_on_copy(judge)

    async def WatchProblems(
        self, request: api.WatchProblemsRequest, context: CallContext
    ) -> AsyncIterator[api.WatchProblemsResponse]:
        await self.read(context)
        previous = None
        while True:
            found = await self.problems.list_problems()
            drill = self.problems.get_drill() if request.with_drill else None
            response = api.WatchProblemsResponse(problems=found[:PROBLEMS_MAX], drill=drill)
            if response != previous:
                yield (previous := response)
            await asyncio.sleep(_WATCH_PERIOD_S)

    @on_leader
    async def CreateChannel(
        self, request: api.CreateChannelRequest, caller: api.Caller
    ) -> api.CreateChannelResponse:
        if error := await check_url(request.url):
            raise InvalidRequest(error)
        key = await self.create_object(
            caller,
            request.request_id,
            lambda ids: channels.create(self.store, request, ids, caller.who),
        )
        return api.CreateChannelResponse(channel=self.written_object(api.Channel, key))

    async def GetChannel(
        self, request: api.GetChannelRequest, context: CallContext
    ) -> api.GetChannelResponse:
        found = await self.read_object(api.Channel, request.reference, context)
        return api.GetChannelResponse(channel=found)

    async def ListChannels(
        self, request: api.ListChannelsRequest, context: CallContext
    ) -> api.ListChannelsResponse:
        await self.read(context)
        return api.ListChannelsResponse(channels=map(redacted, self.store.rows(api.Channel)))

    @on_leader
    async def RemoveChannel(
        self, request: api.RemoveChannelRequest, caller: api.Caller
    ) -> api.RemoveChannelResponse:
        key = await self.remove_object(api.Channel, request, caller)
        return api.RemoveChannelResponse(channel_id=key)

    async def TestChannel(
        self, request: api.TestChannelRequest, context: CallContext
    ) -> api.TestChannelResponse:
        await self.read(context)
        channel = resolve.find_object(self.store, api.Channel, request.reference)
        hostname = self.manager.hostname
        body = f"Manager {hostname} can reach the channel {channel.name}."
        if error := await send_message(channel.url, "swarm: a test", body):
            raise FailedPrecondition(f"{hostname} couldn't send to {channel.name}. {error}")
        return api.TestChannelResponse(hostname=hostname)
