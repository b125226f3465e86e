"""The replicated state machine, which applies Raft log entries to the cluster's state.

Applying is deterministic. It reads no clock, uses no randomness and generates no ids. Each
transaction is atomic, and its result is returned to the client.
"""

from collections.abc import Callable, Container, Iterable

from google.protobuf.message import DecodeError

from swarm import api
from swarm.manager.core.store import objects
from swarm.manager.core.store.address_index import network_conflict
from swarm.manager.core.store.audit import AuditLog, StoredRecord
from swarm.manager.core.store.audit_endings import find_endings, find_instant_endings
from swarm.manager.core.store.changes import Applied, RecentChanges, StoreChange
from swarm.manager.core.store.domains import find_domain_conflict
from swarm.manager.core.store.kinds import (
    KINDS,
    TABLES,
    StoreObject,
    by_number,
    noun_of,
)
from swarm.manager.core.store.ports import find_port_conflict
from swarm.manager.core.store.results import Remembered, RequestMemory
from swarm.manager.core.store.snapshot import FORMAT, StoreImage, check_feature_level
from swarm.manager.core.store.tables import Tables
from swarm.model.cluster.features import is_upgrading
from swarm.model.services.updates import reserved_ports

# Rows of these tables can't be deleted while tasks use them.
_HELD_TABLES = tuple(kind.table for kind in KINDS if kind.ids_in_spec)
_ADDRESS_TAKEN = "Another request was given the same address meanwhile. Run the command again."

# See `convert_row` in swarm/migrations/.
Converter = Callable[[StoreObject, "Store"], StoreObject | None]


class _Rejected(Exception):  # noqa: N818
    def __init__(self, code: api.ResultCode.ValueType, message: str, subject: str = "") -> None:
        super().__init__(message)
        self.code: api.ResultCode.ValueType = code
        self.message, self.subject = message, subject


