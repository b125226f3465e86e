"""Invariants for updates that change only a service's placement."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.allocator.revision import run_the_same
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import SlotKey, Store, StoreChange, is_desired_running, slot_key
from swarm.simulation.trace_format import short_id
from swarm.simulation.violation import Violation

# What was decided before a user's last change of a node may be on its way still.
_ROWS_KEPT = 2


class KeepInPlaceInvariants:
    """Checks that a placement update replaces exactly the tasks on unsuitable nodes."""

    def __init__(self) -> None:
        self._specs: dict[tuple[str, int], api.ServiceSpec] = {}
        # Of each node, the newest first.
        self._nodes: dict[str, list[api.Node]] = {}
        # Tasks that are wanted, oldest first, per slot.
        self._wanted: dict[SlotKey, dict[str, api.Task]] = {}

    def begin(self, store: Store) -> None:
        for node in store.nodes():
            self._nodes[node.id] = [node]

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.new, api.ServiceRevision):
                self._specs[change.new.service_id, change.new.revision] = change.new.spec
            elif isinstance(change.new, api.Node):
                rows = self._nodes.get(change.new.id, [])
                self._nodes[change.new.id] = [change.new, *rows][:_ROWS_KEPT]
        for change in changes:
            old, new = change.old, change.new
            if (
                isinstance(old, api.Task)
                and isinstance(new, api.Task)
                and old.revision != new.revision
            ):
                self._check_kept(old, new)
            elif old is None and isinstance(new, api.Task) and new.by_update:
                self._check_replaced(new)
        for change in changes:
            row = change.new or change.old
            if isinstance(row, api.Task):
                tasks = self._wanted.setdefault(slot_key(row), {})
                if change.new is not None and is_desired_running(row):
                    tasks[row.id] = row
                else:
                    tasks.pop(row.id, None)

    def _check_kept(self, old: api.Task, new: api.Task) -> None:
        spec = self._specs[new.service_id, new.revision]
        demand = demand_of(spec)
        suits = any(demand.allows_node(row) for row in self._nodes.get(new.node_id, []))
        if not suits or not run_the_same(self._specs[old.service_id, old.revision], spec):
            raise Violation(
                "what an update leaves as it is is what it wants",
                f"task {short_id(new.id)} of {new.service_name} on {new.node_id}, "
                f"r{old.revision} to r{new.revision}",
            )

    def _check_replaced(self, new: api.Task) -> None:
        old = next(reversed(self._wanted.get(slot_key(new), {}).values()), None)
        if (
            old is None
            or old.status.state != api.TASK_STATE_RUNNING
            or old.revision == new.revision
        ):
            return
        spec = self._specs[new.service_id, new.revision]
        if not run_the_same(self._specs[old.service_id, old.revision], spec):
            return
        demand = demand_of(spec)
        rows = self._nodes.get(old.node_id, [])
        stays = all(
            row.spec.availability != api.NODE_AVAILABILITY_DRAIN and demand.allows_node(row)
            for row in rows
        )
        # The leader stores a node's state no later than decisions based on it, so only the newest
        # row matters.
        ready = bool(rows) and rows[0].status.state == api.NODE_STATE_READY
        if ready and stays and not demand.max_replicas_per_node:
            raise Violation(
                "a change of placement alone leaves what may stay where it is",
                f"task {short_id(old.id)} of {old.service_name} on {old.node_id}, "
                f"r{old.revision}, is replaced by r{new.revision}",
            )
