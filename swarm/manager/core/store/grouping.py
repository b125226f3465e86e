"""Group uncommitted changes to the store into atomic transactions."""

from collections.abc import Hashable, Iterable, Mapping

from swarm import api
from swarm.manager.core.store.kinds import RowKey, StoreObject
from swarm.manager.core.store.objects import deletion_of, precondition, wrap

# Limit the size of a log entry, so that applying it blocks the event loop for only about 10 ms.
BATCH_BYTES_MAX = 1 << 20
BATCH_CHANGES_MAX = 400


class Groups:
    """Groups of changes that must commit together. Groups that change the same row are merged."""

    def __init__(self) -> None:
        self._by_name: dict[Hashable, int] = {}
        self._group_by_row: dict[RowKey, int] = {}
        self._merged_into: list[int] = []
        self._preconditions: list[dict[RowKey, api.Precondition]] = []

    def open_group(self, name: Hashable, preconditions: Iterable[api.Precondition]) -> int:
        group = self._by_name.get(name)
        if group is None:
            group = self._by_name[name] = self._new_group()
        group = self._find_root(group)
        self._preconditions[group] |= {(one.table, one.id): one for one in preconditions}
        return group

    def add_row(self, row: RowKey, group: int | None) -> None:
        """Add a changed row to a group. If `group` is None, use its existing group or a new one."""
        present = self._group_by_row.get(row)
        if present is None:
            self._group_by_row[row] = self._new_group() if group is None else group
        elif group is not None:
            self._merge_groups(present, group)

    def join_rows(self, one: RowKey, other: RowKey) -> None:
        """Merge the groups of two changed rows."""
        self._merge_groups(self._group_by_row[one], self._group_by_row[other])

    def forget_row(self, row: RowKey) -> None:
        """Remove a row whose change was reverted."""
        del self._group_by_row[row]

    def build_transactions(
        self, changes: Mapping[RowKey, tuple[StoreObject | None, StoreObject | None]], who: str
    ) -> list[api.Transaction]:
        """Return one transaction for each group of changes, oldest first.

        A transaction is moved to the end if it would break another transaction's precondition.
        Within a transaction, tasks are deleted last. Rolling back a deletion would reinsert the
        task out of order and make it look like its replica's newest task.
        """
        rows_of: dict[int, list[RowKey]] = {}
        for row in changes:
            rows_of.setdefault(self._find_root(self._group_by_row[row]), []).append(row)
        required_by = self._dependent_groups(rows_of)
        first: list[api.Transaction] = []
        last: list[api.Transaction] = []
        for group, rows in rows_of.items():
            deleted = {
                row: precondition(old)
                for row in rows
                if row[0] == api.TABLE_TASK and (old := changes[row][0]) and not changes[row][1]
            }
            transaction = api.Transaction(
                who=who,
                preconditions=(self._preconditions[group] | deleted).values(),
                changes=[
                    _build_change(row, *changes[row])
                    for row in sorted(rows, key=deleted.__contains__)
                ],
            )
            breaks_other = any(required_by.get(row, group) != group for row in rows)
            (last if breaks_other else first).append(transaction)
        return first + last

    def _dependent_groups(self, groups: Iterable[int]) -> dict[RowKey, int]:
        """Map each row to the group that has a precondition on it, or to -1 if several do."""
        required_by: dict[RowKey, int] = {}
        for group in groups:
            for row in self._preconditions[group]:
                required_by[row] = -1 if row in required_by else group
        return required_by

    def _new_group(self) -> int:
        self._merged_into.append(len(self._merged_into))
        self._preconditions.append({})
        return self._merged_into[-1]

    def _find_root(self, group: int) -> int:
        while self._merged_into[group] != group:
            self._merged_into[group] = self._merged_into[self._merged_into[group]]
            group = self._merged_into[group]
        return group

    def _merge_groups(self, one: int, other: int) -> None:
        kept, gone = sorted((self._find_root(one), self._find_root(other)))
        if kept != gone:
            self._merged_into[gone] = kept
            self._preconditions[kept].update(self._preconditions[gone])


def split_batches(
    transactions: Iterable[api.Transaction], max_bytes: int, max_changes: int
) -> list[list[api.Transaction]]:
    """Split transactions into ordered batches. An oversized transaction gets its own batch."""
    pieces: list[list[api.Transaction]] = []
    size = changes = 0
    for transaction in transactions:
        added = transaction.ByteSize()
        size += added
        changes += len(transaction.changes)
        if not pieces or size > max_bytes or changes > max_changes:
            pieces.append([])
            size, changes = added, len(transaction.changes)
        pieces[-1].append(transaction)
    return pieces


def _build_change(row: RowKey, old: StoreObject | None, new: StoreObject | None) -> api.Change:
    if new is None:
        assert old is not None, "a change from nothing to nothing"
        return deletion_of(*row, old.meta.version)
    if old is None:
        return api.Change(create=wrap(new))
    return api.Change(replace=wrap(new), expected_version=old.meta.version)
