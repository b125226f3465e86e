"""Invariants for rolling drains, which move tasks off a node a few at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.orchestrator.node_rules import is_immediate_drain, is_rolling_drain
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import SlotKey, StoreChange, is_desired_running, slot_key
from swarm.simulation.trace_format import short_id
from swarm.simulation.violation import Violation


class DrainInvariants:
    """Checks that a rolling drain starts replacements first and respects `max_unavailable`."""

    def __init__(self) -> None:
        self._nodes: dict[str, api.Node] = {}
        # As each was before its last change: what was decided then may be on its way still.
        self._nodes_before: dict[str, api.Node] = {}
        self._services: dict[str, api.Service] = {}
        self._revisions: dict[tuple[str, int], api.ServiceRevision] = {}
        # Tasks that are wanted, per slot of each service.
        self._wanted: dict[str, dict[SlotKey, dict[str, api.Task]]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        after = {c.new.id: c.new for c in changes if isinstance(c.new, api.Node)}
        stopped = [task for change in changes if (task := self._stopped_by_drain(change, after))]
        begun = [task for change in changes if (task := self._started_move(change))]
        self._track_changes(changes)
        for task in stopped:
            self._check_stop(task)
        self._check_max_unavailable(begun)

    def refused(self, node: api.Node) -> None:
        """As a leader knew the node, which somebody had changed before it could write that down: it
        was down, perhaps."""
        self._nodes_before[node.id] = node

    def _track_changes(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            row = change.new or change.old
            if isinstance(row, api.Task):
                slots = self._wanted.setdefault(row.service_id, {})
                tasks = slots.setdefault(slot_key(row), {})
                if change.new is not None and is_desired_running(row):
                    tasks[row.id] = row
                else:
                    tasks.pop(row.id, None)
            elif isinstance(row, api.ServiceRevision):
                self._revisions[row.service_id, row.revision] = row
            elif isinstance(row, api.Node):
                self._nodes.pop(row.id, None)
                if isinstance(change.old, api.Node):
                    self._nodes_before[row.id] = change.old
                if change.new is not None:
                    self._nodes[row.id] = row
            elif isinstance(row, api.Service):
                self._services.pop(row.id, None)
                if change.new is not None:
                    self._services[row.id] = row

    def _started_move(self, change: StoreChange) -> _Move | None:
        """Return the move that this change starts, if it creates a replacement task."""
        new = change.new
        if change.old is not None or not isinstance(new, api.Task) or not new.replaces:
            return None
        tasks = self._wanted.get(new.service_id, {}).get(slot_key(new), {})
        return _Move(new, again=_is_moving(tasks))

    def _stopped_by_drain(
        self, change: StoreChange, after: Mapping[str, api.Node]
    ) -> api.Task | None:
        """Return the task that this change stops, if a rolling drain is the only cause.

        `after` holds the nodes changed by the same log entry, which may also mark the node as down.
        """
        old, new = change.old, change.new
        if not isinstance(old, api.Task) or not isinstance(new, api.Task):
            return None
        node, service = self._nodes.get(old.node_id), self._services.get(old.service_id)
        # An evicted task was stopped for lack of resources, not by the drain.
        told = (
            is_desired_running(old)
            and new.desired_state == api.TASK_STATE_SHUTDOWN
            and not new.evicted
        )
        if (
            not told
            or old.status.state != api.TASK_STATE_RUNNING
            or service is None
            or node is None
        ):
            return None
        spec = self._revisions[old.service_id, old.revision].spec
        rows = (self._nodes_before.get(node.id, node), node, after.get(node.id, node))
        stays = (
            all(map(is_rolling_drain, rows[1:]))
            and all(
                row.status.state == api.NODE_STATE_READY
                and demand_of(spec).allows_node(row)
                and not is_immediate_drain(row)
                for row in rows
            )
            and spec.HasField("replicated")
            and old.revision == service.task_revision
            and not self._has_run(old)
        )
        return old if stays else None

    def _has_run(self, old: api.Task) -> bool:
        """Return True if a task in the same slot has completed and won't be restarted."""
        return any(
            task.status.state == api.TASK_STATE_COMPLETE
            and self._revisions[task.service_id, task.revision].spec.task.restart.condition
            != api.RESTART_CONDITION_ANY
            for task in self._wanted[old.service_id][slot_key(old)].values()
        )

    def _check_stop(self, task: api.Task) -> None:
        left = self._wanted[task.service_id][slot_key(task)]
        if not any(other.status.state == api.TASK_STATE_RUNNING for other in left.values()):
            raise Violation(
                "a drain in turn stops what runs once another runs",
                f"task {short_id(task.id)} of {task.service_name}.{task.slot} on {task.node_id}",
            )

    def _check_max_unavailable(self, begun: Sequence[_Move]) -> None:
        """Check that the new moves stay within each node's `max_unavailable`.

        Moves from nodes with lower limits are assumed to start first. A slot that is already moving
        is exempt when its replacement is itself drained or updated.
        """
        moving = {
            service_id: sum(map(_is_moving, self._wanted[service_id].values()))
            for service_id in {slot.task.service_id for slot in begun}
        }
        left = [
            (node, slot) for slot in begun if (node := self._source_node(slot.task)) is not None
        ]
        for node, slot in sorted(left, key=lambda pair: -self._max_unavailable(pair[0])):
            task = slot.task
            if moving[task.service_id] > self._max_unavailable(node) and not slot.again:
                raise Violation(
                    "a drain in turn moves no more of a service at once than it says",
                    f"{moving[task.service_id]} slots of {task.service_name}, "
                    f"{self._max_unavailable(node)} may be on their way from {node.id}",
                )
            moving[task.service_id] -= 1

    def _max_unavailable(self, node: api.Node) -> int:
        """Return the larger of the node's current and previous `max_unavailable`."""
        before = self._nodes_before.get(node.id, node)
        return max(node.spec.drain.max_unavailable, before.spec.drain.max_unavailable)

    def _source_node(self, begun: api.Task) -> api.Node | None:
        """Return the node of the task being replaced, if that node is in a rolling drain."""
        old = self._wanted[begun.service_id].get(slot_key(begun), {}).get(begun.replaces)
        node = self._nodes.get(old.node_id) if old is not None else None
        return node if node is not None and is_rolling_drain(node) else None


@dataclass(frozen=True)
class _Move:
    task: api.Task
    again: bool


def _is_moving(tasks: dict[str, api.Task]) -> bool:
    newest = next(reversed(tasks.values()), None)
    if newest is None or newest.replaces not in tasks:
        return False
    return (
        newest.status.state < api.TASK_STATE_RUNNING
        and tasks[newest.replaces].status.state == api.TASK_STATE_RUNNING
    )
