"""The model: the rows that a user's services have written, and the data that the user gave up.

It reads no dataset, and asks no function of the product whether a loss is allowed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import NamedTuple

from simulator.invariants.volumes import REPLACING_KINDS
from simulator.world.volumes import Volume, VolumeStore
from swarm import api
from tests.support.stories.cluster import StoryCluster

# The leader stops the tasks of a fork within this time after it has heard of it.
_NOTICE_S = 0.5


class DataDeletedError(AssertionError):
    pass


class DataHiddenError(AssertionError):
    pass


class Owner(NamedTuple):
    """A service stays the same if it is created again. A container or a job doesn't."""

    name: str
    mode_or_id: str


@dataclass
class Sight:
    """The rows that a replica must see again, and the volume in which it has seen them."""

    volume: str
    dataset_id: str
    rows: set[str]
    # True if the user has agreed, or was told, that the service gets another volume.
    may_leave: bool = False


class Memory:
    def __init__(self, world: StoryCluster) -> None:
        self._world = world
        self._numbers = count(1)
        # Each pair of a volume's name and a row must stay on some disk, unless a user deletes it.
        self._stored: set[tuple[str, str]] = set()
        self._deleted: set[tuple[str, str]] = set()
        # A replica is an owner with a slot, or with a disk if the service is global.
        self._sight_by_replica: dict[tuple[Owner, int | VolumeStore], Sight] = {}
        # Each service's name with a volume that the user has ever let it leave.
        self._left: set[tuple[str, str]] = set()
        self._ended_transfer_ids: set[str] = set()
        # Maps each disk whose node has missed a recovery to the time until which that excuses.
        self._absent_until_by_disk: dict[VolumeStore, float] = {}

    def check_and_write(self) -> None:
        """Check both promises, and let each running replica write another row."""
        world = self._world
        self.note_absences()
        self._note_replacements()
        if lost := self._stored - self._deleted - _read_disks(self._list_disks()):
            raise DataDeletedError(f"These rows are on no disk: {sorted(lost)}")
        views = {view.service.id: view for view in world.client.services.list()}
        for task in (view.task for view in world.client.tasks.list()):
            is_up = task.status.state == task.desired_state == api.TASK_STATE_RUNNING
            if is_up and task.service_id in views and (volume := world.open_data(task)):
                self._visit_replica(views[task.service_id], task, volume)
        self._stored = _read_disks(self._list_disks())

    def _visit_replica(self, view: api.ServiceView, task: api.Task, volume: Volume) -> None:
        owner, name = _owner_of(view), volume.name
        replica = (owner, task.slot or self._world.disk_of(task.node_id).store)
        # A node that was away can start an earlier spec, on a volume that the service is leaving.
        is_late = task.revision != view.service.task_revision and (owner.name, name) in self._left
        before = self._sight_by_replica.get(replica, Sight(name, "", set(), may_leave=is_late))
        has_left = before.volume != name
        missing = set() if has_left and before.may_leave else before.rows - rows_in(volume)
        if hidden := missing - self._read_unknowable():
            raise DataHiddenError(
                f"{owner.name}.{task.slot} runs with {name[:12]} on {task.node_id}, and misses "
                f"{sorted(hidden)} of {before.volume[:12]}"
            )
        assert not volume.is_torn, f"{owner.name} runs on an unfinished copy"
        volume.rows.add(f"row {next(self._numbers)}")
        # A recovery may forget the volume of a task's image, until the nodes have reported.
        dataset_id = {one.name: one.dataset_id for one in task.volumes}.get(name)
        assert dataset_id is not None or self._world.store.incarnation > 1
        # Rows that are still missing count again as soon as their node returns.
        self._sight_by_replica[replica] = Sight(
            name, dataset_id or "", rows_in(volume) | missing, before.may_leave and not has_left
        )

    def _list_disks(self) -> list[VolumeStore]:
        return [machine.containers.store for machine in self._world.machines.values()]

    def note_absences(self, leaving: str = "") -> None:
        """Track the nodes that a recovered cluster can't ask. `leaving` is about to be one."""
        world, until_by_disk = self._world, self._absent_until_by_disk
        for node_id, machine in world.machines.items() if world.store.incarnation > 1 else ():
            disk, node = machine.containers.store, world.store.node(node_id) or api.Node()
            if node.reported_incarnation == world.store.incarnation:
                until_by_disk[disk] = min(until_by_disk.get(disk, 0), world.now + _NOTICE_S)
            elif node_id == leaving or not world.is_reachable(node_id):
                until_by_disk[disk] = inf

    def _read_unknowable(self) -> set[str]:
        """Return the rows that only the nodes have that have missed the recovery."""
        disks, now = self._list_disks(), self._world.now
        absent = [disk for disk in disks if now < self._absent_until_by_disk.get(disk, 0)]
        present = [disk for disk in disks if disk not in absent]
        return {row for _, row in _read_disks(absent) - _read_disks(present)}

    def _note_replacements(self) -> None:
        """Stop expecting the rows that a user's transfer has replaced. A failed one has none."""
        for row in (view.transfer for view in self._world.client.transfers.list()):
            if row.ended_at_ns and row.id not in self._ended_transfer_ids:
                self._ended_transfer_ids.add(row.id)
                if row.kind in REPLACING_KINDS and not row.error:
                    self.allow_hiding(lambda _, sight, row=row: self._is_replaced(sight, row))

    def _is_replaced(self, sight: Sight, transfer: api.Transfer) -> bool:
        is_named = any(volume.name == sight.volume for volume in transfer.volumes)
        if sight.dataset_id == transfer.dataset_id:
            # On another node, the volumes that the transfer lacks start empty.
            return is_named or transfer.to_node_id != transfer.node_id
        listed = self._world.client.volumes.list().volumes
        return is_named and all(one.dataset_id != sight.dataset_id for one in listed)

    def list_mounted(self) -> set[tuple[str, str]]:
        """Return the name of each service with the volumes in which it has rows."""
        sights = self._sight_by_replica.items()
        return {(owner.name, sight.volume) for (owner, _), sight in sights if sight.rows}

    def allow_deletion(self, volumes: Iterable[Volume]) -> None:
        for volume in volumes:
            self._deleted |= {(volume.name, row) for row in volume.rows}

    def allow_hiding(self, is_meant: Callable[[str, Sight], bool]) -> None:
        """Stop expecting rows. `is_meant` gets a service's name and what its replica has seen."""
        for (owner, _), sight in self._sight_by_replica.items():
            if is_meant(owner.name, sight):
                sight.rows.clear()

    def allow_leaving(self, service: str, volume: str) -> None:
        self._left.add((service, volume))
        for (owner, _), sight in self._sight_by_replica.items():
            sight.may_leave |= (owner.name, sight.volume) == (service, volume)


def _read_disks(disks: Iterable[VolumeStore]) -> set[tuple[str, str]]:
    volumes = (volume for disk in disks for volume in disk.list_volumes())
    return {(volume.name, row) for volume in volumes for row in rows_in(volume)}


def _owner_of(view: api.ServiceView) -> Owner:
    is_unique = "swarm.run" in view.spec.annotations.labels or view.spec.HasField("replicated_job")
    return Owner(view.service.name, view.service.id if is_unique else view.spec.WhichOneof("mode"))


def rows_in(volume: Volume) -> set[str]:
    """Return the user's rows, without those that the simulator adds for its own invariants."""
    return {row for row in volume.rows if row.startswith("row ")}
