"""Uncommitted changes layered over the store.

The reconciler and `--plan` write to a draft, so each step sees the changes of earlier steps. At the
end the draft is either proposed or discarded.
"""

from collections import Counter
from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Mapping, Sequence
from contextlib import contextmanager
from typing import TypeVar, cast

from swarm import api
from swarm.manager.core.store.changes import StoreChange
from swarm.manager.core.store.grouping import (
    BATCH_BYTES_MAX,
    BATCH_CHANGES_MAX,
    Groups,
    RowKey,
    split_batches,
)
from swarm.manager.core.store.objects import (
    TABLES,
    SlotKey,
    StoreObject,
    noun_of,
    revision_id,
    slot_key,
    slot_key_of,
    table_of,
)
from swarm.manager.core.store.retention import needs_pruning
from swarm.manager.core.store.service_index import Published, published_ports
from swarm.manager.core.store.task_index import (
    is_delayed,
    is_to_reap,
    is_to_restart,
    is_unassigned,
)
from swarm.manager.core.store.view import View

_Row = TypeVar(
    "_Row",
    api.Cluster,
    api.Node,
    api.Service,
    api.ServiceRevision,
    api.Task,
    api.Member,
    api.Secret,
    api.Config,
    api.Image,
)


class Draft:
    """A writable overlay on a `View`. Its cost depends only on the number of changes."""

    def __init__(self, base: View) -> None:
        self._base = base
        self._rows: dict[int, dict[str, StoreObject | None]] = {table: {} for table in TABLES}
        self._originals: dict[RowKey, StoreObject | None] = {}
        self._groups = Groups()
        self._group: int | None = None
        self._tasks_by: dict[Hashable, dict[str, api.Task | None]] = {}
        self._names: dict[str, str | None] = {}
        self._ports: dict[Published, dict[str, bool]] = {}
        self._revisions_of: dict[str, dict[int, bool]] = {}
        self._uses: Counter[tuple[str, int]] = Counter()
        self._touched_services: dict[str, None] = {}
        self._touched_slots: dict[SlotKey, None] = {}

    @property
    def base(self) -> View:
        """The underlying view, without this draft's changes."""
        return self._base

    def create(self, obj: StoreObject) -> None:
        """Add an object. Raise ValueError if its id already exists."""
        table = table_of(obj)
        if self._get(table, obj.id) is not None:
            raise ValueError(f"{noun_of(table)} {obj.id} already exists")
        self._record_change(table, obj.id, None, obj)

    def replace(self, obj: StoreObject) -> None:
        """Replace the object that has the same id. Raise ValueError if there is none."""
        table = table_of(obj)
        self._record_change(table, obj.id, self._require_row(table, obj.id), obj)

    def delete(self, table: api.Table.ValueType, key: str) -> None:
        """Delete an object. Raise ValueError if it doesn't exist."""
        self._record_change(table, key, self._require_row(table, key), None)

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
    def group(self, name: Hashable, guards: Iterable[api.Guard] = ()) -> Generator[None]:
        """Put the changes made in this block into one transaction with these preconditions.

        Using a name again continues its group. Two groups that change the same object are merged.
        """
        outer = self._group
        self._group = self._groups.open_group(name, guards)
        try:
            yield
        finally:
            self._group = outer

    def has_changed(self, obj: StoreObject) -> bool:
        """Return True if this draft changes the object."""
        return obj.id in self._rows[table_of(obj)]

    @property
    def is_empty(self) -> bool:
        return not self._net_changes()

    def changes(self) -> list[StoreChange]:
        """Return the net change of each object, compared with the base view."""
        return [
            StoreChange(self._base.store_version, row[0], old, new)
            for row, (old, new) in self._net_changes().items()
        ]

    def transactions(self, who: str = "reconciler") -> list[api.Transaction]:
        """Return one transaction per group. Each fails if its rows have changed meanwhile."""
        return self._groups.build_transactions(self._net_changes(), who)

    def split(
        self,
        max_bytes: int = BATCH_BYTES_MAX,
        max_changes: int = BATCH_CHANGES_MAX,
        who: str = "reconciler",
    ) -> list[list[api.Transaction]]:
        """Return the transactions in batches that each fit into one log entry."""
        return split_batches(self.transactions(who), max_bytes, max_changes)

    def _net_changes(self) -> dict[RowKey, tuple[StoreObject | None, StoreObject | None]]:
        return {
            row: (old, new)
            for row, old in self._originals.items()
            if (new := self._rows[row[0]][row[1]]) is not None or old is not None
        }

    def _require_row(self, table: api.Table.ValueType, key: str) -> StoreObject:
        obj = self._get(table, key)
        if obj is None:
            raise ValueError(f"{noun_of(table)} {key} doesn't exist")
        return obj

    def _record_change(
        self,
        table: api.Table.ValueType,
        key: str,
        old: StoreObject | None,
        new: StoreObject | None,
    ) -> None:
        self._originals.setdefault((table, key), old)
        self._groups.add_row((table, key), self._group)
        self._rows[table][key] = new
        if table == api.TABLE_TASK:
            self._move_task(key, cast("api.Task | None", old), cast("api.Task | None", new))
        elif table == api.TABLE_SERVICE:
            self._move_service(
                key, cast("api.Service | None", old), cast("api.Service | None", new)
            )
        elif table == api.TABLE_SERVICE_REVISION:
            row = cast("api.ServiceRevision", new or old)
            self._revisions_of.setdefault(row.service_id, {})[row.revision] = new is not None
            self._touched_services[row.service_id] = None

    def _move_task(self, key: str, old: api.Task | None, new: api.Task | None) -> None:
        for task, sign in ((old, -1), (new, +1)):
            if task is None:
                continue
            for group in _groups_of(task):
                self._tasks_by.setdefault(group, {})[key] = new
            self._uses[task.service_id, task.revision] += sign
            self._touched_services[task.service_id] = None
            self._touched_slots[slot_key(task)] = None

    def _move_service(self, key: str, old: api.Service | None, new: api.Service | None) -> None:
        self._touched_services[key] = None
        if old is not None:
            if self._names.get(old.name, key) == key:
                self._names[old.name] = None
            for port in published_ports(old):
                self._ports.setdefault(port, {})[key] = False
        if new is not None:
            self._names[new.name] = key
            for port in published_ports(new):
                self._ports.setdefault(port, {})[key] = True

    # The read methods below are documented in `View`.

    @property
    def store_version(self) -> int:
        """The version of the base view. Draft changes don't increase it."""
        return self._base.store_version

    def cluster(self) -> api.Cluster | None:
        changed = self._rows[api.TABLE_CLUSTER]
        for row in changed.values():
            if row is not None:
                return cast("api.Cluster", row)
        base = self._base.cluster()
        return base if base is not None and base.id not in changed else None

    def node(self, node_id: str) -> api.Node | None:
        return self._row(api.TABLE_NODE, node_id, self._base.node)

    def service(self, service_id: str) -> api.Service | None:
        return self._row(api.TABLE_SERVICE, service_id, self._base.service)

    def task(self, task_id: str) -> api.Task | None:
        return self._row(api.TABLE_TASK, task_id, self._base.task)

    def member(self, raft_id: int) -> api.Member | None:
        return self._row(api.TABLE_MEMBER, str(raft_id), lambda _: self._base.member(raft_id))

    def secret(self, secret_id: str) -> api.Secret | None:
        return self._row(api.TABLE_SECRET, secret_id, self._base.secret)

    def config(self, config_id: str) -> api.Config | None:
        return self._row(api.TABLE_CONFIG, config_id, self._base.config)

    def image(self, image_id: str) -> api.Image | None:
        return self._row(api.TABLE_IMAGE, image_id, self._base.image)

    def revision_row(self, service_id: str, revision: int) -> api.ServiceRevision | None:
        return self._row(
            api.TABLE_SERVICE_REVISION,
            revision_id(service_id, revision),
            lambda _: self._base.revision_row(service_id, revision),
        )

    def spec(self, service_id: str, revision: int) -> api.ServiceSpec | None:
        row = self.revision_row(service_id, revision)
        return row.spec if row is not None else None

    def nodes(self) -> Iterable[api.Node]:
        return _merge_rows(self._base.nodes(), self._changed(api.TABLE_NODE, api.Node))

    def services(self) -> Iterable[api.Service]:
        return _merge_rows(self._base.services(), self._changed(api.TABLE_SERVICE, api.Service))

    def tasks(self) -> Iterable[api.Task]:
        return _merge_rows(self._base.tasks(), self._changed(api.TABLE_TASK, api.Task))

    def members(self) -> Iterable[api.Member]:
        return _merge_rows(self._base.members(), self._changed(api.TABLE_MEMBER, api.Member))

    def secrets(self) -> Iterable[api.Secret]:
        return _merge_rows(self._base.secrets(), self._changed(api.TABLE_SECRET, api.Secret))

    def configs(self) -> Iterable[api.Config]:
        return _merge_rows(self._base.configs(), self._changed(api.TABLE_CONFIG, api.Config))

    def images(self) -> Iterable[api.Image]:
        return _merge_rows(self._base.images(), self._changed(api.TABLE_IMAGE, api.Image))

    def image_by_name(self, name: str) -> api.Image | None:
        changed = self._changed(api.TABLE_IMAGE, api.Image)
        for row in changed.values():
            if row is not None and name in row.names:
                return row
        base = self._base.image_by_name(name)
        return base if base is not None and base.id not in changed else None

    def images_kept_by(self, node_id: str) -> Collection[str]:
        """As the base has it: nodes are told what is committed."""
        return self._base.images_kept_by(node_id)

    def secret_by_name(self, name: str) -> api.Secret | None:
        base = self._base.secret_by_name(name)
        return _named(name, base, self._changed(api.TABLE_SECRET, api.Secret))

    def config_by_name(self, name: str) -> api.Config | None:
        base = self._base.config_by_name(name)
        return _named(name, base, self._changed(api.TABLE_CONFIG, api.Config))

    def services_using(self, table: api.Table.ValueType, key: str) -> list[str]:
        """As the base has it: who removes a secret or a config asks what is committed."""
        return self._base.services_using(table, key)

    def service_by_name(self, name: str) -> api.Service | None:
        if name in self._names:
            service_id = self._names[name]
            return self.service(service_id) if service_id is not None else None
        return self._base.service_by_name(name)

    def nodes_by_hostname(self, hostname: str) -> Collection[api.Node]:
        return _merge_rows(
            self._base.nodes_by_hostname(hostname),
            self._changed(api.TABLE_NODE, api.Node),
            lambda node: node.description.hostname == hostname,
        )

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

    def port_holders(
        self,
        mode: api.PublishMode.ValueType,
        protocol: api.Protocol.ValueType,
        published_port: int,
    ) -> Collection[str]:
        held = dict.fromkeys(self._base.port_holders(mode, protocol, published_port), True)
        held |= self._ports.get((mode, protocol, published_port), {})
        return [service_id for service_id, there in held.items() if there]

    def ids_with_prefix(self, table: api.Table.ValueType, prefix: str, limit: int = 2) -> list[str]:
        changed = self._rows[table]
        ids = self._base.ids_with_prefix(table, prefix, limit + len(changed))
        kept = dict.fromkeys(key for key in ids if key not in changed)
        for key, row in changed.items():
            if row is not None and key.startswith(prefix):
                kept[key] = None
        return sorted(kept)[:limit]

    def tasks_unassigned(self) -> Collection[api.Task]:
        return self._overlay_bucket(self._base.tasks_unassigned(), is_unassigned)

    def tasks_delayed(self) -> Collection[api.Task]:
        return self._overlay_bucket(self._base.tasks_delayed(), is_delayed)

    def tasks_to_reap(self) -> Collection[api.Task]:
        return self._overlay_bucket(self._base.tasks_to_reap(), is_to_reap)

    def tasks_to_restart(self) -> Collection[api.Task]:
        return self._overlay_bucket(self._base.tasks_to_restart(), is_to_restart)

    def dirty_services(self) -> Collection[str]:
        """Return the base view's dirty services and all services that this draft changes."""
        return list(dict.fromkeys((*self._base.dirty_services(), *self._touched_services)))

    def nodes_not_ready(self) -> Collection[api.Node]:
        return _merge_rows(
            self._base.nodes_not_ready(),
            self._changed(api.TABLE_NODE, api.Node),
            lambda node: node.status.state != api.NODE_STATE_READY,
        )

    def slots_over_history(self) -> Collection[SlotKey]:
        cluster = self.cluster()
        if cluster is None or (limit := cluster.spec.task_history_limit) < 0:
            return []
        slots = [s for s in self._base.slots_over_history() if s not in self._touched_slots]
        slots += [s for s in self._touched_slots if len(self.tasks_of_slot(*s)) > max(limit, 1)]
        return slots

    def services_to_prune(self) -> Collection[str]:
        candidates = dict.fromkeys((*self._base.services_to_prune(), *self._touched_services))
        return [service_id for service_id in candidates if needs_pruning(self, service_id)]

    def _get(self, table: api.Table.ValueType, key: str) -> StoreObject | None:
        if key in self._rows[table]:
            return self._rows[table][key]
        if table == api.TABLE_CLUSTER:
            cluster = self._base.cluster()
            return cluster if cluster is not None and cluster.id == key else None
        if table == api.TABLE_MEMBER:
            return self._base.member(int(key))
        if table == api.TABLE_SERVICE_REVISION:
            service_id, _, revision = key.rpartition(".")
            return self._base.revision_row(service_id, int(revision))
        if table == api.TABLE_NODE:
            return self._base.node(key)
        if table == api.TABLE_SERVICE:
            return self._base.service(key)
        if table == api.TABLE_SECRET:
            return self._base.secret(key)
        if table == api.TABLE_CONFIG:
            return self._base.config(key)
        if table == api.TABLE_IMAGE:
            return self._base.image(key)
        return self._base.task(key)

    def _row(
        self, table: api.Table.ValueType, key: str, of_base: Callable[[str], _Row | None]
    ) -> _Row | None:
        changed = self._rows[table]
        return cast("_Row | None", changed[key]) if key in changed else of_base(key)

    def _changed(self, table: api.Table.ValueType, _kind: type[_Row]) -> Mapping[str, _Row | None]:
        return cast("Mapping[str, _Row | None]", self._rows[table])

    def _overlay_bucket(
        self, base: Collection[api.Task], belongs: Callable[[int, int], bool]
    ) -> Collection[api.Task]:
        return _overlay_rows(
            base,
            self._changed(api.TABLE_TASK, api.Task),
            lambda task: belongs(task.status.state, task.desired_state),
        )


_File = TypeVar("_File", api.Secret, api.Config)


def _named(name: str, base: _File | None, changed: Mapping[str, _File | None]) -> _File | None:
    """The one with that name, where `base` had it before the changes."""
    for row in changed.values():
        if row is not None and row.spec.annotations.name == name:
            return row
    return base if base is not None and base.id not in changed else None


def _groups_of(task: api.Task) -> list[Hashable]:
    groups: list[Hashable] = [("service", task.service_id), slot_key(task)]
    if task.node_id:
        groups.append(("node", task.node_id))
    return groups


def _overlay_rows(
    base: Collection[_Row],
    changed: Mapping[str, _Row | None] | None,
    belongs: Callable[[_Row], bool],
) -> Collection[_Row]:
    """Merge the changes into the base rows, without copying if there are no changes."""
    return _merge_rows(base, changed, belongs) if changed else base


def _merge_rows(
    base: Iterable[_Row],
    changed: Mapping[str, _Row | None],
    belongs: Callable[[_Row], bool] = lambda _: True,
) -> list[_Row]:
    """Return the base rows with the changes applied, followed by the added rows."""
    rows: list[_Row] = []
    replaced: dict[str, None] = {}
    for row in base:
        now: _Row | None = row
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
