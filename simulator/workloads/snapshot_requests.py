"""Builds the requests about snapshots as the control API does, which asks the nodes first."""

from __future__ import annotations

from simulator.violation import Violation
from simulator.workloads.goal_steps import HAS_EFFECT
from simulator.world import control
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.controlapi.data import clones
from swarm.manager.core.controlapi.data.transfers import plan_transfers, store_transfers
from swarm.manager.core.controlapi.stacks import data_rollbacks, stack_rollback
from swarm.manager.core.datasets import snapshots
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import Ids, View, is_down


def list_snapshots(cluster: Cluster, view: View, stack: str) -> list[api.VolumeBackup]:
    """Return the stack's snapshots on the nodes that answer, oldest first."""
    answers = {
        name: [kept.record for kept in machine.containers.store.list_snapshots()]
        for name, machine in cluster.machines.items()
        if machine.agent.awake_core is not None and not is_down(view.node(name))
    }
    pooled = [
        row for row in snapshots.of_stack(view, stack) if snapshots.keeps_snapshots(view, row)
    ]
    return clones.merge_snapshots(view, pooled, answers)


def build_rollback(cluster: Cluster, stack: str, to: int) -> control.Build:
    request = api.RollbackStackRequest(name=stack, to=to, with_data=True)

    def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
        if data_rollbacks.is_done(view, request):
            raise FailedPrecondition(data_rollbacks.describe_done(view, stack).notes[0])
        found = list_snapshots(cluster, view, stack)
        planned, _ = data_rollbacks.plan_restores(view, request, found, ids)
        checked, _ = stack_rollback.rollback(view, request, ids, now_ns, stack)
        return data_rollbacks.store_restores(view, checked, planned, now_ns)

    return build


def build_restore(cluster: Cluster, request: api.CreateTransferRequest) -> control.Build:
    """Build a restore of a snapshot, and check that it takes the one with this id or time."""

    def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
        found = list_snapshots(cluster, view, request.name)
        rows, _ = plan_transfers(view, request, ids, found)
        for row in rows:
            own = (one for one in found if one.dataset_id == row.backup.dataset_id)
            later = [one.taken_at_ns for one in own if one.taken_at_ns > row.backup.taken_at_ns]
            is_last = (
                row.backup.taken_at_ns <= request.at_ns < min(later, default=request.at_ns + 1)
            )
            if not (is_last or row.backup.id == request.backup_id):
                raise Violation(HAS_EFFECT, f"{request.name} gets snapshot {row.backup.id}")
        return store_transfers(view, rows, request.name)

    return build


def build_clone(stack: str, preview: str) -> control.Build:
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name=stack)
    request.as_name, request.for_preview = preview, True

    def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
        return store_transfers(view, plan_transfers(view, request, ids, ())[0], preview)

    return build
