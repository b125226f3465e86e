"""Invariants for the tasks of a node that is down or restarting."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from simulator.invariants.mirror import Mirror, task_updates
from simulator.invariants.terms import is_down, keeps_tasks
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.modes import is_job
from swarm.model.time.durations import NS_PER_SECOND

# The 30 s of grace begin before the announcement is committed, and a commit can take long.
_GRACE_MIN_S = 15.0
_DEREGISTERED = "the node has logged off"
_AWAITED_NS = 24 * 3600 * NS_PER_SECOND  # After this time, a down node's tasks are given up.


class OutageInvariants:
    """Checks that an outage of a node costs no task that could have stayed."""

    def __init__(self, mirror: Mirror, now: Callable[[], float]) -> None:
        self._mirror = mirror
        self._now = now
        self._restarting_since_by_node: dict[str, float] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.new, api.Node):
                self._check_grace(change.new)
        updates = list(task_updates(changes))
        successors = {old.stranded_id: new for old, new in updates if old.stranded_id}
        for old, new in updates:
            was_running = old.desired_state == new.status.state == api.TASK_STATE_RUNNING
            if was_running and new.desired_state == api.TASK_STATE_SHUTDOWN:
                self._check_stop(new)
                self._check_successor(new, successors.get(new.id))

    def _check_grace(self, node: api.Node) -> None:
        if node.status.state == api.NODE_STATE_RESTARTING:
            self._restarting_since_by_node.setdefault(node.id, self._now())
            return
        since = self._restarting_since_by_node.pop(node.id, None)
        if since is None or not is_down(node) or node.status.message == _DEREGISTERED:
            return
        if (waited := self._now() - since) < _GRACE_MIN_S:
            raise Violation(
                "a restarting node gets its grace period", f"{node.id} is down after {waited:.1f} s"
            )

    def _check_stop(self, task: api.Task) -> None:
        left = self._mirror.desired_in_slot(task).values()
        if left and not any(other.node_id for other in left) and self._could_stay(task):
            raise Violation(
                "a task on a down node stays until its replacement has a node", _describe(task)
            )

    def _check_successor(self, task: api.Task, successor: api.Task | None) -> None:
        is_same_node = successor is not None and successor.node_id == task.node_id
        if is_same_node and self._suits_node(task):
            raise Violation("a node that returns keeps its tasks", _describe(task))

    def _could_stay(self, task: api.Task) -> bool:
        if not self._suits_node(task):
            return False
        node = self._mirror.nodes[task.node_id][0]
        return is_down(node) and task.meta.updated_at_ns < node.status.changed_at_ns + _AWAITED_NS

    def _suits_node(self, task: api.Task) -> bool:
        """Return True if neither a user nor a change of the node has ended the task's stay."""
        spec, versions = self._mirror.spec_of(task), self._mirror.nodes.get(task.node_id, ())
        if not versions or is_job(spec) or task.HasField("stop") or task.evicted:
            return False
        return all(keeps_tasks(node, spec) for node in versions)


def _describe(task: api.Task) -> str:
    return f"task {short_id(task.id)} of {task.service_name}.{task.slot} on {task.node_id}"
