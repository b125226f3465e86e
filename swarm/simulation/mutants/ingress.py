"""Bugs in the table by which nodes forward what comes in at published ports."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarm.manager.core.dispatcher import ingress
from swarm.manager.core.dispatcher.ingress import IngressTable
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import View
from swarm.simulation.mutants.patches import Maker, Patch
from swarm.worker.core import effects as do
from swarm.worker.core.state_machine import AgentCore

# pyright: reportPrivateUsage=false
# ruff: noqa: SLF001


def _ingress_of_removed() -> list[Patch]:
    """A service that is gone, or publishes nothing any more, leaves the table without a word."""

    def refresh(self: IngressTable, view: View) -> None:
        for service_id in self._dirty:
            entry, old = ingress._build_entry(service_id, view), self._entries.get(service_id)
            if not (entry.ports or entry.names):
                self._entries.pop(service_id, None)
            elif old is None or old[1] != entry:
                self.number += 1
                self._entries.pop(service_id, None)
                self._entries[service_id] = (self.number, entry)
        self._dirty.clear()

    return [(IngressTable, "refresh", refresh)]


def _ingress_of_first_endpoints() -> list[Patch]:
    """A task that goes on running is taken to listen where it did."""

    def same(old: Any, new: Any) -> bool:
        return _serves(old) == _serves(new)

    def _serves(task: Any) -> bool:
        return task is not None and ingress._is_backend(task)

    return [(ingress, "_same_backend", same)]


def _ingress_of_old_snapshot() -> list[Patch]:
    """A manager that was sent a snapshot goes on with the table of before."""
    restored = Sessions.store_restored

    def keep(self: Sessions, view: View, now: float) -> None:
        restored(self, view, now)
        self._started = True

    return [(Sessions, "store_restored", keep)]


def _ingress_added_to_old() -> list[Patch]:
    """An agent adds a new manager's whole table to what it had from the last one."""
    take = AgentCore._take_ingress

    def add(self: AgentCore, assignments: Any) -> None:
        take(self, assignments)
        if assignments.complete and isinstance(self._out[-1], do.UpdateIngress):
            self._out[-1] = do.UpdateIngress(False, self._out[-1].services)

    return [(AgentCore, "_take_ingress", add)]


def _ingress_misses_newest() -> list[Patch]:
    """Of several entries that changed, a session that has an older table gets one."""
    since = IngressTable.entries_since

    def newest(self: IngressTable, number: int) -> Iterable[Any]:
        entries = list(since(self, number))
        return entries[:1] if number else entries

    return [(IngressTable, "entries_since", newest)]


MAKERS: dict[str, Maker] = {
    "ingress-added-to-old": _ingress_added_to_old,
    "ingress-misses-changes": _ingress_misses_newest,
    "ingress-of-first-endpoints": _ingress_of_first_endpoints,
    "ingress-of-old-snapshot": _ingress_of_old_snapshot,
    "ingress-of-removed": _ingress_of_removed,
}
