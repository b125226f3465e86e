"""Keep past events, and count repeated ones in one entry.

The store remembers only its last changes, and a crash loop replaces them within minutes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.store import StoreChange, View
from swarm.model.messages import copy_with
from swarm.model.time.times import fixed_nano

# Tasks have this many entries, and all other objects together have as many. Each takes 1 KiB.
ENTRIES_MAX = 10_000


@dataclass(slots=True)
class _Entry:
    newest: api.ClusterEvent
    first_at_ns: int
    count: int
    # Entries are listed in the order of their newest events.
    position: int


class EventCounter:
    """Counts events that differ only in their time, or in which task of a replica they concern."""

    def __init__(self) -> None:
        # Tasks have their own limit, so that many failing replicas can't push out other events.
        self._of_tasks = OrderedDict[Hashable, _Entry]()
        self._of_others = OrderedDict[Hashable, _Entry]()
        self._position = 0
        # Events up to this Unix time may be missing.
        self.forgotten_until_ns = 0

    def add_events(self, events: Iterable[api.ClusterEvent]) -> None:
        for event in events:
            entries = self._of_tasks if event.kind == "task" else self._of_others
            key = _repeat_key(event)
            self._position += 1
            earlier = entries.pop(key, None)
            first_at_ns, count = (
                (earlier.first_at_ns, earlier.count) if earlier else (event.at_ns, 0)
            )
            entries[key] = _Entry(event, first_at_ns, count + 1, self._position)
            if len(entries) > ENTRIES_MAX:
                dropped = entries.popitem(last=False)[1]
                self.forgotten_until_ns = max(self.forgotten_until_ns, dropped.newest.at_ns)

    def events_between(self, since_ns: int, until_ns: float) -> Iterable[api.ClusterEvent]:
        """Return the newest event of each entry that overlaps this time, oldest first.

        A repeated event has the attributes `count` and `first`.
        """
        entries = (*self._of_tasks.values(), *self._of_others.values())
        found = [e for e in entries if e.newest.at_ns >= since_ns and e.first_at_ns <= until_ns]
        return map(_to_event, sorted(found, key=lambda entry: entry.position))


class EventHistory(EventCounter):
    """The events that one manager has seen since its start."""

    def __init__(self) -> None:
        super().__init__()
        self._store_version = 0

    def record_changes(self, changes: Sequence[StoreChange], view: View) -> None:
        if not changes:
            return
        if changes[0].store_version > self._store_version + 1:
            # The changes in between came with a snapshot.
            self.forgotten_until_ns = changes[0].at_ns
        self._store_version = changes[-1].store_version
        self.add_events(events_of(changes, view))

    def is_complete_since(self, since_ns: int, view: View) -> bool:
        return since_ns > self.forgotten_until_ns and self._store_version == view.store_version


def _repeat_key(event: api.ClusterEvent) -> Hashable:
    attributes = event.attributes
    if event.kind != "task":
        return event.kind, event.action, event.id, *sorted(attributes.items())
    # Errors aren't compared, because they can contain the id of the task or its container.
    return event.action, attributes.get("name"), attributes.get("node"), attributes.get("exitCode")


def _to_event(entry: _Entry) -> api.ClusterEvent:
    if entry.count == 1:
        return entry.newest
    event = copy_with(entry.newest)
    event.attributes.update(count=str(entry.count), first=fixed_nano(entry.first_at_ns))
    return event