class Store(Tables):
    """The committed state of the cluster.

    If `check_mutation` is set, the store asserts that each row it replaces hasn't been modified in
    place.
    """

    def __init__(self, check_mutation: bool = False) -> None:
        super().__init__(check_mutation)
        # The log index of the last applied entry, or of the restored snapshot.
        self.applied_index = 0
        self.audit = AuditLog()
        self._memory = RequestMemory()
        self._recent = RecentChanges()
        self.converter: Converter | None = None

    def start_converting(self, converter: Converter | None) -> None:
        """Convert the loaded rows, and each one that the log writes at an older feature level."""
        self.converter = converter
        if is_upgrading(self.cluster()):
            for table in TABLES:
                for row in list(self._rows[table].values()):
                    if (converted := self._convert_row(row)) is not row:
                        self._swap_row(table, row.id, row, converted)
            self._refresh_derived()

    def apply(self, index: int, term: int, payload: api.LogPayload) -> Applied:
        """Apply the committed log entry that has this index and term.

        An invalid transaction gets an error result, because an exception would crash every manager.
        Raise UnknownOperation if a newer version wrote the entry. The manager must then stop.
        """
        self.applied_index = index
        if payload.only_in_term not in (0, term):
            stale = api.Result(
                code=api.RESULT_STALE_TERM,
                message="the leader changed before this took effect",
                store_version=self._version,
            )
            return Applied([stale] * len(payload.transactions), ())
        at_ns = payload.proposed_at_ns
        self._memory.forget_old(at_ns)
        changes: list[StoreChange] = []
        results: list[api.Result] = []
        for transaction in payload.transactions:
            try:
                results.append(self._apply_transaction(transaction, at_ns, changes))
            except objects.UnknownOperation as error:
                raise objects.UnknownOperation(f"log entry {index}: {error}") from None
        self._refresh_derived()
        return Applied(results, changes)

    def apply_member_change(
        self, index: int, conf_change: api.ConfChange, conf_state: api.ConfState
    ) -> Applied:
        """Update the members table after a Raft configuration change.

        `conf_state` determines which members are learners or removed. The context of `conf_change`
        supplies the addresses.
        """
        self.applied_index = index
        context = _context_of(conf_change)
        at_ns = context.proposed_at_ns
        done: list[StoreChange] = []
        for member in self._members_after(context, conf_state):
            old = self.get(api.Member, member.id)
            if old is None or _without_meta(old) != member:
                self._put_row(api.TABLE_MEMBER, old, member, at_ns, done)
        changes: list[StoreChange] = []
        self._commit_changes(done, changes)
        if not conf_change.context:
            return Applied((), changes)
        result = self._memory.get(context.request_id)
        if result is None:
            result = api.Result(code=api.RESULT_OK, store_version=self._version)
            self._memory.remember_result(context.request_id, result, at_ns)
        return Applied((result,), changes)

    @property
    def remembered_requests(self) -> int:
        """The number of requests whose results are kept for deduplication."""
        return len(self._memory)

    def request_result(self, request_id: str) -> api.Result | None:
        """Return the result of an earlier request, or None if it is unknown or has expired."""
        return self._memory.get(request_id)

    def changes_since(self, store_version: int) -> list[StoreChange] | None:
        """Return all changes after the given store version.

        Return None if that version is too old or in the future. The caller must then reload the
        full state.
        """
        return self._recent.newest_changes(self._version - store_version)

    def changes_kept(self) -> list[StoreChange]:
        """Return all changes that are retained for watches, oldest first."""
        return self._recent.all_changes()

    def _apply_transaction(
        self, transaction: api.Transaction, at_ns: int, changes: list[StoreChange]
    ) -> api.Result:
        request_id = transaction.request_id
        if request_id and (first := self._memory.get(request_id)) is not None:
            return first
        if transaction.HasField("rejection"):
            rejection = api.Result(store_version=self._version)
            rejection.MergeFrom(transaction.rejection)
            self._memory.remember_result(request_id, rejection, at_ns)
            return rejection
        done: list[StoreChange] = []
        try:
            self._apply_changes(transaction, at_ns, done)
        except _Rejected as rejected:
            self._undo_changes(done)
            result = api.Result(
                code=rejected.code,
                message=rejected.message,
                subject=rejected.subject,
                store_version=self._version,
            )
        except objects.Malformed as error:
            self._undo_changes(done)
            code = api.RESULT_PRECONDITION
            result = api.Result(code=code, message=str(error), store_version=self._version)
        except objects.UnknownOperation:
            self._undo_changes(done)
            raise
        else:
            self._commit_changes(done, changes)
            self._write_audit_log(transaction, done, at_ns)
            result = api.Result(store_version=self._version)
        self._memory.remember_result(request_id, result, at_ns)
        return result

    def _write_audit_log(
        self, transaction: api.Transaction, done: list[StoreChange], at_ns: int
    ) -> None:
        """Append the results of the work that a transaction has ended, and then its own record."""
        audit, is_request = self.audit, transaction.HasField("audit")
        if awaited := audit.number_by_awaited:
            audit.record_endings(find_endings(self, done, awaited, is_request=is_request), at_ns)
        if is_request:
            audit.append_record(transaction.audit, at_ns)
            audit.record_endings(find_instant_endings(self, transaction.audit.awaited), at_ns)

    def _apply_changes(
        self, transaction: api.Transaction, at_ns: int, done: list[StoreChange]
    ) -> None:
        for required in transaction.preconditions:
            self._require_row(required.table, required.id, required.version)
        deleted_tasks: dict[str, StoreObject] = {}
        duplicates = self.addresses.duplicates
        for change in transaction.changes:
            operation = change.WhichOneof("operation")
            if deleted_tasks and _depends_on(change, deleted_tasks):
                self._delete_tasks(deleted_tasks, at_ns, done)
            if operation == "task_status":
                self._set_task_status(change.task_status, at_ns, done)
            elif operation == "create":
                self._create_row(change.create, at_ns, done)
            elif operation == "replace":
                self._replace_row(change, at_ns, done)
            elif operation == "delete" and change.delete.table == api.TABLE_TASK:
                key, version = change.delete.id, change.expected_version
                deleted_tasks[key] = self._require_row(
                    api.TABLE_TASK, key, version, any_version=not version
                )
            elif operation == "delete":
                self._delete_row(change.delete, change.expected_version, at_ns, done)
            else:
                raise objects.unknown_or_malformed(change, "an operation")
        self._check_endpoints(done)
        if self.addresses.duplicates > duplicates:
            raise _Rejected(api.RESULT_ADDRESS_TAKEN, _ADDRESS_TAKEN)
        self._delete_tasks(deleted_tasks, at_ns, done)

    def _check_endpoints(self, done: Iterable[StoreChange]) -> None:
        """Reject a transaction that would give two services the same port or domain."""
        for change in done:
            if change.table != api.TABLE_SERVICE or change.new is None:
                continue
            if (row := self._services.get(change.new.id)) is None:
                continue
            if conflict := find_port_conflict(self, reserved_ports(row), row.id):
                raise _Rejected(api.RESULT_PORT_TAKEN, conflict)
            old = change.old if isinstance(change.old, api.Service) else api.Service()
            if (old.revision, old.domain_names) == (row.revision, row.domain_names):
                continue
            if conflict := find_domain_conflict(self, row, self.current_spec(row.id)):
                raise _Rejected(api.RESULT_PORT_TAKEN, str(conflict), conflict.subject)

    def _commit_changes(self, done: list[StoreChange], changes: list[StoreChange]) -> None:
        if done:
            self._version += 1
            self._recent.add(done)
            changes.extend(done)

    def _undo_changes(self, done: list[StoreChange]) -> None:
        for change in reversed(done):
            row = change.new or change.old
            assert row is not None
            self._swap_row(change.table, row.id, change.new, change.old)

    def _create_row(self, wrapped: api.Object, at_ns: int, done: list[StoreChange]) -> None:
        table, new = objects.unwrap(wrapped)
        if new.id in self._rows[table]:
            raise _Rejected(api.RESULT_EXISTS, f"{noun_of(table)} {new.id} already exists")
        self._put_row(table, None, self._convert_row(new), at_ns, done)

    def _replace_row(self, change: api.Change, at_ns: int, done: list[StoreChange]) -> None:
        table, new = objects.unwrap(change.replace)
        old = self._require_row(table, new.id, change.expected_version)
        self._put_row(table, old, self._convert_row(new), at_ns, done)

    def _convert_row(self, row: StoreObject) -> StoreObject:
        if self.converter is None or not is_upgrading(self.cluster()):
            return row
        if (converted := self.converter(row, self)) is None:
            raise _Rejected(
                api.RESULT_VERSION, "Another request came first. Run the command again."
            )
        return converted

    def _delete_row(
        self, deletion: api.Deletion, version: int, at_ns: int, done: list[StoreChange]
    ) -> None:
        table, key = deletion.table, deletion.id
        old = self._require_row(table, key, version, any_version=not version)
        if message := self.in_use_message(old):
            raise _Rejected(api.RESULT_IN_USE, message)
        self._swap_row(table, key, old, None)
        done.append(StoreChange(self._version + 1, table, old, None, at_ns))

    def _delete_tasks(
        self, tasks: dict[str, StoreObject], at_ns: int, done: list[StoreChange]
    ) -> None:
        """Delete the tasks that the transaction has queued for deletion.

        Tasks are deleted as late as possible, so that a rollback doesn't have to reinsert them.
        They are kept in creation order, and a reinserted task would look like the newest one.
        """
        for key, old in tasks.items():
            self._swap_row(api.TABLE_TASK, key, old, None)
            done.append(StoreChange(self._version + 1, api.TABLE_TASK, old, None, at_ns))
        tasks.clear()

    def _set_task_status(
        self, change: api.TaskStatusChange, at_ns: int, done: list[StoreChange]
    ) -> None:
        old = self._tasks.get(change.task_id)
        if old is None or not _is_newer_status(old.status, change.status):
            return
        new = api.Task()
        new.CopyFrom(old)
        new.status.CopyFrom(change.status)
        if new.status.state == api.TASK_STATE_RUNNING and not new.running_at_ns:
            new.running_at_ns = at_ns
        self._put_row(api.TABLE_TASK, old, new, at_ns, done)

    def _put_row(
        self,
        table: api.Table.ValueType,
        old: StoreObject | None,
        new: StoreObject,
        at_ns: int,
        done: list[StoreChange],
    ) -> None:
        objects.check_id(new)
        if message := self.name_conflict(new):
            raise _Rejected(api.RESULT_NAME_TAKEN, message)
        if table != api.TABLE_TASK:
            self._check_row(new)
        meta = new.meta
        meta.version = self._version + 1
        meta.created_at_ns = old.meta.created_at_ns if old is not None else at_ns
        meta.updated_at_ns = at_ns
        if isinstance(new, api.Node | api.Cluster):
            meta.spec_version = self._version + 1
            if isinstance(old, api.Node | api.Cluster) and old.spec == new.spec:
                meta.spec_version = old.meta.spec_version
        self._swap_row(table, new.id, old, new)
        done.append(StoreChange(self._version + 1, table, old, new, at_ns))

    def _check_row(self, row: StoreObject) -> None:
        """Reject an unsupported data format version, or a duplicate subnet or node number."""
        if isinstance(row, api.Cluster):
            check_feature_level(row.feature_level)
        elif isinstance(row, api.Node):
            if any(other.id != row.id for other in self.find(api.Node, by_number, row.number)):
                raise _Rejected(api.RESULT_ADDRESS_TAKEN, _ADDRESS_TAKEN)
        elif isinstance(row, api.Network) and (
            message := network_conflict(row, self.rows(api.Network))
        ):
            raise _Rejected(api.RESULT_ADDRESS_TAKEN, message)

    def _require_row(
        self, table: api.Table.ValueType, key: str, version: int, any_version: bool = False
    ) -> StoreObject:
        """Return a row, or reject the transaction if it is missing or its version doesn't match."""
        # Treat an unknown table as empty. If anything had been written to it, this manager would
        # already have exited.
        obj = self._rows.get(table, {}).get(key)
        if obj is None:
            raise _Rejected(api.RESULT_NOT_FOUND, f"{noun_of(table)} {key} no longer exists")
        if obj.meta.version != version and not any_version:
            raise _Rejected(
                api.RESULT_VERSION,
                f"update out of sequence: somebody else has changed {noun_of(table)} {key}. "
                "Run the command again.",
            )
        return obj

    def _members_after(
        self, context: api.MemberChange, conf_state: api.ConfState
    ) -> list[api.Member]:
        """Return a row for each member of the new Raft configuration, with `meta` unset."""
        members = {member.id: _without_meta(member) for member in self.members()}
        if context.member.raft_id:
            named = _without_meta(context.member)
            named.id = str(named.raft_id)
            members[named.id] = named
        learners = set(conf_state.learners)
        everybody = {*conf_state.voters, *learners}
        for member in members.values():
            member.removed = member.raft_id not in everybody
            member.learner = member.raft_id in learners
        return list(members.values())

    def snapshot(self, index: int, term: int, conf_state: api.ConfState) -> StoreImage:
        """Return a point-in-time copy of the whole store."""
        cluster = self.cluster()
        header = api.SnapshotHeader(
            format=FORMAT,
            index=index,
            term=term,
            store_version=self._version,
            feature_level=cluster.feature_level if cluster is not None else 0,
            conf_state=conf_state,
        )
        rows = [list(self._rows[table].values()) for table in TABLES]
        return StoreImage(header, rows, self._memory.all_results(), self.audit.all_records())

    @classmethod
    def from_image(cls, image: StoreImage) -> "Store":
        """Return an independent store that shares the snapshot's immutable rows."""
        store = cls()
        for table, rows in zip(TABLES, image.rows, strict=True):
            for row in rows:
                store.load_row(table, row)
        store.audit.load_records(image.audit_records)
        store.finish_loading(image.header, image.results)
        return store

    def load_row(self, table: api.Table.ValueType, obj: StoreObject) -> None:
        """Add a row from a snapshot. The store must not be in use yet."""
        self._swap_row(table, obj.id, self._rows[table].get(obj.id), obj)

    def finish_loading(self, header: api.SnapshotHeader, results: Iterable[Remembered]) -> None:
        """Restore the snapshot's version and request results after all rows are loaded."""
        self.applied_index, self._version = header.index, header.store_version
        self._memory = RequestMemory(results)
        self._refresh_derived()

    @classmethod
    def restore(cls, pieces: Iterable[api.SnapshotPiece], check_mutation: bool = False) -> "Store":
        """Build a store from a whole snapshot. See `Restoration.add` for the errors."""
        restoration = Restoration(check_mutation)
        for piece in pieces:
            restoration.add(piece)
        return restoration.finish()

    def check(self) -> None:
        """Assert that all indexes match the rows. This full scan is for tests and simulation."""
        self._check_against(Store.restore(self.snapshot(0, 0, api.ConfState()).pieces()))


