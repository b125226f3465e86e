"""Track which services are dirty, meaning that their tasks may not match their spec.

A new leader reconciles only these services and doesn't have to scan the rest.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.store.task_counts import add_count
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.containers import is_stopped
from swarm.model.services.modes import is_per_node, replicas_of
from swarm.model.services.tasks import SlotKey, is_desired_running, slot_key
from swarm.model.services.updates import in_progress


@dataclass(slots=True)
class Tally:
    """Task counts of one service."""

    # The number of tasks that should be running: per replica, per revision and in total.
    slots: dict[SlotKey, int] = field(default_factory=dict[SlotKey, int])
    wanted_of: dict[int, int] = field(default_factory=dict[int, int])
    wanted: int = 0
    # Maps each revision to the number of its tasks, in any state.
    uses_of: dict[int, int] = field(default_factory=dict[int, int])
    # The number of tasks that are not yet marked for removal.
    lingering: int = 0


class DirtyServices:
    def __init__(self) -> None:
        self.unsettled: dict[str, None] = {}
        self.tallies: dict[str, Tally] = {}
        # The number of tasks that each service's spec requests, and the total over all services.
        self.tasks_of_spec: dict[str, int] = {}
        self.tasks_of_specs = 0
        self._touched: dict[str, None] = {}

    def mark_changed(self, service_id: str) -> None:
        """Schedule a check of whether the service's tasks still match its spec."""
        self._touched[service_id] = None

    def move_task(self, old: api.Task | None, new: api.Task | None) -> None:
        if old is not None and new is not None and _same_for_tally(old, new):
            return
        if old is not None:
            self._count_task(old, -1)
        if new is not None:
            self._count_task(new, +1)

    def recheck_changed(
        self,
        service_of: Callable[[str], api.Service | None],
        spec_of: Callable[[str, int], api.ServiceSpec | None],
    ) -> Iterable[str]:
        """Check whether each changed service's tasks match its spec. Return the services' ids."""
        touched = list(self._touched)
        self._touched.clear()
        for service_id in touched:
            service = service_of(service_id)
            tally = self.tallies.get(service_id)
            if service is None:
                settled = tally is None or not tally.lingering
                self.tasks_of_specs -= self.tasks_of_spec.pop(service_id, 0)
            else:
                spec = spec_of(service_id, service.revision)
                asked_for = tasks_of(spec) if spec is not None else 0
                self.tasks_of_specs += asked_for - self.tasks_of_spec.get(service_id, 0)
                self.tasks_of_spec[service_id] = asked_for
                settled = spec is not None and _is_converged(service, spec, tally or Tally())
            if settled:
                self.unsettled.pop(service_id, None)
            else:
                self.unsettled[service_id] = None
        return touched

    def revision_uses(self, service_id: str, revision: int) -> int:
        tally = self.tallies.get(service_id)
        return tally.uses_of.get(revision, 0) if tally is not None else 0

    def has_desired_tasks(self, service_id: str, revision: int) -> bool:
        """Return True if any task of the revision is meant to run."""
        tally = self.tallies.get(service_id)
        return tally is not None and revision in tally.wanted_of

    def _count_task(self, task: api.Task, sign: int) -> None:
        service_id = task.service_id
        self._touched[service_id] = None
        tally = self.tallies.get(service_id)
        if tally is None:
            tally = self.tallies[service_id] = Tally()
        add_count(tally.uses_of, task.revision, sign)
        if is_desired_running(task):
            add_count(tally.slots, slot_key(task), sign)
            add_count(tally.wanted_of, task.revision, sign)
            tally.wanted += sign
        if task.desired_state != api.TASK_STATE_REMOVE:
            tally.lingering += sign
        if not tally.uses_of:
            del self.tallies[service_id]


def tasks_of(spec: api.ServiceSpec) -> int:
    """Return the most tasks that a spec can request.

    A global service or job counts once, because it may run on only three of 1,000 nodes.
    """
    if is_per_node(spec):
        return 1
    job = spec.replicated_job
    return most_replicas(spec) + (job.total_completions or job.max_concurrent)


def _same_for_tally(old: api.Task, new: api.Task) -> bool:
    return (
        old.desired_state == new.desired_state
        and old.node_id == new.node_id
        and old.revision == new.revision
        and old.slot == new.slot
        and old.service_id == new.service_id
    )


def _is_converged(service: api.Service, spec: api.ServiceSpec, tally: Tally) -> bool:
    if spec.WhichOneof("mode") != "replicated":
        return False
    if in_progress(service) or service.stable_revision:
        return False
    if is_stopped(spec) or service.run_skipped:
        return not tally.wanted
    if not spec.replicated.replicas:
        # A service scaled to 0 may still have failed tasks that must be marked for removal.
        return not tally.lingering
    return (
        tally.wanted == len(tally.slots) == replicas_of(service, spec)
        and tally.wanted_of.get(service.task_revision, 0) == tally.wanted
    )
