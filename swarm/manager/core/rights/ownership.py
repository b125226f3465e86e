"""Says which stack an object belongs to, and which stacks are a user's own."""

from collections.abc import Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store import StoreObject, View
from swarm.manager.core.store.kinds import KIND_BY_TABLE
from swarm.model.stacks import stack_of


class RowChange(NamedTuple):
    """A row before and after a transaction. `old` is None on creation, `new` on deletion."""

    old: StoreObject | None
    new: StoreObject | None


def owns_stack(user: api.User, stack: str) -> bool:
    """Return True if the stack is one of the user's. "" is no stack, and belongs to nobody."""
    return bool(stack) and any(
        stack.startswith(own[:-1]) if own.endswith("*") else stack == own
        for own in user.spec.stacks
    )


def stack_of_name(name: str) -> str:
    """Return the part before the first underscore, or "" if the name has none."""
    stack, underscore, _ = name.partition("_")
    return stack if underscore else ""


def stack_of_annotations(annotations: api.Annotations) -> str:
    return stack_of(annotations.labels) or stack_of_name(annotations.name)


def stack_of_row(view: View, row: StoreObject) -> str:
    """Return the stack that a row belongs to, or "" if it is only for admins."""
    match row:
        case api.Service():
            spec = view.spec(row.id, row.revision)
            return stack_of_annotations(spec.annotations) if spec is not None else ""
        case api.Task():
            spec = view.spec(row.service_id, row.revision)
            return stack_of_annotations(spec.annotations) if spec is not None else ""
        case api.ServiceRevision() | api.Secret() | api.Config() | api.Network():
            return stack_of_annotations(row.spec.annotations)
        case api.Volume() | api.VolumeRecord():
            return stack_of_name(row.name)
        case api.Release():
            return row.stack
        case _:
            return ""


def row_changes(view: View, transaction: api.Transaction) -> Iterator[RowChange]:
    """Yield the rows that the transaction would create, replace or delete."""
    for change in transaction.changes:
        if change.HasField("delete"):
            row_type = KIND_BY_TABLE[change.delete.table].row_type
            if (old := view.get(row_type, change.delete.id)) is not None:
                yield RowChange(old, None)
        elif not change.HasField("task_status"):
            wrapped = change.create if change.HasField("create") else change.replace
            new: StoreObject = getattr(wrapped, wrapped.WhichOneof("kind") or "")
            yield RowChange(view.get(type(new), new.id), new)
