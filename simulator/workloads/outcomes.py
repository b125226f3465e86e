"""Recognizes the steps of the workloads' goals in the committed changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from simulator.invariants import CheckedCluster, releases
from simulator.invariants.volumes import ORDERS
from simulator.workloads.client import is_own
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job
from swarm.model.time.durations import NS_PER_SECOND

# A workload, one of its steps, and a value that is true if a change shows this step.
_Signs = Iterator[tuple[str, str, object]]
_STEP_BY_KIND = {
    api.TRANSFER_KIND_BACKUP: "backed up",
    api.TRANSFER_KIND_RESTORE: "restored",
    api.TRANSFER_KIND_RETURN: "returned",
    api.TRANSFER_KIND_MOVE: "moved",
    api.TRANSFER_KIND_IMPORT: "imported",
}


class Outcomes:
    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._goals = cluster.goals
        self._mirror = cluster.invariants.mirror
        # Maps a service's id to the first of its tasks that ran.
        self._first_task_by_service_id: dict[str, api.Task] = {}

    def record_steps(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            for workload, step, is_shown in self._read_change(change):
                if is_shown:
                    self._goals.reach(workload, step)

    def _read_change(self, change: StoreChange) -> _Signs:
        match change.old, change.new:
            case api.Task() as old, api.Task() as new if old.status.state != new.status.state:
                if new.status.state == api.TASK_STATE_RUNNING:
                    yield from self._read_start(new)
                elif new.status.state > api.TASK_STATE_RUNNING and new.running_at_ns:
                    yield from self._read_end(new)
            case api.Task() as old, None if old.service_id not in self._mirror.services:
                is_run = self._mirror.spec_of(old).HasField("remove_after_ns")
                has_completed = old.status.state == api.TASK_STATE_COMPLETE
                yield "runs", "removed itself", is_run and has_completed
            case api.Service() as old, api.Service() as new:
                yield from self._read_service(old, new)
            case _, api.Release(stack=releases.STACK) as new:
                has_succeeded = new.result.state == api.RELEASE_STATE_SUCCEEDED
                yield "releases", "rolled back" if new.rollback_to else "deployed", has_succeeded
                yield "releases", "failed", new.result.state == api.RELEASE_STATE_FAILED
            case _, api.Transfer(error="") as new if new.ended_at_ns:
                if step := _STEP_BY_KIND.get(new.kind):
                    yield "transfers", step, True
                is_reset = new.kind == api.TRANSFER_KIND_RESET
                yield "databases", "abandoned", is_reset and new.volumes[0].name == ORDERS
            case _:
                yield "secrets", "removed", change.new is None and change.table == api.TABLE_SECRET
                yield (
                    "networks",
                    "removed",
                    change.new is None and change.table == api.TABLE_NETWORK,
                )

    def _read_start(self, task: api.Task) -> _Signs:
        spec = self._mirror.spec_of(task)
        first = self._first_task_by_service_id.setdefault(task.service_id, task)
        disk = self._cluster.machine_of(task.node_id).containers
        written = disk.written_by(task.id) if task.id in disk.by_task else ()
        has_old_data = any(task.id not in row for volume in written for row in volume.rows)
        yield "rebalancing", "moved", task.rebalances
        if is_container(spec):
            yield "containers", "ran" if task is first else "ran again", True
        elif task.service_name.startswith("db-"):
            yield "databases", "ran", True
            yield "databases", "kept its data", has_old_data and task is first
        elif is_own(spec):
            yield "scaling", "scaled up", task.slot > spec.replicated.replicas and not is_job(spec)
            yield "global_services", "ran", spec.HasField("global_service")
            yield "schedules", "ran again", task.run > first.run
            yield "volumes", "kept its data", has_old_data
            yield "secrets", "ran", spec.task.container.secrets
            yield "ports", "ran", spec.endpoint.ports
            yield "placement", "ran", spec.task.placement.ByteSize()
            yield "reservations", "ran", spec.task.resources.reservations.ByteSize()
            yield "health_checks", "ran", spec.task.container.health_check.test
            yield "networks", "ran", spec.task.networks

    def _read_end(self, task: api.Task) -> _Signs:
        spec, service = self._mirror.spec_of(task), self._mirror.services.get(task.service_id)
        for node in self._mirror.nodes.get(task.node_id, ())[:1]:
            is_drained = node.spec.availability == api.NODE_AVAILABILITY_DRAIN
            yield "drains", "task left", is_drained and task.status.state == api.TASK_STATE_SHUTDOWN
        if service is None:
            yield "removals", "removed", is_own(spec)
        elif is_container(spec):
            yield "containers", "stopped", task.HasField("stop")
        elif is_own(spec):
            has_completed = is_job(spec) and task.status.state == api.TASK_STATE_COMPLETE
            first = self._first_task_by_service_id.get(task.service_id, task)
            yield "jobs", "completed", has_completed
            yield "jobs", "completed again", has_completed and task.revision > first.revision
            yield "scaling", "scaled down", task.desired_state == api.TASK_STATE_REMOVE
        yield "long_stops", "stopped", spec.task.container.stop_grace_period_ns > 60 * NS_PER_SECOND

    def _read_service(self, old: api.Service, new: api.Service) -> _Signs:
        state = new.update.state
        yield "canaries", "canary ran", new.canary.running_since_ns
        if is_own(self._mirror.spec_of(new)):
            yield "updates", "updated", state == api.UPDATE_STATE_COMPLETED
            yield "rollbacks", "update failed", new.update.failures or new.update.reason
            yield "rollbacks", "rolled back", state == api.UPDATE_STATE_ROLLBACK_COMPLETED
            yield "schedules", "run succeeded", new.run.state == api.RUN_STATE_SUCCEEDED
            if new.scaled_replicas and new.revision == old.revision:
                before = old.scaled_replicas or self._mirror.spec_of(old).replicated.replicas
                yield "autoscaling", "scaled up", new.scaled_replicas > before
                yield "autoscaling", "scaled down", new.scaled_replicas < before