class Restoration:
    """Builds a store from a snapshot one piece at a time, so the caller can yield in between."""

    def __init__(self, check_mutation: bool = False) -> None:
        self.header: api.SnapshotHeader | None = None
        self._store = Store(check_mutation)
        self._results: list[Remembered] = []

    def add(self, piece: api.SnapshotPiece) -> None:
        """Load one snapshot piece.

        Raise UnknownOperation if this version can't read it, and ValueError if it has no header.
        """
        if piece.HasField("header"):
            self._read_header(piece.header)
        if self.header is None:
            raise ValueError("the snapshot does not begin with its header")
        for wrapped in piece.objects:
            table, obj = objects.unwrap(wrapped)
            self._store.load_row(table, obj)
        self._results += map(Remembered.from_message, piece.results)
        self._store.audit.load_records(map(StoredRecord.from_message, piece.audit_records))

    def finish(self) -> Store:
        if self.header is None:
            raise ValueError("the snapshot is empty")
        self._store.finish_loading(self.header, self._results)
        return self._store

    def _read_header(self, header: api.SnapshotHeader) -> None:
        if header.format != FORMAT:
            raise objects.UnknownOperation(
                f"A newer swarmd has written this snapshot (format {header.format}). Upgrade "
                "swarmd on this node."
            )
        check_feature_level(header.feature_level)
        self.header = api.SnapshotHeader()
        self.header.CopyFrom(header)


def _depends_on(change: api.Change, tasks: Container[str]) -> bool:
    """Return True if the change's outcome may depend on whether these tasks still exist."""
    operation = change.WhichOneof("operation")
    if operation == "delete":
        return change.delete.table in _HELD_TABLES or change.delete.id in tasks
    if operation == "task_status":
        return change.task_status.task_id in tasks
    wrapped = change.create if operation == "create" else change.replace
    return wrapped.task.id in tasks


def _is_newer_status(old: api.TaskStatus, new: api.TaskStatus) -> bool:
    """Return True if task status `new` is newer than `old`, by state and then by timestamp."""
    if new.state != old.state:
        return new.state > old.state
    return new.timestamp_ns >= old.timestamp_ns and new != old


def _context_of(conf_change: api.ConfChange) -> api.MemberChange:
    """Parse the member details of a configuration change. Invalid bytes count as empty."""
    try:
        return api.MemberChange.FromString(conf_change.context)
    except DecodeError:
        return api.MemberChange()


def _without_meta(member: api.Member) -> api.Member:
    bare = api.Member()
    bare.CopyFrom(member)
    bare.ClearField("meta")
    return bare
