"""Control API methods for `--plan` and `explain`, which run on a copy of the local store."""

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import RandomIds, Store

_Answer = TypeVar("_Answer")


@dataclass
class PlanMethods(ControlRequests):
    _plan_lock: asyncio.Semaphore = field(init=False, default_factory=asyncio.Semaphore)

    async def Plan(self, request: api.PlanRequest, context: Context) -> api.PlanResponse:
        ids = RandomIds(random.SystemRandom().getrandbits)
        return await self._run_on_copy(
            context,
            lambda store, is_awaited: plan(store, request.changes, ids, time.time_ns(), is_awaited),
        )

    async def Explain(self, request: api.ExplainRequest, context: Context) -> api.ExplainResponse:
        return await self._run_on_copy(
            context, lambda store, _: explain(store, request, time.time_ns())
        )

    async def _run_on_copy(
        self, context: Context, work: Callable[[Store, Callable[[], bool]], _Answer]
    ) -> _Answer:
        """Run `work` in a thread on a copy of the store.

        `work` also receives a callback to check whether the client is still waiting. Jobs run one
        at a time to limit memory use. They slow down the event loop, so each job is followed by a
        pause as long as the job itself.
        """
        await self._plan_lock.acquire()
        awaited = [True]
        running: asyncio.Future[_Answer] | None = None
        began = time.monotonic()
        try:
            await self.read(context)
            began = time.monotonic()
            image = self.store.snapshot(self.store.applied_index, 0, api.ConfState())
            running = asyncio.ensure_future(
                asyncio.to_thread(lambda: work(Store.from_image(image), lambda: bool(awaited)))
            )
            return await asyncio.shield(running)
        finally:
            awaited.clear()
            if running is not None and not running.done():
                await asyncio.wait({running})
                running.exception()  # retrieve the exception so that asyncio doesn't log it
            took_s = time.monotonic() - began
            asyncio.get_running_loop().call_later(took_s, self._plan_lock.release)
