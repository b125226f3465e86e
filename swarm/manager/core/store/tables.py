"""The committed rows, their indexes, and the methods that read them.

Every write, including a rollback, goes through `_swap_row`. This keeps indexes and digests
consistent with the rows.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from typing import TypeVar, cast

from swarm import api
from swarm.manager.core.store.digests import Digests
from swarm.manager.core.store.file_index import (
    FILE_TABLES,
    FileIndex,
    file_in_use,
    file_name_taken,
)
from swarm.manager.core.store.image_index import ImageIndex, image_in_use, image_name_taken
from swarm.manager.core.store.naming_index import NamingIndex, revisions_in_use
from swarm.manager.core.store.objects import (
    SlotKey,
    StoreObject,
    revision_id,
    slot_key_of,
    table_of,
)
from swarm.manager.core.store.prefixes import SortedIds
from swarm.manager.core.store.retention import needs_pruning
from swarm.manager.core.store.service_index import (
    ServiceIndex,
    conflicting_service,
    name_taken,
    port_key,
    port_taken,
)
from swarm.manager.core.store.settling import DirtyServices
from swarm.manager.core.store.task_counts import TaskCount, TaskCounts
from swarm.manager.core.store.task_index import TaskIndex
from swarm.model.limits import ROW_OVERHEAD_BYTES

_Row = TypeVar("_Row")


class Tables:
    def __init__(self, check_mutation: bool = False) -> None:
        self._check_mutation = check_mutation
        self._version = 0
        self._size = 0
        self._clusters: dict[str, api.Cluster] = {}
        self._nodes: dict[str, api.Node] = {}
        self._services: dict[str, api.Service] = {}
        self._revisions: dict[str, api.ServiceRevision] = {}
        self._tasks: dict[str, api.Task] = {}
        self._members: dict[str, api.Member] = {}
        self._secrets: dict[str, api.Secret] = {}
        self._configs: dict[str, api.Config] = {}
        self._images: dict[str, api.Image] = {}
        self._rows = {
            table: cast("dict[str, StoreObject]", rows)
            for table, rows in (
                (api.TABLE_CLUSTER, self._clusters),
                (api.TABLE_NODE, self._nodes),
                (api.TABLE_SERVICE, self._services),
                (api.TABLE_SERVICE_REVISION, self._revisions),
                (api.TABLE_TASK, self._tasks),
                (api.TABLE_MEMBER, self._members),
                (api.TABLE_SECRET, self._secrets),
                (api.TABLE_CONFIG, self._configs),
                (api.TABLE_IMAGE, self._images),
            )
        }
        self._digests = Digests(check_mutation)
        self._ids = {table: SortedIds() for table in self._rows}
        self._task_index = TaskIndex()
        self._task_counts = TaskCounts()
        self._service_index = ServiceIndex()
        self._file_index = FileIndex()
        self._image_index = ImageIndex()
        self._naming_index = NamingIndex()
        self._dirty = DirtyServices()
        self._by_hostname: dict[str, dict[str, api.Node]] = {}
        self._not_ready: dict[str, api.Node] = {}
        self._to_prune: dict[str, None] = {}

    # Read methods without a docstring are documented in `View`.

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

    def cluster(self) -> api.Cluster | None:
        return next(iter(self._clusters.values()), None)

    def node(self, node_id: str) -> api.Node | None:
        return self._nodes.get(node_id)

    def service(self, service_id: str) -> api.Service | None:
        return self._services.get(service_id)

    def task(self, task_id: str) -> api.Task | None:
        return self._tasks.get(task_id)

    def member(self, raft_id: int) -> api.Member | None:
        return self._members.get(str(raft_id))

    def secret(self, secret_id: str) -> api.Secret | None:
        return self._secrets.get(secret_id)

    def config(self, config_id: str) -> api.Config | None:
        return self._configs.get(config_id)

    def image(self, image_id: str) -> api.Image | None:
        return self._images.get(image_id)

    def revision_row(self, service_id: str, revision: int) -> api.ServiceRevision | None:
        return self._revisions.get(revision_id(service_id, revision))

    def spec(self, service_id: str, revision: int) -> api.ServiceSpec | None:
        row = self.revision_row(service_id, revision)
        return row.spec if row is not None else None

    def nodes(self) -> Collection[api.Node]:
        return self._nodes.values()

    def services(self) -> Collection[api.Service]:
        return self._services.values()

    def tasks(self) -> Collection[api.Task]:
        return self._tasks.values()

    def members(self) -> Collection[api.Member]:
        return self._members.values()

    def secrets(self) -> Collection[api.Secret]:
        return self._secrets.values()

    def configs(self) -> Collection[api.Config]:
        return self._configs.values()

    def images(self) -> Collection[api.Image]:
        return self._images.values()

    def image_by_name(self, name: str) -> api.Image | None:
        return self._images.get(self._image_index.ids_by_image_name.get(name, ""))

    def images_kept_by(self, node_id: str) -> Collection[str]:
        return self._image_index.kept_by.get(node_id, {}).keys()

    def secret_by_name(self, name: str) -> api.Secret | None:
        return self._secrets.get(self._file_index.ids_by_name.get((api.TABLE_SECRET, name), ""))

    def config_by_name(self, name: str) -> api.Config | None:
        return self._configs.get(self._file_index.ids_by_name.get((api.TABLE_CONFIG, name), ""))

    def services_using(self, table: api.Table.ValueType, key: str) -> list[str]:
        users: dict[str, None] = {}
        for row in self._naming_index.named_in.get((table, key), {}).values():
            service = self._services.get(row.service_id)
            if service is not None and (
                row.revision in revisions_in_use(table, service)
                or self._dirty.has_desired_tasks(row.service_id, row.revision)
            ):
                users[service.name] = None
        return sorted(users)

    def service_by_name(self, name: str) -> api.Service | None:
        return self._service_index.by_name.get(name)

    def nodes_by_hostname(self, hostname: str) -> Collection[api.Node]:
        return _rows_of(self._by_hostname.get(hostname))

    def tasks_of_service(self, service_id: str) -> Collection[api.Task]:
        return _rows_of(self._task_index.of_service.get(service_id))

    def tasks_of_node(self, node_id: str) -> Collection[api.Task]:
        return _rows_of(self._task_index.of_node.get(node_id))

    def tasks_of_slot(self, service_id: str, slot: int, node_id: str = "") -> Collection[api.Task]:
        return _rows_of(self._task_index.of_slot.get(slot_key_of(service_id, slot, node_id)))

    def task_count(self, service_id: str) -> TaskCount:
        """Return the service's desired and running task counts, excluding nodes that are down."""
        return self._task_counts.task_count(service_id)

    def completed_slots(self, service_id: str, revision: int) -> int:
        """Return the number of a job's slots that have a completed task of this revision."""
        return self._task_counts.completed_slots(service_id, revision)

    def revisions_of_service(self, service_id: str) -> Sequence[int]:
        return self._service_index.revisions.get(service_id, ())

    def revision_uses(self, service_id: str, revision: int) -> int:
        return self._dirty.revision_uses(service_id, revision)

    def port_holders(
        self,
        mode: api.PublishMode.ValueType,
        protocol: api.Protocol.ValueType,
        published_port: int,
    ) -> Collection[str]:
        return self._service_index.port_holders.get((mode, protocol, published_port), ())

    def ids_with_prefix(self, table: api.Table.ValueType, prefix: str, limit: int = 2) -> list[str]:
        return list(islice(self._ids[table].with_prefix(prefix, self._rows[table]), limit))

    def tasks_unassigned(self) -> Collection[api.Task]:
        return self._task_index.unassigned.values()

    def tasks_delayed(self) -> Collection[api.Task]:
        return self._task_index.delayed.values()

    def tasks_to_reap(self) -> Collection[api.Task]:
        return self._task_index.to_reap.values()

    def tasks_to_restart(self) -> Collection[api.Task]:
        return self._task_index.ended_wanted.values()

    def dirty_services(self) -> Collection[str]:
        return self._dirty.unsettled.keys()

    def nodes_not_ready(self) -> Collection[api.Node]:
        return self._not_ready.values()

    def slots_over_history(self) -> Collection[SlotKey]:
        return self._task_index.over_history.keys()

    def services_to_prune(self) -> Collection[str]:
        return self._to_prune.keys()

    def digest(self, table: api.Table.ValueType) -> int:
        """Return a checksum of the table's rows that doesn't depend on their order."""
        return self._digests.table_digest(table)

    def _swap_row(
        self,
        table: api.Table.ValueType,
        key: str,
        old: StoreObject | None,
        new: StoreObject | None,
    ) -> None:
        """Replace row `old` with `new` and update all indexes. The caller checks uniqueness."""
        self._digests.swap_row(table, key, old, new)
        self._size += _size_of(new) - _size_of(old)
        if new is None:
            del self._rows[table][key]
        else:
            self._rows[table][key] = new
        if old is None or new is None:
            self._ids[table].record_change(key, new is not None)
        if table == api.TABLE_TASK:
            old_task, new_task = cast("api.Task | None", old), cast("api.Task | None", new)
            self._task_index.move_task(key, old_task, new_task)
            self._task_counts.move_task(old_task, new_task)
            self._dirty.move_task(old_task, new_task)
        elif table == api.TABLE_SERVICE:
            self._service_index.move_service(
                cast("api.Service | None", old), cast("api.Service | None", new)
            )
            self._dirty.mark_changed(key)
        elif table == api.TABLE_SERVICE_REVISION:
            self._move_revision(
                cast("api.ServiceRevision | None", old), cast("api.ServiceRevision | None", new)
            )
        elif table in FILE_TABLES:
            self._file_index.move_file(
                table,
                cast("api.Secret | api.Config | None", old),
                cast("api.Secret | api.Config | None", new),
            )
        elif table == api.TABLE_IMAGE:
            self._image_index.move(cast("api.Image | None", old), cast("api.Image | None", new))
        elif table == api.TABLE_NODE:
            self._move_node(key, cast("api.Node | None", old), cast("api.Node | None", new))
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

    def _name_conflict(
        self, table: api.Table.ValueType, row: StoreObject
    ) -> tuple[api.VerdictCode.ValueType, str] | None:
        """Why this row can't be: another has its name."""
        if table == api.TABLE_SERVICE:
            name = cast("api.Service", row).name
            holder = self._service_index.by_name.get(name)
            is_free = holder is None or holder.id == row.id
            return None if is_free else (api.VERDICT_NAME_TAKEN, name_taken(name))
        if table in FILE_TABLES:
            return self._file_clash(cast("api.Secret | api.Config", row))
        return self._image_clash(cast("api.Image", row)) if table == api.TABLE_IMAGE else None

    def _file_clash(
        self, row: api.Secret | api.Config
    ) -> tuple[api.VerdictCode.ValueType, str] | None:
        holder = self._file_index.ids_by_name.get((table_of(row), row.spec.annotations.name))
        if holder is None or holder == row.id:
            return None
        return api.VERDICT_NAME_TAKEN, file_name_taken(row)

    def _image_clash(self, image: api.Image) -> tuple[api.VerdictCode.ValueType, str] | None:
        for name in image.names:
            if self._image_index.ids_by_image_name.get(name, image.id) != image.id:
                return api.VERDICT_NAME_TAKEN, image_name_taken(name)
        return None

    def _in_use_by(
        self, row: api.Secret | api.Config | api.Image
    ) -> tuple[api.VerdictCode.ValueType, str] | None:
        """Why this row can't go: services use it."""
        users = self.services_using(table_of(row), row.id)
        if not users:
            return None
        if isinstance(row, api.Image):
            return api.VERDICT_IN_USE, image_in_use(row.id, users)
        return api.VERDICT_IN_USE, file_in_use(row, users)

    def _port_conflict(self, service: api.Service) -> tuple[api.VerdictCode.ValueType, str] | None:
        """Why the service can't have its ports."""
        for port in service.ports:
            rival = conflicting_service(self, port, service.id)
            if rival is not None:
                return api.VERDICT_PORT_TAKEN, port_taken(port_key(port), self._services[rival])
        return None

    def _move_revision(
        self, old: api.ServiceRevision | None, new: api.ServiceRevision | None
    ) -> None:
        self._service_index.move_revision(old, new)
        self._naming_index.move_revision(old, new)
        for row in (old, new):
            if row is not None:
                self._dirty.mark_changed(row.service_id)

    def _move_node(self, key: str, old: api.Node | None, new: api.Node | None) -> None:
        if old is not None:
            namesakes = self._by_hostname[old.description.hostname]
            del namesakes[key]
            if not namesakes:
                del self._by_hostname[old.description.hostname]
        self._not_ready.pop(key, None)
        self._task_counts.move_node(key, new)
        if new is not None:
            self._by_hostname.setdefault(new.description.hostname, {})[key] = new
            if new.status.state != api.NODE_STATE_READY:
                self._not_ready[key] = new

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
            **vars(self._service_index),
            **vars(self._file_index),
            **vars(self._image_index),
            **vars(self._naming_index),
            "unsettled": self._dirty.unsettled,
            "tallies": self._dirty.tallies,
            "tasks of specs": self._dirty.tasks_of_spec,
            "size": self._size,
            "hostnames": self._by_hostname,
            "nodes not ready": self._not_ready,
            "services to prune": self._to_prune,
        }


def _size_of(row: StoreObject | None) -> int:
    return row.ByteSize() + ROW_OVERHEAD_BYTES if row is not None else 0


def _rows_of(group: Mapping[str, _Row] | None) -> Collection[_Row]:
    return group.values() if group is not None else ()
