"""The work limits and the result of one reconciler pass."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.membership.decide import ProposeConfChange, TransferLeadership
from swarm.manager.core.quarantine import Failure
from swarm.manager.core.store.grouping import BATCH_CHANGES_MAX


@dataclass(frozen=True, slots=True)
class Budget:
    """Limits that keep one reconciler pass to about 10 ms."""

    # A pass ends after about this many changes or reconciled slots.
    changes: int = 150
    slots: int = 150
    # Failures are limited too, because quarantining an object scans every node.
    failures: int = 20
    # A new leader loads this many tasks into the scheduler per call.
    counted: int = 2_000
    # This limits the changes per log entry. A transaction is never split.
    entry_changes: int = BATCH_CHANGES_MAX


@dataclass(slots=True)
class ReconcilerOutput:
    """The actions that result from one call to the reconciler."""

    # Each inner list becomes one log entry that is valid only in the current term. The caller must
    # propose them in order and call `Reconciler.proposal_done` for each.
    proposals: list[list[api.Transaction]] = field(default_factory=list[list[api.Transaction]])
    membership: ProposeConfChange | TransferLeadership | None = None
    # Messages for the manager's log.
    notices: list[str] = field(default_factory=list[str])
    # Objects that were put in quarantine.
    failures: list[Failure] = field(default_factory=list[Failure])
    # The monotonic time at which to call `handle` again, even if the store hasn't changed.
    next_wakeup: float | None = None
