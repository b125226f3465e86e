"""Planted bugs in backups, restores, moves and copies."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.alerts import problems
from swarm.manager.core.controlapi.networks import isolation
from swarm.manager.core.datasets import gaps
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.transfers import concurrency_limits, migrations, outcomes, phases
from swarm.worker.core.data import steps
from swarm.worker.core.tasks.task import TaskStateMachine


@mutant(phases._finish_phase)
def commit_before_last_pass(real: Real, ctx: PassContext, transfer: api.Transfer) -> None:
    """Plant a bug that ends a move as soon as its tasks have stopped."""
    if transfer.phase == api.TRANSFER_PHASE_STOPPING:
        outcomes.record_generation(ctx, transfer, 0)
    else:
        real(ctx, transfer)


@mutant(concurrency_limits.waits_for)
def transfer_under_running_task(real: Real, view: View, transfer: api.Transfer) -> str:
    """Plant a bug in which neither the leader nor the agent waits for the tasks to end."""
    return "" if transfer.phase == api.TRANSFER_PHASE_STOPPING else real(view, transfer)


stub("transfer-under-running-task", steps._is_last_pass, returns=False)
stub("transfer-under-running-task", TaskStateMachine.may_use, returns=False)

# With this planted bug, a restored volume continues the backups of the data that it replaces.
stub("restore-continues-series", outcomes._record_replacement, returns=None)

# With this planted bug, today's release runs on last night's schema.
stub("migration-not-repeated", migrations.repeat_migrations, returns=None)

# With this planted bug, a backup succeeds without the files on a file server.
stub("gap-not-noticed", gaps._list_own, returns=())

# With this planted bug, an update gives the copy of a stack a way out.
stub("update-opens-copy", isolation.keep_isolated, returns=None)

stub("full-volume-not-reported", problems._examine_room, returns=())
