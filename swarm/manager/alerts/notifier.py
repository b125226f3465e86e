"""Sends the notifications that the core writes, and records each result."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from swarm import api
from swarm.host.background import Background
from swarm.manager.alerts.monitor import ProblemMonitor
from swarm.manager.alerts.sender import send_message
from swarm.manager.core.alerts.notifications import Message, Notifications
from swarm.manager.core.alerts.problems import problem_without_leader
from swarm.manager.core.controlapi import objects
from swarm.manager.errors import Unavailable
from swarm.manager.manager import Manager

log = logging.getLogger(__name__)

_PERIOD_S = 1.0
_SaveRow = Callable[[api.Channel], Awaitable[None]]


class Notifier:
    """Runs on every manager. The leader reports problems, and the others the lack of a leader."""

    def __init__(self, manager: Manager, monitor: ProblemMonitor, background: Background) -> None:
        self._manager = manager
        self._monitor = monitor
        self._background = background
        self._notifications, self._own_notifications = Notifications(), Notifications()
        # Nothing can be stored without a leader, so these rows record what this manager has said.
        self._own_row_by_id: dict[str, api.Channel] = {}
        self._leaderless_since_ns = 0
        self._busy_channel_ids: set[str] = set()

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_PERIOD_S)
            if not self._manager.store.rows(api.Channel):
                continue
            self._report_leaderless()
            if self._manager.core.is_leader_ready:
                await self._report_problems()

    async def _report_problems(self) -> None:
        problems = await self._monitor.list_problems()
        for channel in self._manager.store.rows(api.Channel):
            self._start_message(self._notifications, channel, problems, self._commit_row)

    def _report_leaderless(self) -> None:
        problems: list[api.Problem] = []
        if self._manager.core.leader:
            self._leaderless_since_ns = 0
        else:
            self._leaderless_since_ns = self._leaderless_since_ns or time.time_ns()
            problems.append(
                problem_without_leader(self._manager.hostname, self._leaderless_since_ns)
            )
        for stored in self._manager.store.rows(api.Channel):
            blank = api.Channel(id=stored.id, name=stored.name, url=stored.url)
            channel = self._own_row_by_id.get(stored.id, blank)
            self._start_message(self._own_notifications, channel, problems, self._keep_row)

    def _start_message(
        self,
        notifications: Notifications,
        channel: api.Channel,
        problems: Sequence[api.Problem],
        save_row: _SaveRow,
    ) -> None:
        if channel.id in self._busy_channel_ids:
            return
        if message := notifications.write_message(channel, problems, time.time_ns()):
            self._busy_channel_ids.add(channel.id)
            self._background.spawn(self._deliver(notifications, message, save_row))

    async def _deliver(
        self, notifications: Notifications, message: Message, save_row: _SaveRow
    ) -> None:
        channel = message.channel
        try:
            error = ""
            if message.body:
                error = await send_message(channel.url, message.title, message.body, message.kind)
            if error:
                log.warning("no message was sent to channel %s: %s", channel.name, error)
            row = notifications.record_result(message, error, time.time_ns())
            if row != channel:
                await save_row(row)
        finally:
            self._busy_channel_ids.remove(channel.id)

    async def _commit_row(self, row: api.Channel) -> None:
        """Store the row, unless the channel has changed or another manager leads by now."""
        while self._manager.core.is_leader_ready:
            with suppress(Unavailable):
                await self._manager.propose(objects.replace(row, "notifier"))
                return
            await asyncio.sleep(_PERIOD_S)

    async def _keep_row(self, row: api.Channel) -> None:
        self._own_row_by_id[row.id] = row
