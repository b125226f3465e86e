"""Invariants for the scheduler's placement decisions.

A node can change while a placement is being committed, so a placement is also valid if it suits the
node's previous version. The `convergence` module checks that tasks that no longer fit are evicted
later.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence

from simulator.invariants.mirror import Mirror, created_tasks, task_updates
from simulator.invariants.terms import (
    add_resources,
    allows_access,
    is_down,
    keeps_tasks,
    run_the_same,
    suits,
)
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.tasks import is_desired_running, slot_key


class PlacementInvariants:
    """Checks that placements respect constraints, replica limits and node resources."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._on: dict[str, dict[str, api.Task]] = {}
        # Tasks scheduled together can span several log entries, so group them by timestamp.
        self._decided_at_ns = 0
        self._together: list[api.Task] = []
        # The ids of the tasks that have been outgoing while a successor was placed on their node.
        self._shared: set[str] = set()

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        placed: list[api.Task] = []
        # Tasks that were kept running when their service was updated to a new revision.
        carried: list[api.Task] = []
        for change in changes:
            old, new = change.old, change.new
            if isinstance(old, api.Task) or isinstance(new, api.Task):
                before = old if isinstance(old, api.Task) and _holds_resources(old) else None
                after = new if isinstance(new, api.Task) and _holds_resources(new) else None
                if before is not None:
                    self._on[before.node_id].pop(before.id, None)
                if after is not None:
                    self._on.setdefault(after.node_id, {})[after.id] = after
                    if before is None:
                        placed.append(after)
                    elif before.revision != after.revision:
                        carried.append(after)
                    elif after.starts_first and before.desired_state < after.desired_state:
                        self._check_overlap(after)
        for task in placed:
            of_slot = self._mirror.tasks[slot_key(task)].values()
            self._shared |= {t.id for t in of_slot if t.outgoing and t.node_id == task.node_id}
        for task in placed:
            self._check_placed(task)
        if changes and changes[0].at_ns != self._decided_at_ns:
            self._decided_at_ns, self._together = changes[0].at_ns, []
        if placed or carried:
            self._together += [*placed, *carried]
            self._check_replicas(self._together)

    def _reserved_by(self, task: api.Task) -> api.Resources:
        return self._mirror.spec_of(task).task.resources.reservations

    def _check_overlap(self, task: api.Task) -> None:
        """Check that a task which starts first hasn't got the room of the outgoing one."""
        there = self._on[task.node_id].values()
        both = [one for one in there if slot_key(one) == slot_key(task) and is_desired_running(one)]
        if not is_desired_running(task) or len(both) < 2:
            return
        reserved = add_resources(*map(self._reserved_by, both))
        lacking = (
            reserved - add_resources(row.description.resources)
            for row in self._mirror.nodes.get(task.node_id, ())
        )
        lacks = [bool(one & add_resources(self._reserved_by(task))) for one in lacking]
        if len(both) > self._limit_of(task) or (lacks and all(lacks)):
            raise Violation("a task starts first only if both fit", f"task {short_id(task.id)}")

    def _check_placed(self, task: api.Task) -> None:
        mirror = self._mirror
        rows = mirror.nodes.get(task.node_id) or mirror.removed_nodes.get(task.node_id, [])
        spec = self._mirror.spec_of(task)
        if rows and not any(allows_access(row, spec) for row in rows):
            raise Violation(
                "a task goes only to a node that allows its host access",
                f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}",
            )
        # A task may return to its volumes on a draining or paused node after a transfer.
        returns = task.volumes and any(
            row.spec.HasField("drain") and suits(row, spec) for row in rows
        )
        if not (returns or any(keeps_tasks(row, spec) for row in rows)):
            raise Violation(
                "constraints hold, and no task goes to a drained node",
                f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}",
            )
        is_closed = (is_down(row) or (_is_paused(row) and not task.volumes) for row in rows)
        if len(rows) > 1 and all(is_closed):
            raise Violation(
                "no task goes to a node that is down or paused",
                f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}",
            )
        if rows and not any(self._has_room(row, task) for row in rows):
            raise Violation(
                "no node is overcommitted",
                f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}, "
                f"which has {rows[0].description.resources}, "
                f"with {len(self._on[task.node_id])} tasks",
            )
        if rows:
            self._check_names(task.node_id)

    def _check_replicas(self, placed: Sequence[api.Task]) -> None:
        """Check that a batch of scheduled tasks respects the limits on replicas per node.

        The order within a batch is unknown, so assume that tasks with lower limits came first.
        """
        of_place: dict[tuple[str, str], list[api.Task]] = {}
        for task in placed:
            of_place.setdefault((task.node_id, task.service_id), []).append(task)
        for (node_id, service_id), tasks in of_place.items():
            there = [t for t in self._claimants(node_id) if t.service_id == service_id]
            # An update that adds the limit doesn't count the tasks that it replaces.
            there = [
                t
                for t in there
                if t in tasks or self._limit_of(t) < math.inf or not self._is_being_replaced(t)
            ]
            count = sum(map(is_desired_running, there)) - sum(map(is_desired_running, tasks))
            for task in sorted(tasks, key=self._limit_of):
                count += is_desired_running(task)
                if count > self._limit_of(task):
                    raise Violation(
                        "replicas-max-per-node is respected",
                        f"{len(there)} of {task.service_name} r{task.revision} on {node_id}: "
                        f"{', '.join(f'{t.slot} r{t.revision}' for t in there)}; "
                        f"{self._limit_of(task)} allowed",
                    )

    def _is_being_replaced(self, task: api.Task) -> bool:
        """Return True if an update has given the task a successor, on whichever node."""
        others = self._mirror.desired_in_slot(task).values()
        return task.outgoing or any(t.by_update and t.revision != task.revision for t in others)

    def _limit_of(self, task: api.Task) -> float:
        limit = self._mirror.spec_of(task).task.placement.max_replicas_per_node
        return limit if task.slot and limit else math.inf

    def _has_room(self, node: api.Node, placed: api.Task) -> bool:
        """Return True if the node has enough of each resource that the task reserves.

        Other resources may be overcommitted while tasks are being evicted.
        """
        reserved = add_resources(*map(self._reserved_by, self._claimants(node.id)))
        lacking = reserved - add_resources(node.description.resources)
        return not lacking & add_resources(self._reserved_by(placed))

    def _claimants(self, node_id: str) -> list[api.Task]:
        """Return the node's tasks, but only one of an outgoing task and its successor."""
        return [task for task in self._on[node_id].values() if task.id not in self._shared]

    def _check_names(self, node_id: str) -> None:
        held = [g for task in self._claimants(node_id) for g in task.assigned_generic]
        given = Counter((generic.kind, name) for generic in held for name in generic.names)
        twice = [name for name, count in given.items() if count > 1]
        if twice:
            raise Violation(
                "a named resource belongs to one task", f"{twice[0]} on {node_id} was given twice"
            )


