"""The model: the rows that a user's services have written, and the data that the user gave up.

It reads no volume record, and asks no function of the product whether a loss is allowed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import NamedTuple

from simulator.world.containers import Volume
from swarm import api
from tests.support.stories.cluster import DAY_S, StoryCluster

# docs/how-to/volumes.md promises to keep an anonymous volume this long after its service.
KEPT_S = 7 * DAY_S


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
    """The rows that a replica has last seen, and the name of their volume."""

    volume: str
    rows: set[str]
    # True if the user has agreed, or was told, that the service gets another volume.
    may_leave: bool = False


class Memory:
    def __init__(self, world: StoryCluster) -> None:
        self._world = world
        self._numbers = count(1)
        # Each pair of a volume's name and a row must stay on some disk.
        self._stored: set[tuple[str, str]] = set()
        # A replica is an owner with a slot, or with a node if the service is global.
        self._sight_by_replica: dict[tuple[Owner, int | str], Sight] = {}
        self._owner_by_anonymous_volume: dict[str, Owner] = {}
        self._listed_at_by_owner: dict[Owner, float] = {}
        self._abandoned: set[Volume | None] = set()

    def check_and_write(self) -> None:
        """Check both promises, and let each running replica write another row."""
        world = self._world
        views = {view.service.id: view for view in world.client.services.list()}
        self._listed_at_by_owner |= {_owner_of(view): world.now for view in views.values()}
        self._allow_expiry()
        if lost := self._stored - {*self._read_disks()}:
            raise DataDeletedError(f"These rows are on no disk: {sorted(lost)}")
        for task in (view.task for view in world.client.tasks.list()):
            is_up = task.status.state == task.desired_state == api.TASK_STATE_RUNNING
            if is_up and task.service_id in views and (volume := world.open_data(task)):
                self._visit_replica(views[task.service_id], task, volume)
        self._stored = {*self._read_disks()}

    def _visit_replica(self, view: api.ServiceView, task: api.Task, volume: Volume) -> None:
        owner, name = _owner_of(view), volume.description.name
        if volume.description.service_id:
            if view.spec.HasField("remove_after_ns"):
                return  # With `run --rm`, the user has given this volume up.
            self._owner_by_anonymous_volume.setdefault(name, owner)
        replica = (owner, task.slot or task.node_id)
        before = self._sight_by_replica.get(replica, Sight(name, set()))
        has_left = before.volume != name
        if (missing := before.rows - rows_in(volume)) and not (has_left and before.may_leave):
            raise DataHiddenError(
                f"{owner.name}.{replica[1]} runs with {name[:12]} on {task.node_id}, and misses "
                f"{sorted(missing)} of {before.volume[:12]}"
            )
        assert not volume.is_torn, f"{owner.name} runs on an unfinished copy"
        if volume in self._abandoned:  # A global service keeps using it.
            self._sight_by_replica.pop(replica, None)
            return
        volume.rows.add(f"row {next(self._numbers)}")
        self._sight_by_replica[replica] = Sight(
            name, rows_in(volume), before.may_leave and not has_left
        )

    def _read_disks(self) -> Iterator[tuple[str, str]]:
        for disk in map(self._world.disk_of, self._world.machines):
            for volume in (*disk.volumes.values(), *disk.kept):
                yield from ((volume.description.name, row) for row in rows_in(volume))

    def _allow_expiry(self) -> None:
        for name, owner in self._owner_by_anonymous_volume.items():
            if self._world.now >= self._listed_at_by_owner[owner] + KEPT_S:
                self.allow_deletion(name, {row for at, row in self._stored if at == name})

    def list_mounted(self) -> set[tuple[str, str]]:
        """Return the name of each service with the volumes in which it has rows."""
        sights = self._sight_by_replica.items()
        return {(owner.name, sight.volume) for (owner, _), sight in sights if sight.rows}

    def _find_volume(self, name: str, node_id: str) -> Volume | None:
        return self._world.disk_of(node_id).volumes.get(name) if node_id else None

    def read_rows(self, name: str, node_id: str) -> set[str]:
        volume = self._find_volume(name, node_id)
        return rows_in(volume) if volume else set()

    def allow_deletion(self, name: str, rows: set[str]) -> None:
        self._stored -= {(name, row) for row in rows}
        self.allow_hiding(lambda _, sight: sight.volume == name and sight.rows <= rows)

    def allow_hiding(self, is_meant: Callable[[str, Sight], bool]) -> None:
        """Stop expecting rows. `is_meant` gets a service's name and what its replica has seen."""
        for (owner, _), sight in self._sight_by_replica.items():
            if is_meant(owner.name, sight):
                sight.rows.clear()

    def allow_leaving(self, service: str, volume: str) -> None:
        for (owner, _), sight in self._sight_by_replica.items():
            sight.may_leave |= (owner.name, sight.volume) == (service, volume)

    def reclaim(self, name: str, node_id: str) -> None:
        self._abandoned.discard(self._find_volume(name, node_id))

    def abandon(self, name: str, node_id: str) -> None:
        self._abandoned.add(self._find_volume(name, node_id))
        rows = self.read_rows(name, node_id)
        self.allow_hiding(lambda _, sight: sight.volume == name and sight.rows <= rows)


def _owner_of(view: api.ServiceView) -> Owner:
    is_unique = "swarm.run" in view.spec.annotations.labels or view.spec.HasField("replicated_job")
    return Owner(view.service.name, view.service.id if is_unique else view.spec.WhichOneof("mode"))


def rows_in(volume: Volume) -> set[str]:
    """Return the user's rows, without those that the simulator adds for its own invariants."""
    return {row for row in volume.rows if row.startswith("row ")}
