"""Checks that two tasks of the same slot never run at the same time.

Both could write to the same database. Start-first updates and rolling drains are exempt.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.orchestrator.update_status import config_of
from swarm.manager.core.store import SlotKey, Store, StoreChange, is_down, slot_key
from swarm.simulation.trace_format import short_id
from swarm.simulation.violation import Violation


class OverlapInvariants:
    """Checks that a task starts only after its predecessor's container has stopped.

    `container_runs(node_id, task_id)` inspects the machine directly instead of trusting the store.
    """

    def __init__(self, container_runs: Callable[[str, str], bool]) -> None:
        self._container_runs = container_runs
        # The newest row of each node, and the one before it: a decision may be based on that one.
        self._nodes: dict[str, list[api.Node]] = {}
        # The last two revisions of each service. A failure that triggers a rollback can still
        # create a task under the previous revision's settings.
        self._services: dict[str, list[api.Service]] = {}
        self._revisions: dict[tuple[str, int], api.ServiceRevision] = {}
        self._tasks: dict[SlotKey, dict[str, api.Task]] = {}

    def begin(self, store: Store) -> None:
        for node in store.nodes():
            self._nodes[node.id] = [node]

    def refused(self, node: api.Node) -> None:
        """Take in a row that a leader knew of, but could not store as somebody else was first."""
        self._nodes[node.id] = [*self._nodes.get(node.id, ())[:1], node]

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            self._track_change(change)
        for change in changes:
            if isinstance(change.new, api.Task) and _may_start_now(change):
                self._check_start(change.new)

    def _track_change(self, change: StoreChange) -> None:
        row = change.new or change.old
        if isinstance(row, api.Task):
            tasks = self._tasks.setdefault(slot_key(row), {})
            tasks.pop(row.id, None)
            if change.new is not None:
                tasks[row.id] = row
        elif isinstance(row, api.ServiceRevision):
            self._revisions[row.service_id, row.revision] = row
        elif isinstance(row, api.Service):
            before = self._services.get(row.id, [])
            others = [service for service in before if service.revision != row.revision]
            self._services[row.id] = [row, *others][:2]
        elif isinstance(row, api.Node):
            before = self._nodes.get(row.id, [])
            self._nodes[row.id] = [row, *before][:2] if change.new is not None else []

    def _check_start(self, started: api.Task) -> None:
        if started.replaces or any(map(self._starts_first, self._services[started.service_id])):
            return
        for other in self._tasks[slot_key(started)].values():
            rows = self._nodes.get(other.node_id, [])
            is_up = bool(rows) and not any(map(is_down, rows))
            if other.id != started.id and is_up and self._container_runs(other.node_id, other.id):
                raise Violation(
                    "no two tasks of a slot run at once when the order is stop-first",
                    f"{short_id(started.id)} of {started.service_name}.{started.slot} may start while "
                    f"{short_id(other.id)} runs on {other.node_id}",
                )

    def _starts_first(self, service: api.Service) -> bool:
        spec = self._revisions[service.id, service.revision].spec
        return config_of(service, spec).order == api.UPDATE_ORDER_START_FIRST


def _may_start_now(change: StoreChange) -> bool:
    """Return True if the change moves a task's desired state to RUNNING."""
    old, new = change.old, change.new
    was_allowed = isinstance(old, api.Task) and old.desired_state >= api.TASK_STATE_RUNNING
    return (
        isinstance(new, api.Task)
        and new.desired_state == api.TASK_STATE_RUNNING
        and not was_allowed
    )
