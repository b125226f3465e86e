"""A copy of the cluster's state, built from the log so that checks don't rely on the store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.tasks import SlotKey, is_desired_running, slot_key
from swarm.model.stacks.stacks import stack_of

# The final states of a task that ended without being told to stop.
EXITED_STATES = (api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)


class Mirror:
    """A copy of the committed services, nodes and tasks, including all past service revisions."""

    def __init__(self) -> None:
        self.services: dict[str, api.Service] = {}
        self.revisions: dict[tuple[str, int], api.ServiceRevision] = {}
        # Keep two versions of each node, because the leader may have acted on the previous one.
        self.nodes: dict[str, list[api.Node]] = {}
        # The leader may also have acted just before a node's removal.
        self.removed_nodes: dict[str, list[api.Node]] = {}
        self.tasks: dict[SlotKey, dict[str, api.Task]] = defaultdict(dict)
        # The last version of every task, even if it was deleted.
        self.task_by_id: dict[str, api.Task] = {}
        # The tasks that should be running, oldest first, keyed by service ID and replica slot.
        self.desired: dict[str, dict[SlotKey, dict[str, api.Task]]] = defaultdict(dict)
        self.datasets: dict[str, api.Dataset] = {}
        # Maps the id of each transfer that has a whole stack stopped to that stack.
        self.stopped_stacks: dict[str, str] = {}

    def spec_of(self, row: api.Task | api.Service) -> api.ServiceSpec:
        service_id = row.service_id if isinstance(row, api.Task) else row.id
        return self.revisions[service_id, row.revision].spec

    def has_passwords(self, stack: str) -> bool:
        """Return True if a domain of the stack has ever had a password."""
        specs = (row.spec for row in self.revisions.values())
        own = (spec for spec in specs if stack_of(spec.annotations.labels) == stack)
        return any(domain.passwords for spec in own for domain in spec.domains)

    def desired_in_slot(self, task: api.Task) -> dict[str, api.Task]:
        """Return the tasks that should be running for the same replica as `task`, keyed by ID."""
        return self.desired[task.service_id].setdefault(slot_key(task), {})

    def record_rejected(self, node: api.Node) -> None:
        """Record a rejected node update, because the leader may have based decisions on it."""
        self.nodes[node.id] = [*self.nodes.get(node.id, ())[:1], node]

    def apply_change(self, change: StoreChange) -> None:
        match change.old, change.new:
            case _, api.Task() as task:
                self.tasks[slot_key(task)][task.id] = self.task_by_id[task.id] = task
                if is_desired_running(task):
                    self.desired_in_slot(task)[task.id] = task
                else:
                    self.desired_in_slot(task).pop(task.id, None)
            case api.Task() as task, None:
                self.tasks[slot_key(task)].pop(task.id, None)
                self.desired_in_slot(task).pop(task.id, None)
            case _, api.ServiceRevision() as row:
                self.revisions[row.service_id, row.revision] = row
            case _, api.Service() as service:
                self.services[service.id] = service
            case api.Service() as service, None:
                del self.services[service.id]
            case _, api.Dataset() as dataset:
                self.datasets[dataset.id] = dataset
            case api.Dataset() as dataset, None:
                del self.datasets[dataset.id]
            case _, api.Transfer() as transfer if transfer.HasField("rollback"):
                self.stopped_stacks.pop(transfer.id, None)
                if transfer.phase == api.TRANSFER_PHASE_STOPPING:
                    self.stopped_stacks[transfer.id] = transfer.owner.name
            case _, api.Node() as node:
                self.nodes[node.id] = [node, *self.nodes.get(node.id, ())][:2]
            case api.Node() as node, None:
                self.removed_nodes[node.id] = self.nodes.pop(node.id)[:1]
            case _:
                pass


def task_updates(changes: Iterable[StoreChange]) -> Iterator[tuple[api.Task, api.Task]]:
    """Yield the old and new version of each task that was modified."""
    for change in changes:
        if isinstance(change.old, api.Task) and isinstance(change.new, api.Task):
            yield change.old, change.new


def created_tasks(changes: Iterable[StoreChange]) -> list[api.Task]:
    return [c.new for c in changes if c.old is None and isinstance(c.new, api.Task)]


def split_transactions(changes: Sequence[StoreChange]) -> list[list[StoreChange]]:
    """Group the changes of a log entry by the transaction that made them."""
    return [list(group) for _, group in groupby(changes, lambda change: change.store_version)]
