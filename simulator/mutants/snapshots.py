"""Planted bugs in snapshots, in rollbacks with data, and in previews."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from simulator.patching import Real, mutant, stub
from simulator.world.snapshots import SnapshotKeeper
from simulator.world.volumes import Volume
from swarm import api
from swarm.manager.core.controlapi.data import clones
from swarm.manager.core.controlapi.stacks.data_rollbacks import plan_restores
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.leader import data_rollbacks
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import View
from swarm.manager.core.transfers import concurrency_limits, outcomes, phases, steps
from swarm.model.snapshots import is_awaited
from swarm.worker.core import effects
from swarm.worker.core.data import retention
from swarm.worker.core.data.generations import Generations
from swarm.worker.core.data.snapshots import Snapshots

stub("tasks-start-before-snapshot", snapshots.waits_for_snapshot, returns=False)

# With this planted bug, a release's tasks still wait after the snapshot is taken.
stub("release-waits-forever", Scheduler.retry_stack, returns=None)

# With this planted bug, the snapshot for a rollback's undo is of the returned data.
stub("undo-gets-returned-data", is_awaited, returns=False, only_in=outcomes)


@mutant(Snapshots._take_if_due)
def snapshot_taken_twice(real: Real, self: Snapshots, *rest: Any) -> Any:
    """Plant a bug that takes a release's snapshot again after it has given way."""
    self._last_release_id.clear()
    return real(self, *rest)


stub("rollback-under-running-tasks", concurrency_limits._name_unstopped, returns="")

# With this planted bug, the bad release's tasks that waited for the stack's start get a node.
stub("rollback-keeps-waiting-tasks", data_rollbacks._list_withdrawn, returns=[])


@mutant(phases._finish_phase)
def data_returns_before_code(real: Real, ctx: PassContext, transfer: api.Transfer) -> None:
    """Plant a bug that ends a rollback's transfer like any other restore."""
    if transfer.HasField("rollback") and transfer.phase == api.TRANSFER_PHASE_STOPPING:
        outcomes.record_generation(ctx, transfer, 0)
    else:
        real(ctx, transfer)


@mutant(plan_restores)
def rollback_takes_newest_snapshot(
    real: Real, view: View, request: Any, found: Sequence[api.VolumeBackup], ids: Any
) -> Any:
    planned, warnings = real(view, request, found, ids)
    for row in planned:
        row.backup.id = [one.id for one in found if one.dataset_id == row.dataset_id][-1]
    return planned, warnings


@mutant(steps.steps_of)
def restore_clones_live_data(real: Real, view: View, transfer: api.Transfer) -> Any:
    listed = real(view, transfer)
    for _, step in listed:
        if step.clone.snapshot_id:
            step.clone.snapshot_id, step.clone.generation_id = "", step.generation_id
    return listed


@mutant(outcomes._with_next_generation)
def replaced_data_counts_as_copied(
    real: Real, view: View, old: api.Dataset, transfer: api.Transfer, now_ns: int
) -> Any:
    """Plant a bug that deletes the old generation after a rollback, as if it had moved."""
    new = real(view, old, transfer, now_ns)
    if transfer.HasField("rollback"):
        new.generation.copied_ids.append(old.generation.id)
    return new


@mutant(Generations._find_changes)
def wrong_generation_deleted(real: Real, self: Generations) -> Any:
    """Plant a bug that deletes the new generation in place of a transfer's work folder."""
    for change in real(self):
        is_deletion = isinstance(change, effects.DeleteGeneration)
        yield (
            effects.DeleteGeneration(min(self.in_force))
            if is_deletion and self.in_force
            else change
        )


stub("wrong-generation-deleted", Generations._may_begin, returns=True)


@mutant(SnapshotKeeper.rename_volumes)
def clone_shares_volumes(real: Real, self: SnapshotKeeper, step: api.VolumeStep, found: Any) -> Any:
    """Plant a bug in which a clone of live data links to its files."""
    live = self._store.volumes_of(step.clone.generation_id) if step.clone.generation_id else {}
    pairs = zip(step.volumes, step.clone.sources, strict=True)
    shared = {new.name: Volume(new.name, live[old].rows) for new, old in pairs if old in live}
    return real(self, step, found) | shared


@mutant(clones.place_clone)
def preview_gets_old_copy(real: Real, view: View, restore: api.Transfer, asked_id: str) -> None:
    """Plant a bug that clones the standby's copy without the writes of the last seconds."""
    real(view, restore, asked_id)
    restore.target_node_id = ""


@mutant(retention.rate_snapshots)
def release_snapshot_goes_first(real: Real, *args: Any) -> Any:
    last, first = retention.Worth.BEFORE_NEWEST_RELEASE, retention.Worth.ORDINARY
    return [first if worth is last else worth for worth in real(*args)]


@mutant(retention.list_expired)
def snapshots_expire_early(real: Real, found: Any, duty: api.SnapshotDuty, now_ns: int) -> Any:
    return real(found, duty, now_ns + retention.SNAPSHOTS_KEPT_NS)


stub("standby-gets-no-snapshots", Snapshots.wants_kept, returns=False)


@mutant(SnapshotKeeper.send_older)
def move_leaves_snapshots(real: Real, self: SnapshotKeeper, step: api.CopyStep, peer: Any) -> Any:
    """Plant a bug that sends older snapshots only to a standby that stays one."""
    rows = (row for host in self._cluster.managers() for row in host.store.rows(api.Transfer))
    is_move = any(row.to_node_id == peer.name and not row.ended_at_ns for row in rows)
    return () if is_move else real(self, step, peer)


stub("snapshots-outlive-their-data", snapshots.list_obsolete, returns=())
