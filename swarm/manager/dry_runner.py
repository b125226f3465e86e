"""Runs plans, explanations and drills in a thread, so that they don't delay Raft."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import TypeVar

from swarm import api
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import Ids, RandomIds, Store
from swarm.manager.core.store.domains import list_services_with_domains
from swarm.manager.manager import Manager
from swarm.manager.resolver import resolve_domains

_Answer = TypeVar("_Answer")
# Returns False once nobody waits for the answer.
IsAwaited = Callable[[], bool]


class DryRunner:
    """Runs one job at a time, to limit memory use.

    Jobs slow down the event loop, so each is followed by a pause as long as the job itself.
    """

    def __init__(self, manager: Manager) -> None:
        self._manager = manager
        self._lock = asyncio.Semaphore()
        self.ids: Ids = RandomIds(random.SystemRandom().getrandbits)

    async def run_on_copy(self, work: Callable[[Store, IsAwaited], _Answer]) -> _Answer:
        """Run `work` on a copy of the store as it is when the job starts."""

        def prepare() -> Callable[[IsAwaited], _Answer]:
            store = self._manager.store
            image = store.snapshot(store.applied_index, 0, api.ConfState())
            return lambda is_awaited: work(Store.from_image(image), is_awaited)

        return await self._run_alone(prepare)

    async def run_drill(
        self, request: api.DrillRequest, copy_ages_ns: Mapping[str, int]
    ) -> AsyncIterator[api.DrillResponse]:
        """Yield the drill's overview, and then each loss. Other jobs can run between two losses."""
        services = list_services_with_domains(self._manager.store)
        addresses = await resolve_domains([name for row in services for name in row.domain_names])
        drill = await self.run_on_copy(
            lambda store, is_awaited: Drill(
                store, request, self.ids, time.time_ns(), is_awaited, addresses
            )
        )
        yield drill.overview
        for loss in drill.losses:
            tried = await self._run_alone(
                lambda loss=loss: partial(drill.try_loss, loss, copy_ages_ns=copy_ages_ns)
            )
            yield api.DrillResponse(losses=[tried])

    async def _run_alone(self, prepare: Callable[[], Callable[[IsAwaited], _Answer]]) -> _Answer:
        """Wait for other jobs, call `prepare` on the event loop, and run its result in a thread."""
        await self._lock.acquire()
        awaited = [True]
        running: asyncio.Future[_Answer] | None = None
        began = time.monotonic()
        try:
            running = asyncio.ensure_future(asyncio.to_thread(prepare(), lambda: bool(awaited)))
            return await asyncio.shield(running)
        finally:
            awaited.clear()
            if running is not None and not running.done():
                await asyncio.wait({running})
                running.exception()  # retrieve the exception so that asyncio doesn't log it
            took_s = time.monotonic() - began
            asyncio.get_running_loop().call_later(took_s, self._lock.release)
