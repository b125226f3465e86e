"""How much one pass of the reconciler takes on, and what comes of it."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.membership.decide import ProposeConfChange, TransferLeadership
from swarm.manager.core.quarantine import Failure
from swarm.manager.core.store.grouping import BATCH_CHANGES_MAX


@dataclass(frozen=True, slots=True)
class Budget:
    """What one step of the event loop takes on: some 10 ms of work."""

    # A pass ends after about so many changes, or slots looked at.
    changes: int = 150
    slots: int = 150
    # Each object that is put in quarantine costs a look at every node.
    failures: int = 20
    # Tasks that a takeover counts in a call.
    counted: int = 2_000
    # Of a log entry, which is applied in one go. Changes that belong together are never parted.
    entry_changes: int = BATCH_CHANGES_MAX


@dataclass(slots=True)
class ReconcilerOutput:
    """What is to be done. Empty: nothing is new."""

    # Each piece is for one log entry (see `Budget`), in this order, with
    # only_in_term set. `Reconciler.settled` is owed for every piece.
    proposals: list[list[api.Transaction]] = field(default_factory=list[list[api.Transaction]])
    membership: ProposeConfChange | TransferLeadership | None = None
    # One line each, for the log.
    notices: list[str] = field(default_factory=list[str])
    # Objects that were put in quarantine.
    failures: list[Failure] = field(default_factory=list[Failure])
    # Monotonic seconds: call `handle` again then, though nothing changed. `now`: at once, after
    # other work of the loop.
    next_wakeup: float | None = None
