"""Checks that a rollback returns the code and the data together, and keeps what it replaces."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.invariants.snapshots import stack_of_task
from simulator.invariants.terms import is_down
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.volumes import Folder
from swarm import api
from swarm.manager.core.store import StoreChange

TOGETHER = "a rollback changes the code and the data in one transaction"
RETURNED = "a rollback returns the data that its release left"
SEPARATED = "no task of a replaced release runs on the returned data"
PRESENT_STAYS = "nothing deletes the present generation"
REPLACED_STAYS = "the data that a rollback replaces stays"


class DataRollbackInvariants:
    def __init__(self, mirror: Mirror, cluster: Cluster) -> None:
        self._mirror = mirror
        self._cluster = cluster
        self._release_by_number: dict[tuple[str, int], api.Release] = {}
        # Maps a stack to its newest release, if that has returned the data.
        self._returned_by_stack: dict[str, api.Release] = {}
        # Nothing can stop these tasks, because their nodes were down during a rollback.
        self._cut_off_ids: set[str] = set()
        self._replaced_ids: set[str] = set()

    def check_transaction(self, changes: Sequence[StoreChange]) -> None:
        restores: list[api.Transfer] = []
        releases: list[api.Release] = []
        for change in changes:
            match change.old, change.new:
                case old, api.Release() as new:
                    self._release_by_number[new.stack, new.number] = new
                    if old is None:
                        self._returned_by_stack.pop(new.stack, None)
                        releases += [new] * new.with_data
                case api.Transfer(ended_at_ns=0), api.Transfer(error="") as new if new.ended_at_ns:
                    restores += [new] * new.HasField("rollback")
                case _:
                    pass
        if {one.owner.name for one in restores} != {one.stack for one in releases}:
            raise Violation(TOGETHER, f"only the {'data' if restores else 'code'} changes")
        for release in releases:
            self._check_data(release, [one for one in restores if one.owner.name == release.stack])
            self._check_stopped(release.stack)
            self._returned_by_stack[release.stack] = release

    def _check_data(self, release: api.Release, restores: Sequence[api.Transfer]) -> None:
        target = self._release_by_number[release.stack, release.rollback_to]
        for restore in restores:
            is_whole = {*restore.rollback.transfer_ids} == {one.id for one in restores}
            is_used = self._mirror.datasets[restore.dataset_id].generation.id == restore.next_id
            if not (is_whole and is_used):
                raise Violation(TOGETHER, f"release {release.id} gets only a part of its data")
            is_asked = restore.rollback.to == target.number
            if not is_asked or restore.backup.id != target.snapshot_ids.get(restore.dataset_id):
                raise Violation(RETURNED, f"release {release.id} gets another snapshot")
            self._replaced_ids.add(restore.generation_id)

    def _check_stopped(self, stack: str) -> None:
        mirror = self._mirror
        for name, machine in self._cluster.machines.items():
            own = [k for k in machine.containers.by_task if stack_of_task(mirror, k) == stack]
            if any(map(is_down, mirror.nodes.get(name, [None]))):
                placed = (one for one in mirror.task_by_id.values() if one.node_id == name)
                self._cut_off_ids.update(one.id for one in placed)
            for key in filter(machine.containers.is_running, own):
                if key not in self._cut_off_ids:
                    raise Violation(SEPARATED, f"task {short_id(key)} still runs on {name}")

    def on_start(self, task_id: str) -> None:
        mirror = self._mirror
        release = self._returned_by_stack.get(stack_of_task(mirror, task_id))
        if release is None or task_id in self._cut_off_ids:
            return
        task = mirror.task_by_id[task_id]
        rows = (mirror.revisions[one.service_id, one.revision] for one in release.services)
        if mirror.spec_of(task).task.container not in [row.spec.task.container for row in rows]:
            detail = f"task {short_id(task_id)} starts with r{task.revision} of {task.service_name}"
            raise Violation(SEPARATED, detail)

    def on_deletion(self, generation_id: str, folder: Folder) -> None:
        """Check a generation that a node deletes without a command."""
        detail = f"generation {generation_id} is deleted"
        for row in self._mirror.datasets.values():
            # A machine that has joined again drops what it never activated. The source remains.
            is_owed = folder.manifest is not None or row.node_id in self._cluster.machines
            if folder.volumes and row.generation.id == generation_id and row.node_id and is_owed:
                raise Violation(PRESENT_STAYS, detail)
        if folder.volumes and generation_id in self._replaced_ids:
            raise Violation(REPLACED_STAYS, detail)


def is_data_rollback(changes: Sequence[StoreChange]) -> bool:
    """Return True if the leader makes a rollback that a user has asked for earlier."""
    created = (one.new for one in changes if one.old is None)
    return any(isinstance(row, api.Release) and row.with_data for row in created)
