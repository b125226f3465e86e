"""Incremental counts of each service's desired, running and completed tasks.

Tasks on a down node don't count, because their state is unknown. Updating a task takes constant
time. Updating a node's state is linear in the number of services on the node.
"""

from collections import Counter
from dataclasses import dataclass
from typing import TypeVar

from swarm import api
from swarm.manager.core.store.objects import is_down
from swarm.model.services.tasks import SlotKey, is_desired_running, slot_key

_Key = TypeVar("_Key")


@dataclass(slots=True)
class TaskCount:
    wanted: int = 0
    # The number of desired tasks that are actually running.
    running: int = 0

    def add(self, other: "TaskCount", sign: int) -> None:
        self.wanted += sign * other.wanted
        self.running += sign * other.running


NO_TASKS = TaskCount()
_WAITS, _RUNS = TaskCount(1, 0), TaskCount(1, 1)


class TaskCounts:
    def __init__(self) -> None:
        self._by_service: dict[str, TaskCount] = {}
        # Task counts keyed by node id, then service id. Unscheduled tasks have the node id "".
        self._by_node: dict[str, dict[str, TaskCount]] = {}
        self._nodes_up: set[str] = {""}
        # The number of completed tasks per replica, keyed by (service id, revision, run).
        self._complete: dict[tuple[str, int, int], dict[SlotKey, int]] = {}
        # The number of stored tasks in each state. This count includes tasks on down nodes.
        self.by_state = Counter[int]()

    def task_count(self, service_id: str) -> TaskCount:
        return self._by_service.get(service_id, NO_TASKS)

    def count_unscheduled(self, service_id: str) -> int:
        return self._by_node.get("", {}).get(service_id, NO_TASKS).wanted

    def completed_slots(self, service_id: str, revision: int, run: int = 0) -> int:
        """Return how many of a job's replicas have completed in the given revision and run."""
        return len(self._complete.get((service_id, revision, run), ()))

    def move_task(self, old: api.Task | None, new: api.Task | None) -> None:
        if old is not None and new is not None and _count_alike(old, new):
            return
        for task, sign in ((old, -1), (new, +1)):
            if task is None:
                continue
            self.by_state[task.status.state] += sign
            if is_desired_running(task):
                runs = task.status.state == api.TASK_STATE_RUNNING
                self._add_task(task, _RUNS if runs else _WAITS, sign)
            if task.status.state == api.TASK_STATE_COMPLETE:
                self._add_completion(task, sign)

    def move_node(self, node_id: str, new: api.Node | None) -> None:
        # Unscheduled tasks have an empty node id. Treat it as a live node so that they are counted.
        is_up = not node_id or not is_down(new)
        if is_up == (node_id in self._nodes_up):
            return
        if is_up:
            self._nodes_up.add(node_id)
        else:
            self._nodes_up.remove(node_id)
        for service_id, count in self._by_node.get(node_id, {}).items():
            _add_to_service(self._by_service, service_id, count, 1 if is_up else -1)

    def _add_task(self, task: api.Task, count: TaskCount, sign: int) -> None:
        on_node = self._by_node.setdefault(task.node_id, {})
        _add_to_service(on_node, task.service_id, count, sign)
        if not on_node:
            del self._by_node[task.node_id]
        if task.node_id in self._nodes_up:
            _add_to_service(self._by_service, task.service_id, count, sign)

    def _add_completion(self, task: api.Task, sign: int) -> None:
        key, slot = (task.service_id, task.revision, task.run), slot_key(task)
        slots = self._complete.setdefault(key, {})
        slots[slot] = slots.get(slot, 0) + sign
        if not slots[slot]:
            del slots[slot]
        if not slots:
            del self._complete[key]


def _count_alike(old: api.Task, new: api.Task) -> bool:
    return (
        old.status.state == new.status.state
        and is_desired_running(old) == is_desired_running(new)
        and old.node_id == new.node_id
        and old.revision == new.revision
        and old.run == new.run
        and old.slot == new.slot
        and old.service_id == new.service_id
    )


def _add_to_service(
    counts: dict[str, TaskCount], service_id: str, count: TaskCount, sign: int
) -> None:
    total = counts.setdefault(service_id, TaskCount())
    total.add(count, sign)
    if not total.wanted:
        del counts[service_id]


def add_count(counts: dict[_Key, int], key: _Key, by: int) -> int:
    """Change a count and return it. A count that reaches 0 is removed."""
    count = counts[key] = counts.get(key, 0) + by
    if not count:
        del counts[key]
    return count
