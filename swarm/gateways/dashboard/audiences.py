"""Group the tabs by the person who has opened them, so that each person costs one feed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress

from swarm import api
from swarm.client import Client, SwarmError
from swarm.gateways.dashboard.access import GUEST
from swarm.gateways.dashboard.feed import Feed
from swarm.gateways.dashboard.tab import CallLimit
from swarm.gateways.dashboard.threads import call_in_thread
from swarm.host.background import Background, cancel_and_wait
from swarm.model.calls.acting import Visitor

# A feed outlives its last tab by about this long, so that a reload needn't list the cluster again.
_IDLE_S = 60.0
# Without a leader, nobody can say whether a name is a user's. The page must then still open.
_IDENTIFY_S = 3.0


class Audience:
    """The tabs that share a feed and a limit on calls.

    They are those of one token, of one user whom a proxy names, or of all guests.
    """

    def __init__(self, client: Client, visitor: Visitor | None) -> None:
        self.is_guests = visitor == GUEST
        self.feed = Feed(client, visitor)
        self.call_limit = CallLimit()
        self.tab_count = 0
        self.left_at = time.monotonic()
        self.has_ended = False


class Audiences:
    """`on_rejection` gets a visitor whose token or user is gone, and the manager's reason."""

    def __init__(self, client: Client, on_rejection: Callable[[Visitor | None, str], None]) -> None:
        self._client = client
        self._on_rejection = on_rejection
        self._audience_by_visitor: dict[Visitor | None, Audience] = {}
        self._feeds = Background()

    @asynccontextmanager
    async def join_audience(self, visitor: Visitor | None) -> AsyncGenerator[Audience]:
        """Count a tab as one of the visitor's audience during the block."""
        key = visitor and visitor._replace(address="")
        if key and key.name and key not in self._audience_by_visitor and await self._is_guest(key):
            key = GUEST
        audience = self._audience_by_visitor.get(key)
        if audience is None:
            audience = self._audience_by_visitor[key] = Audience(self._client, key)
            self._feeds.spawn(self._run_feed(key, audience))
        audience.tab_count += 1
        try:
            yield audience
        finally:
            audience.tab_count -= 1
            audience.left_at = time.monotonic()

    async def close(self) -> None:
        await self._feeds.cancel()

    async def _is_guest(self, visitor: Visitor) -> bool:
        with suppress(SwarmError, TimeoutError), self._client.clone(acts_as=visitor) as client:
            answer = await asyncio.wait_for(call_in_thread(client.users.get_caller), _IDENTIFY_S)
            return answer.caller.kind == api.CALLER_KIND_GUEST
        return False

    async def _run_feed(self, visitor: Visitor | None, audience: Audience) -> None:
        following = asyncio.create_task(audience.feed.run())
        try:
            while audience.tab_count or time.monotonic() - audience.left_at < _IDLE_S:
                if (await asyncio.wait([following], timeout=_IDLE_S))[0]:
                    self._on_rejection(visitor, following.result())
                    return
        finally:
            audience.has_ended = True
            del self._audience_by_visitor[visitor]
            await cancel_and_wait(following)
