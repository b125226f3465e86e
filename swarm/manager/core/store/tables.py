"""The committed rows, their indexes, and the methods that read them.

Every write, including a rollback, goes through `_swap_row`. This keeps indexes and digests
consistent with the rows.
"""

from bisect import insort
from collections.abc import Collection, Hashable, Mapping, Sequence
from itertools import islice
from typing import Any

from swarm import api
from swarm.manager.core.store.address_index import AddressIndex
from swarm.manager.core.store.digests import Digests
from swarm.manager.core.store.dirty_services import DirtyServices
from swarm.manager.core.store.kinds import (
    KIND_BY_TABLE,
    KINDS,
    TABLES,
    Index,
    Row,
    StoreObject,
    by_used_object,
)
from swarm.manager.core.store.prefixes import SortedIds
from swarm.manager.core.store.retention import needs_pruning
from swarm.manager.core.store.task_counts import TaskCount, TaskCounts
from swarm.manager.core.store.task_index import TaskIndex
from swarm.manager.core.store.view import View
from swarm.model.limits import ROW_OVERHEAD_BYTES
from swarm.model.services.schedules import is_run_active
from swarm.model.services.tasks import SlotKey, slot_key_of


class Tables(View):
    def __init__(self, check_mutation: bool = False) -> None:
        self._version = 0
        self._size = 0
        self._rows: dict[api.Table.ValueType, dict[str, Any]] = {table: {} for table in TABLES}
        self._rows_by_type = {kind.row_type: self._rows[kind.table] for kind in KINDS}
        self._clusters: dict[str, api.Cluster] = self._rows[api.TABLE_CLUSTER]
        self._nodes: dict[str, api.Node] = self._rows[api.TABLE_NODE]
        self._services: dict[str, api.Service] = self._rows[api.TABLE_SERVICE]
        self._tasks: dict[str, api.Task] = self._rows[api.TABLE_TASK]
        # The secondary indexes, nested by row type, index, index key and row id.
        self._indexes: dict[type, dict[Index[Any], dict[Hashable, dict[str, Any]]]] = {
            kind.row_type: {index: {} for index in kind.all_indexes} for kind in KINDS
        }
        self._digests = Digests(check_mutation)
        self._ids = {table: SortedIds() for table in self._rows}
        self._task_index = TaskIndex()
        self.addresses = AddressIndex()
        self._task_counts = TaskCounts()
        self._revisions_by_service: dict[str, list[int]] = {}
        self._dirty = DirtyServices()
        self._to_prune: dict[str, None] = {}

    @property
    def store_version(self) -> int:
        return self._version

    @property
    def size(self) -> int:
        """The approximate memory use of all rows, in bytes."""
        return self._size

    @property
    def nodes_total(self) -> int:
        return len(self._nodes)

    def tasks_of_spec(self, service_id: str) -> int:
        """Return the number of tasks that the service's spec requests."""
        return self._dirty.tasks_of_spec.get(service_id, 0)

    @property
    def tasks_of_specs(self) -> int:
        """The total number of tasks that all service specs request."""
        return self._dirty.tasks_of_specs

    def get(self, row_type: type[Row], key: str) -> Row | None:
        return self._rows_by_type[row_type].get(key)

    def rows(self, row_type: type[Row]) -> Collection[Row]:
        return self._rows_by_type[row_type].values()

    def find(self, row_type: type[Row], index: Index[Row], key: Hashable) -> Collection[Row]:
        return _rows_of(self._indexes[row_type][index].get(key))

    def index_keys(self, row_type: type[Row], index: Index[Row]) -> Collection[Any]:
        return self._indexes[row_type][index].keys()

    def cluster(self) -> api.Cluster | None:
        return next(iter(self._clusters.values()), None)

    # Node, service and task lookups are hot paths, so they skip the call to `get`.
    def node(self, node_id: str) -> api.Node | None:
        return self._nodes.get(node_id)

    def service(self, service_id: str) -> api.Service | None:
        return self._services.get(service_id)

    def task(self, task_id: str) -> api.Task | None:
        return self._tasks.get(task_id)

    def services_using(self, table: api.Table.ValueType, key: str) -> list[str]:
        users: dict[str, None] = {}
        for row in self.find(api.ServiceRevision, by_used_object, (table, key)):
            service = self._services.get(row.service_id)
            if service is not None and (
                row.revision in revisions_in_use(table, service)
                or self._dirty.has_desired_tasks(row.service_id, row.revision)
            ):
                users[service.name] = None
        return sorted(users)

    def tasks_of_service(self, service_id: str) -> Collection[api.Task]:
        return _rows_of(self._task_index.of_service.get(service_id))

    def tasks_of_node(self, node_id: str) -> Collection[api.Task]:
        return _rows_of(self._task_index.of_node.get(node_id))

    def tasks_of_slot(self, service_id: str, slot: int, node_id: str = "") -> Collection[api.Task]:
        return _rows_of(self._task_index.of_slot.get(slot_key_of(service_id, slot, node_id)))

    def task_count(self, service_id: str) -> TaskCount:
        """Return the service's desired and running task counts, excluding nodes that are down."""
        return self._task_counts.task_count(service_id)

    def count_unscheduled(self, service_id: str) -> int:
        """Return how many of the service's desired tasks have no node."""
        return self._task_counts.count_unscheduled(service_id)

    def count_tasks_in(self, state: api.TaskState.ValueType) -> int:
        """Return how many tasks of the whole cluster are in this state."""
        return self._task_counts.by_state[state]

    def completed_slots(self, service_id: str, revision: int, run: int = 0) -> int:
        """Return how many of a job's replicas have completed in the given revision and run."""
        return self._task_counts.completed_slots(service_id, revision, run)

    def revisions_of_service(self, service_id: str) -> Sequence[int]:
        return self._revisions_by_service.get(service_id, ())

    def revision_uses(self, service_id: str, revision: int) -> int:
        return self._dirty.revision_uses(service_id, revision)

    def ids_with_prefix(self, table: api.Table.ValueType, prefix: str, limit: int = 2) -> list[str]:
        return list(islice(self._ids[table].with_prefix(prefix, self._rows[table]), limit))

    # A newly elected leader uses the methods below to find unfinished work.
    def tasks_unassigned(self) -> Collection[api.Task]:
        return self._task_index.unassigned.values()

    def tasks_delayed(self) -> Collection[api.Task]:
        """Return the tasks whose start is delayed until their `start_after_ns` time."""
        return self._task_index.delayed.values()

    def tasks_to_reap(self) -> Collection[api.Task]:
        """Return the tasks that are no longer needed and have ended or were never assigned."""
        return self._task_index.to_reap.values()

    def tasks_to_restart(self) -> Collection[api.Task]:
        """Return the tasks that have ended although they are still meant to run."""
        return self._task_index.ended_wanted.values()

    def dirty_services(self) -> Collection[str]:
        """Return the ids of dirty services, whose tasks may not match their spec.

        A replicated service is dirty if it has the wrong number of replicas, a duplicate or
        outdated task, or an unfinished update. Global services and jobs are always dirty. A removed
        service is dirty until all its tasks are marked for removal.
        """
        return self._dirty.unsettled.keys()

    def slots_over_history(self) -> Collection[SlotKey]:
        """Return the replicas that have more tasks than the task history limit allows."""
        return self._task_index.over_history.keys()

    def services_to_prune(self) -> Collection[str]:
        return self._to_prune.keys()

    def digest(self, table: api.Table.ValueType) -> int:
        """Return a checksum of the table's rows that doesn't depend on their order."""
        return self._digests.table_digest(table)

    def _swap_row(self, table: api.Table.ValueType, key: str, old: Any, new: Any) -> None:
        """Replace row `old` with `new` and update all indexes. The caller checks uniqueness."""
        self._digests.swap_row(table, key, old, new)
        self._size += _size_of(new) - _size_of(old)
        if new is None:
            del self._rows[table][key]
        else:
            self._rows[table][key] = new
        if old is None or new is None:
            self._ids[table].record_change(key, new is not None)
        for index, groups in self._indexes[KIND_BY_TABLE[table].row_type].items():
            for group in dict.fromkeys(index(old)) if old is not None else ():
                del groups[group][key]
                if not groups[group]:
                    del groups[group]
            for group in index(new) if new is not None else ():
                groups.setdefault(group, {})[key] = new
        self._update_task_state(table, key, old, new)

    def _update_task_state(self, table: api.Table.ValueType, key: str, old: Any, new: Any) -> None:
        """Update the task indexes, task counts and addresses in use after a row has changed."""
        if table == api.TABLE_TASK:
            self._task_index.move_task(key, old, new)
            self._task_counts.move_task(old, new)
            self._dirty.move_task(old, new)
            self.addresses.move_holder(old, new)
        elif table == api.TABLE_SERVICE:
            self._dirty.mark_changed(key)
            self.addresses.move_holder(old, new)
        elif table == api.TABLE_SERVICE_REVISION:
            self._move_revision(old, new)
        elif table == api.TABLE_NODE:
            self._task_counts.move_node(key, new)
        elif table == api.TABLE_CLUSTER:
            cluster = self.cluster()
            limit = cluster.spec.task_history_limit if cluster is not None else None
            self._task_index.set_history_limit(limit)

    def _refresh_derived(self) -> None:
        """Update the indexes that depend on several rows, once per batch of changes."""
        for service_id in self._dirty.recheck_changed(self.service, self.spec):
            if needs_pruning(self, service_id):
                self._to_prune[service_id] = None
            else:
                self._to_prune.pop(service_id, None)

    def _move_revision(
        self, old: api.ServiceRevision | None, new: api.ServiceRevision | None
    ) -> None:
        if old is not None:
            self._dirty.mark_changed(old.service_id)
            self._revisions_by_service[old.service_id].remove(old.revision)
            if not self._revisions_by_service[old.service_id]:
                del self._revisions_by_service[old.service_id]
        if new is not None:
            self._dirty.mark_changed(new.service_id)
            insort(self._revisions_by_service.setdefault(new.service_id, []), new.revision)

    def _check_against(self, fresh: "Tables") -> None:
        """Assert that the indexes equal those of `fresh`, which was rebuilt from the same rows."""
        for table, rows in self._rows.items():
            for key, obj in rows.items():
                self._digests.check_unchanged(table, key, obj)
            assert self.digest(table) == fresh.digest(table), f"the digest of table {table}"
            assert self.ids_with_prefix(table, "", len(rows)) == sorted(rows)
        mine, theirs = self.index_contents(), fresh.index_contents()
        for name, contents in mine.items():
            assert contents == theirs[name], f"the index {name} differs from its table"

    def index_contents(self) -> dict[str, object]:
        """Return all indexes by name, so that two stores can be compared."""
        return {
            **vars(self._task_index),
            **vars(self._task_counts),
            **{row_type.__name__: indexes for row_type, indexes in self._indexes.items()},
            "revisions": self._revisions_by_service,
            "unsettled": self._dirty.unsettled,
            "tallies": self._dirty.tallies,
            "tasks of specs": self._dirty.tasks_of_spec,
            "addresses": (self.addresses.holders_by_ip, self.addresses.count_by_network),
            "reserved addresses": self.addresses.reservers_by_ip,
            "size": self._size,
            "services to prune": self._to_prune,
        }


def _size_of(row: StoreObject | None) -> int:
    return row.ByteSize() + ROW_OVERHEAD_BYTES if row is not None else 0


def _rows_of(group: Mapping[str, Row] | None) -> Collection[Row]:
    return group.values() if group is not None else ()


def revisions_in_use(table: api.Table.ValueType, service: api.Service) -> tuple[int, ...]:
    """Return the service's revisions whose secrets, configs or images must be kept.

    The current and the stable revision are always included, and so is that of an active run. The
    previous revision's image is kept in case of a rollback, but its secrets and configs only while
    an update is running or paused.
    """
    updating = service.update.state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_PAUSED)
    older = service.task_revision if is_run_active(service) else service.stable_revision
    if updating or table == api.TABLE_IMAGE:
        return service.revision, older, service.previous_revision
    return service.revision, older
