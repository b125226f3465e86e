"""Deliberate bugs of what becomes of objects that decisions fail on."""

from __future__ import annotations

from typing import Any

from swarm.manager.core.quarantine import Guard, Quarantine
from swarm.manager.core.store import Draft
from swarm.simulation.mutants.patches import Maker, Patch


def half_decided() -> list[Patch]:
    """What was decided before an exception is proposed all the same."""

    def undo(*_: Any) -> None:
        return

    return [(Draft, "undo_changes", undo)]


def quarantine_for_good() -> list[Patch]:
    """A change of the object lifts nothing."""

    def lift_if_changed(*_: Any) -> bool:
        return False

    return [(Quarantine, "lift_if_changed", lift_if_changed)]


def one_stops_all() -> list[Patch]:
    """An exception about one object ends the pass for all."""

    def leave(*_: Any) -> bool:
        return False

    return [(Guard, "__exit__", leave)]


MAKERS: dict[str, Maker] = {
    "half-decided": half_decided,
    "one-stops-all": one_stops_all,
    "quarantine-for-good": quarantine_for_good,
}
