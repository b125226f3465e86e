"""Bugs in the limits of what comes in."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from swarm.manager.core.dispatcher.intake import Intake
from swarm.manager.core.raft import MemoryStorage
from swarm.model import limits
from swarm.simulation import hostile
from swarm.simulation.mutants.patches import Maker, Patch, everywhere


def _node_says_anything() -> list[Patch]:
    """What nodes say is taken as it is."""

    def limit(self: Intake, node_id: str, message: Message, now: float) -> None:
        del self, node_id, message, now

    return [(Intake, "enforce_limits", limit)]


def _times_overflow() -> list[Patch]:
    """Durations have no limit, and times are added as they are."""

    def accepted(spec: Any) -> Any:
        return spec

    def later(at_ns: int, by_ns: int) -> int:
        return at_ns + by_ns

    return [(hostile, "accepted", accepted), *everywhere(limits.time_after, later)]


def _log_counted_in_entries() -> list[Patch]:
    """A snapshot is due after so many entries, however large they are."""

    def size(self: MemoryStorage, after: int, to: int) -> int:
        del self, after, to
        return 0

    return [(MemoryStorage, "size_between", size)]


MAKERS: dict[str, Maker] = {
    "node-says-anything": _node_says_anything,
    "times-overflow": _times_overflow,
    "log-counted-in-entries": _log_counted_in_entries,
}
