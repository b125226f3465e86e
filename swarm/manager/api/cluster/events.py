"""The control API method that streams past and live cluster events."""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from itertools import islice

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.controlapi.events.event_history import EventCounter
from swarm.manager.core.store import StoreChange
from swarm.manager.errors import Unavailable
from swarm.manager.watches import Watch

_PAGE = 500
_KINDS_NOT_IN_HISTORY = frozenset({"container", "image", "volume"})


class EventMethods(ControlRequests):
    async def Events(
        self, request: api.EventsRequest, context: CallContext
    ) -> AsyncIterator[api.EventsResponse]:
        await self.read(context)
        with self.manager.watches.open() as watch:
            # Don't await between subscribing to changes and reading past events, or an event could
            # be sent twice.
            past, missed = self._past_changes(request)
            reached = self.store.store_version
            async for answer in self._past_events(request, past, missed=missed):
                yield answer
            yield api.EventsResponse(store_version=reached)
            while (left_s := _left_s(request)) is None or left_s > 0:
                changes = await _next_changes(watch, left_s)
                if changes is None:
                    raise Unavailable("The events came faster than they were read. Start again.")
                answer = self._build_response(changes, request)
                if answer.events:
                    answer.store_version = changes[-1].store_version
                    yield answer

    async def _past_events(
        self, request: api.EventsRequest, past: Sequence[StoreChange], *, missed: bool
    ) -> AsyncIterator[api.EventsResponse]:
        """Yield whether events are missing, and then the past events in pages."""
        starts = range(0, len(past), _PAGE)
        pages = (self._build_response(past[start : start + _PAGE], request) for start in starts)
        kinds, history = frozenset(request.kinds), self.manager.event_history
        if not request.count_repeats or request.after_store_version:
            yield api.EventsResponse(missed=missed)
            for page in pages:
                yield page
            return
        # The store's changes give exact counts for the requested time, but don't reach as far back.
        if missed and not kinds & _KINDS_NOT_IN_HISTORY:
            counter, missed = history, not history.is_complete_since(request.since_ns, self.store)
        else:
            counter = EventCounter()
            for page in pages:
                counter.add_events(page.events)
                await asyncio.sleep(0)
            missed = missed or counter.forgotten_until_ns > 0
        counted = counter.events_between(request.since_ns, request.until_ns or float("inf"))
        events = (event for event in counted if not kinds or event.kind in kinds)
        yield api.EventsResponse(missed=missed)
        while page := list(islice(events, _PAGE)):
            yield api.EventsResponse(events=page)

    def _past_changes(self, request: api.EventsRequest) -> tuple[Sequence[StoreChange], bool]:
        """Return the requested past changes, and whether some of them are no longer retained."""
        store = self.store
        if request.after_store_version:
            changes = store.changes_since(request.after_store_version)
            return changes or (), changes is None
        if not request.since_ns:
            return (), False
        kept = store.changes_kept()
        forgotten = store.store_version > len({change.store_version for change in kept})
        missed = forgotten and (not kept or kept[0].at_ns > request.since_ns)
        return [change for change in kept if change.at_ns >= request.since_ns], missed

    def _build_response(
        self, changes: Sequence[StoreChange], request: api.EventsRequest
    ) -> api.EventsResponse:
        until_ns = request.until_ns or float("inf")
        events = events_of(changes, self.store, frozenset(request.kinds))
        return api.EventsResponse(events=[event for event in events if event.at_ns <= until_ns])


def _left_s(request: api.EventsRequest) -> float | None:
    """Return the seconds until the request's end time, or None if it has no end time."""
    return (request.until_ns - time.time_ns()) / 1e9 if request.until_ns else None


async def _next_changes(watch: Watch, timeout_s: float | None) -> Sequence[StoreChange] | None:
    """Wait for the next changes. Return () on timeout, or None if the watch was dropped."""
    try:
        async with asyncio.timeout(timeout_s):
            return await watch.next()
    except TimeoutError:
        return ()
