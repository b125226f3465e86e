"""Checks that a node never goes back to a machine from which a user has taken it."""

from collections.abc import Sequence

from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange

ONE_MACHINE = "only one machine acts as a node"


def check_machines(changes: Sequence[StoreChange]) -> None:
    for change in changes:
        old, new = change.old, change.new
        if (
            isinstance(old, api.Node)
            and isinstance(new, api.Node)
            and new.description.resumed_at_ns < old.description.resumed_at_ns
        ):
            raise Violation(ONE_MACHINE, f"{new.id} is described by its former machine")
