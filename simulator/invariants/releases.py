"""Checks that a bad release doesn't spread."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import Mirror
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.modes import replicas_of
from swarm.model.services.tasks import SlotKey, slot_key
from swarm.model.services.updates import is_paused

STACK = "releases"
MIGRATION = f"{STACK}_migrate"


class ReleaseInvariants:
    """Checks each new task against paused updates and migrations, and what a held service keeps."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # Maps a service's id to its row at the time when its update paused.
        self._paused: dict[str, api.Service] = {}
        # The replicas that have had a task of each revision.
        self._reached: set[tuple[SlotKey, int]] = set()
        # The releases whose migration has succeeded.
        self._migrated: set[str] = set()

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if isinstance(old, api.Service) and isinstance(new, api.Service):
                self._track_pause(old, new)
                self._check_wait(old, new)
            elif isinstance(new, api.Task):
                if old is None:
                    self._check_pause(new)
                    self._check_migration(new)
                self._reached.add((slot_key(new), new.revision))
                if new.service_name == MIGRATION and new.status.state == api.TASK_STATE_COMPLETE:
                    self._migrated.add(release_of(self._mirror.spec_of(new)))

    def _track_pause(self, old: api.Service, new: api.Service) -> None:
        """Follow a pause until a user asks for something other than another number of replicas."""
        before, after = self._mirror.spec_of(old), self._mirror.spec_of(new)
        is_scaled = (
            before.replicated != after.replicated
            and old.task_revision == new.task_revision
            and (before.update, before.rollback) == (after.update, after.rollback)
            and new.update.state != api.UPDATE_STATE_ROLLBACK_STARTED
        )
        if is_paused(new) and new.stable_revision:
            self._paused[new.id] = new
        elif (is_paused(old) or old.revision != new.revision) and not is_scaled:
            self._paused.pop(new.id, None)

    def _check_wait(self, old: api.Service, new: api.Service) -> None:
        """Check that a release whose update is held leaves the ports and the count as they are."""
        spec = self._mirror.spec_of(new)
        if not (new.held and new.stable_revision and release_of(spec) and spec.replicated.replicas):
            return
        if new.stable_revision != old.stable_revision and old.stable_revision:
            return  # An earlier update has just become the stable one.
        before, after = (
            ([port.target_port for port in row.ports], replicas_of(row, self._mirror.spec_of(row)))
            for row in (old, new)
        )
        # After an unfinished update, new tasks get the stable revision and need its ports.
        has_switched = old.HasField("port_change") and old.ports == old.port_change.new_ports
        stable = [port.target_port for port in old.port_change.old_ports], before[1]
        if before != after and before[1] and not (has_switched and after == stable):
            raise Violation(
                "a release that waits changes no port and no count",
                f"{new.name} goes from {before} to {after}",
            )

    def _check_pause(self, task: api.Task) -> None:
        paused = self._paused.get(task.service_id)
        is_new_spec = paused is not None and task.revision == paused.task_revision
        if is_new_spec and (slot_key(task), task.revision) not in self._reached:
            raise Violation(
                "a paused update reaches no further replica",
                f"task {short_id(task.id)} of {task.service_name} has r{task.revision}",
            )

    def _check_migration(self, task: api.Task) -> None:
        spec = self._mirror.spec_of(task)
        if spec.depends_on and release_of(spec) not in {"", *self._migrated}:
            raise Violation(
                "no task of a release starts before its job has succeeded",
                f"task {short_id(task.id)} of {task.service_name}, release {release_of(spec)}",
            )


def release_of(spec: api.ServiceSpec) -> str:
    """Return the version of the stack that a spec belongs to, or "" for another service."""
    return spec.task.container.labels.get(STACK, "")
