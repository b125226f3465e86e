"""Serves the current problems and the latest drill. It works only while somebody asks."""

import asyncio
import logging
import time

from swarm import api
from swarm.host.background import Background, run_cooperatively
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.dry_runner import DryRunner
from swarm.manager.manager import Manager

log = logging.getLogger(__name__)

# Drills that nobody has typed take at most a hundredth of the time.
_DRILL_PAUSE_FACTOR = 100
_DRILL_PAUSE_MIN_S = 5.0
# A drill copies all tasks for each node. This many copies take about a quarter of an hour.
_DRILLED_TASKS_MAX = 5_000_000


class ProblemMonitor:
    def __init__(self, manager: Manager, dry_runner: DryRunner, background: Background) -> None:
        self._manager = manager
        self._dry_runner = dry_runner
        self._background = background
        self._tracker = ProblemTracker()
        self._lock = asyncio.Lock()
        self._drill: api.DrillResponse | None = None
        self._drilled_version = 0
        # The monotonic time at which the next drill may start.
        self._drill_at = 0.0

    async def list_problems(self) -> list[api.Problem]:
        """Return the problems in this manager's store, worst first. This needs no leader."""
        async with self._lock:
            await run_cooperatively(self._tracker.refresh(self._manager.store, time.time_ns()))
            return self._tracker.list_problems()

    def get_drill(self) -> api.DrillResponse | None:
        """Return the latest drill, and start another one if the cluster has changed since.

        Return None if there is none yet, or if the cluster is too large for it.
        """
        store = self._manager.store
        if store.nodes_total * len(store.tasks()) > _DRILLED_TASKS_MAX:
            return None
        if store.store_version != self._drilled_version and time.monotonic() >= self._drill_at:
            self._drilled_version, self._drill_at = store.store_version, float("inf")
            self._background.spawn(self._run_drill())
        return self._drill

    async def _run_drill(self) -> None:
        began, drill = time.monotonic(), api.DrillResponse()
        try:
            if len(self._manager.store.nodes()) > 1:
                async for response in self._dry_runner.run_drill(api.DrillRequest(), {}):
                    if not response.losses or response.losses[0].findings:
                        drill.MergeFrom(response)
            self._drill = drill
        except InvalidRequest as error:
            self._drill = None
            log.info("the drill was left out: %s", error)
        finally:
            pause_s = _DRILL_PAUSE_FACTOR * (time.monotonic() - began)
            self._drill_at = time.monotonic() + max(pause_s, _DRILL_PAUSE_MIN_S)
