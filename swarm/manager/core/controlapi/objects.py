"""Transactions that create, replace and remove a stored object of any type."""

from collections.abc import Iterable

from swarm import api
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest, not_found
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import KIND_BY_TYPE, Row, StoreObject, noun_of, table_of
from swarm.manager.core.store.objects import deletion_of, replacement_of, wrap
from swarm.model.calls.rejections import ErrorKind


def require(view: View, row_type: type[Row], key: str) -> Row:
    """Return the object with this id. Raise InvalidRequest if it doesn't exist."""
    row = view.get(row_type, key)
    if row is None:
        noun = noun_of(KIND_BY_TYPE[row_type].table)
        raise not_found(noun, key)
    return row


def check_name_free(view: View, row_type: type[StoreObject], name: str) -> None:
    if view.get_by_name(row_type, name) is not None:
        kind = KIND_BY_TYPE[row_type]
        raise InvalidRequest(
            kind.name_taken_message(name),
            ErrorCode.ALREADY_EXISTS,
            kind=ErrorKind.NAME_TAKEN,
            subject=f"{noun_of(kind.table)} {name}",
        )


def create(row: StoreObject, who: str) -> api.Transaction:
    return create_all([row], who)


def create_all(rows: Iterable[StoreObject], who: str) -> api.Transaction:
    return api.Transaction(who=who, changes=[api.Change(create=wrap(row)) for row in rows])


def replace(row: StoreObject, who: str) -> api.Transaction:
    """Build a transaction that replaces an object, and fails if it was modified concurrently."""
    return api.Transaction(who=who, changes=[replacement_of(row)])


def remove(view: View, row_type: type[StoreObject], key: str, who: str) -> api.Transaction:
    """Build a transaction that deletes an object. Raise InvalidRequest if services use it."""
    row = require(view, row_type, key)
    if message := view.in_use_message(row):
        raise FailedPrecondition(message, kind=ErrorKind.IN_USE)
    return delete_row(row, who)


def delete_row(row: StoreObject, who: str) -> api.Transaction:
    """Build a transaction that deletes an object. The store rejects it if the object is in use."""
    return api.Transaction(who=who, changes=[deletion_of(table_of(row), row.id)])