def _is_paused(node: api.Node) -> bool:
    return node.spec.availability == api.NODE_AVAILABILITY_PAUSE


def _holds_resources(task: api.Task) -> bool:
    return api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING


class KeepInPlaceInvariants:
    """Checks that changing a service's placement replaces only the tasks that have to move."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # The last two committed versions of each node that has changed, newest first.
        self._nodes: dict[str, list[api.Node]] = {}
        self._replaced: list[tuple[api.Task, api.Task]] = []

    def before_entry(self, changes: Sequence[StoreChange]) -> None:
        """Pair each task that an update creates with the task that it replaces."""
        self._replaced = [
            (next(reversed(slot.values())), new)
            for new in created_tasks(changes)
            if new.by_update and (slot := self._mirror.desired_in_slot(new))
        ]

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.old, api.Node) and isinstance(change.new, api.Node):
                self._nodes[change.new.id] = [change.new, change.old]
        for old, new in task_updates(changes):
            if old.revision != new.revision:
                self._check_kept(old, new)
        for old, new in self._replaced:
            self._check_replaced(old, new)

    def _node_versions(self, node_id: str) -> list[api.Node]:
        return self._nodes.get(node_id) or self._mirror.nodes.get(node_id, [])[:1]

    def _check_kept(self, old: api.Task, new: api.Task) -> None:
        spec = self._mirror.spec_of(new)
        is_suited = any(suits(row, spec) for row in self._node_versions(new.node_id))
        if not is_suited or not run_the_same(self._mirror.spec_of(old), spec):
            raise Violation(
                "a task kept in place matches the new spec",
                f"task {short_id(new.id)} of {new.service_name} on {new.node_id}, "
                f"r{old.revision} to r{new.revision}",
            )

    def _check_replaced(self, old: api.Task, new: api.Task) -> None:
        if old.status.state != api.TASK_STATE_RUNNING or old.revision == new.revision:
            return
        spec = self._mirror.spec_of(new)
        if not run_the_same(self._mirror.spec_of(old), spec):
            return
        rows = self._node_versions(old.node_id)
        stays = all(
            row.spec.availability != api.NODE_AVAILABILITY_DRAIN and suits(row, spec)
            for row in rows
        )
        # Only the node's current state matters here. The leader always commits a state change
        # before any decision that is based on it.
        ready = bool(rows) and rows[0].status.state == api.NODE_STATE_READY
        if ready and stays and not spec.task.placement.max_replicas_per_node:
            raise Violation(
                "a placement update keeps tasks on suitable nodes",
                f"task {short_id(old.id)} of {old.service_name} on {old.node_id}, "
                f"r{old.revision}, is replaced by r{new.revision}",
            )
