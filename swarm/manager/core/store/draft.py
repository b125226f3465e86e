"""Uncommitted changes layered over the store.

The reconciler and `--plan` write to a draft, so each step sees the changes of earlier steps. At the
end the draft is either proposed or discarded.
"""

from collections import Counter
from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from swarm import api
from swarm.manager.core.store import grouping
from swarm.manager.core.store.address_index import AddressIndex
from swarm.manager.core.store.changes import StoreChange
from swarm.manager.core.store.kinds import (
    KIND_BY_TABLE,
    KINDS,
    TABLES,
    Index,
    Row,
    RowKey,
    StoreObject,
    noun_of,
    table_of,
)
from swarm.manager.core.store.objects import revision_id, unwrap
from swarm.manager.core.store.retention import needs_pruning
from swarm.manager.core.store.task_index import is_unassigned
from swarm.manager.core.store.view import View
from swarm.model.services.tasks import slot_key, slot_key_of


class Draft(View):
    """Uncommitted changes on top of a read-only view of the store, which is never copied."""

    def __init__(self, base: View) -> None:
        self._base = base
        self.addresses = AddressIndex(base.addresses)
        # The changed rows of each table by id. None marks a deleted row.
        self._rows: dict[int, dict[str, Any]] = {table: {} for table in TABLES}
        self._rows_by_type = {kind.row_type: self._rows[kind.table] for kind in KINDS}
        self._originals: dict[RowKey, StoreObject | None] = {}
        self._groups = grouping.Groups()
        self._group: int | None = None
        self._tasks_by: dict[Hashable, dict[str, api.Task | None]] = {}
        # The secondary indexes of uncommitted rows, keyed by (row type, index, index key).
        self._indexed: dict[Hashable, dict[str, Any]] = {}
        self._revisions_of: dict[str, dict[int, bool]] = {}
        self._uses: Counter[tuple[str, int]] = Counter()
        self._touched_services: dict[str, None] = {}

    @property
    def base(self) -> View:
        """The underlying view of the store, without the uncommitted changes."""
        return self._base

    def create(self, obj: StoreObject) -> None:
        """Add an object. Raise ValueError if its id already exists."""
        table = table_of(obj)
        if self.get(type(obj), obj.id) is not None:
            raise ValueError(f"{noun_of(table)} {obj.id} already exists")
        self._record_change(table, obj.id, None, obj)

    def replace(self, obj: StoreObject) -> None:
        """Replace the object that has the same id. Raise ValueError if there is none."""
        table = table_of(obj)
        self._record_change(table, obj.id, self._require_row(table, obj.id), obj)

    def delete(self, table: api.Table.ValueType, key: str) -> None:
        """Delete an object. Raise ValueError if it doesn't exist."""
        self._record_change(table, key, self._require_row(table, key), None)

    def apply_changes(self, changes: Iterable[api.Change]) -> None:
        """Make a transaction's changes of whole rows. Their versions aren't checked."""
        for change in changes:
            if change.HasField("create"):
                self.create(unwrap(change.create)[1])
            elif change.HasField("replace"):
                self.replace(unwrap(change.replace)[1])
            else:
                self.delete(change.delete.table, change.delete.id)

    def undo_changes(self, concerns: Callable[[StoreObject], bool]) -> None:
        """Revert the changes to all objects that match the predicate `concerns`."""
        for row, original in list(self._originals.items()):
            table, key = row
            current = self._rows[table][key]
            obj = current if current is not None else original
            if obj is not None and concerns(obj):
                self._record_change(table, key, current, original)
                del self._rows[table][key], self._originals[row]
                self._groups.forget_row(row)

    @contextmanager
    def group(
        self, name: Hashable, preconditions: Iterable[api.Precondition] = ()
    ) -> Generator[None]:
        """Group the changes made in a `with` block into one transaction with preconditions.

        Blocks that have the same name or change the same object share a transaction.
        """
        outer = self._group
        self._group = self._groups.open_group(name, preconditions)
        try:
            yield
        finally:
            self._group = outer

    def has_changed(self, obj: StoreObject) -> bool:
        """Return True if the object has uncommitted changes."""
        return obj.id in self._rows[table_of(obj)]

    def changes(self) -> list[StoreChange]:
        """Return the net change of each object, compared with the base view."""
        return [
            StoreChange(self._base.store_version, row[0], old, new)
            for row, (old, new) in self._net_changes().items()
        ]

    def transactions(self, who: str = "reconciler") -> list[api.Transaction]:
        """Return the uncommitted changes as transactions that fail on a concurrent write."""
        return self._groups.build_transactions(self._net_changes(), who)

    def split(
        self,
        max_bytes: int = grouping.BATCH_BYTES_MAX,
        max_changes: int = grouping.BATCH_CHANGES_MAX,
    ) -> list[list[api.Transaction]]:
        """Return the transactions in batches that each fit into one log entry."""
        return grouping.split_batches(self.transactions(), max_bytes, max_changes)

    def _net_changes(self) -> dict[RowKey, tuple[StoreObject | None, StoreObject | None]]:
        return {
            row: (old, new)
            for row, old in self._originals.items()
            if (new := self._rows[row[0]][row[1]]) is not None or old is not None
        }

    def _require_row(self, table: api.Table.ValueType, key: str) -> StoreObject:
        obj = self.get(KIND_BY_TABLE[table].row_type, key)
        if obj is None:
            raise ValueError(f"{noun_of(table)} {key} doesn't exist")
        return obj

    def _record_change(self, table: api.Table.ValueType, key: str, old: Any, new: Any) -> None:
        self._originals.setdefault((table, key), old)
        self._groups.add_row((table, key), self._group)
        self._rows[table][key] = new
        kind = KIND_BY_TABLE[table]
        for index in kind.all_indexes:
            for row, entry in ((old, None), (new, new)):
                for group in index(row) if row is not None else ():
                    self._indexed.setdefault((kind.row_type, index, group), {})[key] = entry
        if table == api.TABLE_TASK:
            self._move_task(key, old, new)
            if new is not None:
                self._commit_with_revision(new)
            self.addresses.move_holder(old, new)
        elif table == api.TABLE_SERVICE:
            self._touched_services[key] = None
            self.addresses.move_holder(old, new)
        elif table == api.TABLE_SERVICE_REVISION:
            row = new or old
            self._revisions_of.setdefault(row.service_id, {})[row.revision] = new is not None
            self._touched_services[row.service_id] = None

    def _commit_with_revision(self, task: api.Task) -> None:
        """Keep a task from being stored if the transaction that creates its revision fails."""
        row = api.TABLE_SERVICE_REVISION, revision_id(task.service_id, task.revision)
        if row in self._originals and self._originals[row] is None:
            self._groups.join_rows(row, (api.TABLE_TASK, task.id))

    def _move_task(self, key: str, old: api.Task | None, new: api.Task | None) -> None:
        for task, sign in ((old, -1), (new, +1)):
            if task is None:
                continue
            for group in _groups_of(task):
                self._tasks_by.setdefault(group, {})[key] = new
            self._uses[task.service_id, task.revision] += sign
            self._touched_services[task.service_id] = None

    @property
    def store_version(self) -> int:
        """The version of the underlying store. Uncommitted changes don't increase it."""
        return self._base.store_version

    def get(self, row_type: type[Row], key: str) -> Row | None:
        changed = self._rows_by_type[row_type]
        return changed[key] if key in changed else self._base.get(row_type, key)

    def rows(self, row_type: type[Row]) -> Collection[Row]:
        base, changed = self._base.rows(row_type), self._rows_by_type[row_type]
        return _merge_rows(base, changed) if changed else base

    def find(self, row_type: type[Row], index: Index[Row], key: Hashable) -> Collection[Row]:
        changed = self._indexed.get((row_type, index, key))
        base = self._base.find(row_type, index, key)
        return _merge_rows(base, changed) if changed else base

    def index_keys(self, row_type: type[Row], index: Index[Row]) -> Collection[Any]:
        return self._base.index_keys(row_type, index)

    def cluster(self) -> api.Cluster | None:
        changed = self._rows[api.TABLE_CLUSTER]
        for row in changed.values():
            if row is not None:
                return row
        base = self._base.cluster()
        return base if base is not None and base.id not in changed else None

    def services_using(self, table: api.Table.ValueType, key: str) -> list[str]:
        """Return the services that use the object, ignoring uncommitted changes."""
        return self._base.services_using(table, key)

    def tasks_of_service(self, service_id: str) -> Collection[api.Task]:
        return _overlay_rows(
            self._base.tasks_of_service(service_id),
            self._tasks_by.get(("service", service_id)),
            lambda task: task.service_id == service_id,
        )

    def tasks_of_node(self, node_id: str) -> Collection[api.Task]:
        return _overlay_rows(
            self._base.tasks_of_node(node_id),
            self._tasks_by.get(("node", node_id)),
            lambda task: task.node_id == node_id,
        )

    def tasks_of_slot(self, service_id: str, slot: int, node_id: str = "") -> Collection[api.Task]:
        key = slot_key_of(service_id, slot, node_id)
        return _overlay_rows(
            self._base.tasks_of_slot(service_id, slot, node_id),
            self._tasks_by.get(key),
            lambda task: slot_key(task) == key,
        )

    def revisions_of_service(self, service_id: str) -> Sequence[int]:
        revisions = self._base.revisions_of_service(service_id)
        changed = self._revisions_of.get(service_id)
        if not changed:
            return revisions
        kept = dict.fromkeys(revisions, True) | changed
        return sorted(revision for revision, there in kept.items() if there)

    def revision_uses(self, service_id: str, revision: int) -> int:
        base = self._base.revision_uses(service_id, revision)
        return base + self._uses[service_id, revision]

    def ids_with_prefix(self, table: api.Table.ValueType, prefix: str, limit: int = 2) -> list[str]:
        changed = self._rows[table]
        ids = self._base.ids_with_prefix(table, prefix, limit + len(changed))
        kept = dict.fromkeys(key for key in ids if key not in changed)
        for key, row in changed.items():
            if row is not None and key.startswith(prefix):
                kept[key] = None
        return sorted(kept)[:limit]

    def tasks_unassigned(self) -> Collection[api.Task]:
        return _overlay_rows(
            self._base.tasks_unassigned(),
            self._rows[api.TABLE_TASK],
            lambda task: is_unassigned(task.status.state, task.desired_state),
        )

    def services_to_prune(self) -> Collection[str]:
        candidates = dict.fromkeys((*self._base.services_to_prune(), *self._touched_services))
        return [service_id for service_id in candidates if needs_pruning(self, service_id)]


def _groups_of(task: api.Task) -> list[Hashable]:
    groups: list[Hashable] = [("service", task.service_id), slot_key(task)]
    if task.node_id:
        groups.append(("node", task.node_id))
    return groups


def _overlay_rows(
    base: Collection[Row], changed: Mapping[str, Row | None] | None, belongs: Callable[[Row], bool]
) -> Collection[Row]:
    """Return the stored rows with uncommitted changes applied, copying only if necessary."""
    return _merge_rows(base, changed, belongs) if changed else base


def _merge_rows(
    base: Iterable[Row],
    changed: Mapping[str, Row | None],
    belongs: Callable[[Row], bool] = lambda _: True,
) -> list[Row]:
    """Return the stored rows with uncommitted changes applied, followed by the new rows."""
    rows: list[Row] = []
    replaced: dict[str, None] = {}
    for row in base:
        now: Row | None = row
        if row.id in changed:
            replaced[row.id] = None
            now = changed[row.id]
        if now is not None and belongs(now):
            rows.append(now)
    rows.extend(
        row
        for key, row in changed.items()
        if row is not None and key not in replaced and belongs(row)
    )
    return rows
