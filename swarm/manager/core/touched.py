"""Find the rows of a rejected transaction, so that the reconciler can retry them."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api

Row = api.Task | api.Node | api.Service | api.ServiceRevision | api.Image


def touched_rows(transaction: api.Transaction) -> Iterator[Row]:
    """Yield the rows that a transaction writes. Deleted rows contain only their key."""
    for change in transaction.changes:
        match change.WhichOneof("operation"):
            case "create":
                row = _row(change.create)
            case "replace":
                row = _row(change.replace)
            case "delete":
                row = _key_only(change.delete)
            case _:
                row = None
        if row is not None:
            yield row


def _row(wrapped: api.Object) -> Row | None:
    match wrapped.WhichOneof("kind"):
        case "task":
            return wrapped.task
        case "node":
            return wrapped.node
        case "service":
            return wrapped.service
        case "service_revision":
            return wrapped.service_revision
        case "image":
            return wrapped.image
        case _:
            return None


def _key_only(deletion: api.Deletion) -> Row | None:
    if deletion.table == api.TABLE_TASK:
        return api.Task(id=deletion.id)
    if deletion.table == api.TABLE_NODE:
        return api.Node(id=deletion.id)
    if deletion.table == api.TABLE_IMAGE:
        return api.Image(id=deletion.id)
    if deletion.table == api.TABLE_SERVICE:
        return api.Service(id=deletion.id)
    if deletion.table == api.TABLE_SERVICE_REVISION:
        service_id, _, revision = deletion.id.rpartition(".")
        return api.ServiceRevision(id=deletion.id, service_id=service_id, revision=int(revision))
    return None
