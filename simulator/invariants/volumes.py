"""Checks that follow the data itself, and not the managers' records of it.

Each task writes one row to its volumes when it starts. The row is acknowledged when the managers
have stored that the task runs, because only then can clients reach it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

from simulator.invariants.mirror import Mirror
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.containers import Containers, Volume
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import is_desired_running

# One database keeps its data in this volume, whatever its service is called.
ORDERS = "orders"


class _Row(NamedTuple):
    task_id: str
    volume: Volume
    disk: Containers


class VolumeInvariants:
    """Checks that a writer sees all of its acknowledged rows, and has its volume to itself."""

    def __init__(self, mirror: Mirror, disk_of: Callable[[str], Containers]) -> None:
        self._mirror = mirror
        self._disk_of = disk_of
        self._written_by_task_id: defaultdict[str, list[_Row]] = defaultdict(list)
        self._acknowledged_by_owner: defaultdict[Hashable, list[_Row]] = defaultdict(list)
        # Users have given up these tasks' rows in these volumes, including rows not yet written.
        self._given_up: set[tuple[str, str]] = set()
        # These map a task's id to the number of the entry that did this to the task.
        self._assigned_at: dict[str, int] = {}
        self._acknowledged_at: dict[str, int] = {}
        self._released_at: dict[str, int] = {}
        self._stopped_at: dict[str, int] = {}
        self._entries = 0

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        self._entries += 1
        for change in changes:
            row = change.row
            if isinstance(row, api.Task):
                self._track_task(row, is_deleted=change.new is None)
            elif isinstance(change.new, api.VolumeRecord) and change.new.abandoned:
                self._give_up(change.new)

    def _track_task(self, task: api.Task, *, is_deleted: bool) -> None:
        if task.status.state >= api.TASK_STATE_ASSIGNED:
            self._assigned_at.setdefault(task.id, self._entries)
        if is_deleted or not is_desired_running(task):
            self._stopped_at.setdefault(task.id, self._entries)
        elif (
            task.desired_state == api.TASK_STATE_RUNNING
            and task.status.state >= api.TASK_STATE_ASSIGNED
        ):
            self._released_at.setdefault(task.id, self._entries)
        if task.status.state == api.TASK_STATE_RUNNING and is_desired_running(task):
            self._acknowledged_at.setdefault(task.id, self._entries)
            for row in self._written_by_task_id.pop(task.id, ()):
                self._acknowledged_by_owner[_owner_of(task, row.volume)].append(row)

    def _give_up(self, record: api.VolumeRecord) -> None:
        disk = self._disk_of(record.node_id).volumes
        for task in self._mirror.task_by_id.values():
            if task.node_id and self._disk_of(task.node_id).volumes is disk:
                self._given_up.add((task.id, record.name))
        if record.name in disk:  # A move may have brought rows from other disks.
            self._given_up |= {(task_id, record.name) for task_id in disk[record.name].rows}

    def follow_move(self, old: Volume, new: Volume, disk: Containers) -> None:
        """Expect the rows of a volume in its copy from now on."""
        for rows in self._acknowledged_by_owner.values():
            rows[:] = [_Row(row.task_id, new, disk) if row.volume is old else row for row in rows]

    def on_start(self, disk: Containers, task_id: str) -> None:
        """Check the volumes of a container that starts, and write its row to them."""
        task = self._mirror.task_by_id.get(task_id)
        if task is None:
            return
        for volume in disk.written_by(task_id):
            if volume.is_torn:
                raise Violation(
                    "a task starts only on a complete copy",
                    f"task {short_id(task.id)} finds {volume.description.name} torn on {disk.name}",
                )
            self._check_alone(task, volume, disk)
            if task.slot and (task_id, volume.description.name) not in self._given_up:
                self._check_complete(task, volume, disk)
                self._written_by_task_id[task_id].append(_Row(task_id, volume, disk))
            volume.rows.add(task_id)

    def _check_complete(self, task: api.Task, volume: Volume, disk: Containers) -> None:
        name = volume.description.name
        for row in self._acknowledged_by_owner[_owner_of(task, volume)]:
            if (
                self._acknowledged_at[row.task_id] > self._assigned_at[task.id]
                and volume.description.slot
            ):
                continue  # Managers learn of an anonymous volume only when its task starts.
            is_removed = row.disk.volumes.get(name) is not row.volume
            if not (
                row.task_id in volume.rows or is_removed or (row.task_id, name) in self._given_up
            ):
                raise Violation(
                    "a task sees all acknowledged writes",
                    f"task {short_id(task.id)} of {task.service_name} starts on {disk.name}, but "
                    f"task {short_id(row.task_id)} wrote to volume {name} on {row.disk.name}",
                )

    def _check_alone(self, task: api.Task, volume: Volume, disk: Containers) -> None:
        if MULTI_WRITER.value_in(self._mirror.spec_of(task)):
            return
        if disk.find_outside_writers([volume.description.name]):
            raise Violation(
                "no task starts on a volume that an outside container writes to",
                f"task {short_id(task.id)} starts on {volume.description.name} of {disk.name}",
            )
        released_at = self._released_at.get(task.id, 0)
        for other in disk.running_ids():
            if self._stopped_at.get(other, released_at) < released_at and volume in disk.written_by(
                other
            ):
                raise Violation(
                    "no task starts on a volume that a stopping task writes to",
                    f"task {short_id(task.id)} of {task.service_name} starts on {disk.name}, while "
                    f"task {short_id(other)} still writes to volume {volume.description.name}",
                )


def _owner_of(task: api.Task, volume: Volume) -> Hashable:
    """Return who must see a row again: the database, or the same replica of any other service."""
    name = volume.description.name
    return name if name == ORDERS else (name, task.service_name, task.slot)
