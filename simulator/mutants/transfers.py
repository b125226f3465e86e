"""Planted bugs in backups, restores, moves and copies."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Sequence

from simulator.patching import Real, mutant, stub
from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.transfers import common_pause, concurrency_limits, outcomes, phases
from swarm.worker.core import steps as agent_steps


@mutant(concurrency_limits._list_users)
def last_pass_too_early(real: Real, view: View, transfer: api.Transfer) -> object:
    """Plant a bug in which neither the leader nor the agent waits for a move's tasks to end."""
    return () if transfer.kind == api.TRANSFER_KIND_MOVE else real(view, transfer)


@mutant(agent_steps._needs_quiet, part_of="last-pass-too-early")
def _last_pass_needs_no_quiet(real: Real, step: api.VolumeStep) -> bool:
    return real(step) and not step.send.is_last


@mutant(concurrency_limits._list_users)
def restore_under_running_task(real: Real, view: View, transfer: api.Transfer) -> object:
    """Plant a bug in which neither the leader nor the agent waits for a restore's tasks to end."""
    return () if transfer.kind == api.TRANSFER_KIND_RESTORE else real(view, transfer)


stub("restore-under-running-task", agent_steps._needs_quiet, returns=False)


@mutant(common_pause.advance_barriers)
def parts_pause_alone(real: Real, ctx: PassContext, parts: Sequence[api.Transfer]) -> object:
    """Plant a bug in which each part of a stack's backup passes its barriers without the others."""
    if min(part.barrier.stage for part in parts) >= api.BACKUP_STAGE_RESUME:
        return real(ctx, parts)
    early = [part for part in parts if part.barrier.stage < api.BACKUP_STAGE_RESUME]
    return [real(ctx, [part]) for part in early][-1]


@mutant(phases._fail_together)
def restore_not_reverted(
    _real: Real, ctx: PassContext, parts: Sequence[api.Transfer], _failed: object, error: str
) -> None:
    """Plant a bug that leaves some volumes replaced when a stack's restore fails."""
    for part in parts:
        outcomes.record_failure(ctx.draft, part, error, ctx.now_ns)
