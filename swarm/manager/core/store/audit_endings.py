"""Finds out how the work that a user has started ends, for the audit log.

Every manager runs this while it applies the log, and must add the same records. So a change to
the conditions needs a new feature level.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from enum import StrEnum
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store.changes import StoreChange
from swarm.manager.core.store.kinds import by_involved_node, by_node
from swarm.manager.core.store.view import View
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.tasks import is_terminal
from swarm.model.services.updates import is_paused
from swarm.model.transfers import describe_transfer, has_ended, name_volumes
from swarm.model.volumes import is_folder

_RESULT_BY_RELEASE_STATE = {
    api.RELEASE_STATE_SUCCEEDED: api.AUDIT_RESULT_SUCCEEDED,
    api.RELEASE_STATE_FAILED: api.AUDIT_RESULT_FAILED,
    api.RELEASE_STATE_UNFINISHED: api.AUDIT_RESULT_REPLACED,
}
_REPLACED = "another change has replaced it"
_COMPLETED_STATES = (api.UPDATE_STATE_COMPLETED, api.UPDATE_STATE_ROLLBACK_COMPLETED)


class Work(StrEnum):
    """The kinds of work that continue after their request. Records store these values."""

    TRANSFER = "transfer"
    DRAIN = "drain"
    SERVICE_ROLLBACK = "rollback"
    STACK_ROLLBACK = "release"
    # Only the failure of an update gets a record, because most updates succeed.
    UPDATE = "update"
    DEPLOYMENT = "deployment"

    def key_of(self, row_id: str) -> str:
        return f"{self}:{row_id}"


class Ending(NamedTuple):
    """The end of the work with this key. With AUDIT_RESULT_OK, it gets no record."""

    key: str
    result: api.AuditResult.ValueType = api.AUDIT_RESULT_OK
    details: str = ""


def find_endings(
    view: View, changes: Iterable[StoreChange], awaited: Container[str], *, is_request: bool
) -> Iterator[Ending]:
    """Yield the awaited work that a transaction has ended. `view` has its changes already."""
    node_ids: dict[str, None] = {}
    for change in changes:
        row, is_removed = change.row, change.new is None
        found: Iterable[Ending] = ()
        if isinstance(row, api.Task):
            if is_removed or is_terminal(row):
                node_ids[row.node_id] = None
        elif isinstance(row, api.Node):
            node_ids[row.id] = None
            if isinstance(change.old, api.Node) and _changes_drain(change.old.spec, row.spec):
                found = [_drain_ending(view, row.id, api.AUDIT_RESULT_CANCELLED, _REPLACED)]
        elif isinstance(row, api.Transfer):
            node_ids[row.node_id] = None
            found = _end_transfer(row, is_removed)
        elif isinstance(change.old, api.Dataset):
            node_ids[change.old.node_id] = None
        elif isinstance(row, api.Release):
            found = _end_release(row, is_removed)
        elif isinstance(row, api.Service) and isinstance(change.old, api.Service):
            found = (
                *_end_update(change.old, row, is_removed, is_request),
                *_end_rollback(change.old, row, is_removed),
            )
        yield from (ending for ending in found if ending.key in awaited)
    for node_id in node_ids:
        if Work.DRAIN.key_of(node_id) in awaited:
            yield from _end_drain(view, node_id)


def find_instant_endings(view: View, keys: Iterable[str]) -> Iterator[Ending]:
    """Yield the work that ends with its request: an empty node's drain, or a failed release."""
    for kind, _, row_id in (key.partition(":") for key in keys):
        if kind == Work.DRAIN:
            yield from _end_drain(view, row_id)
        elif kind == Work.DEPLOYMENT:
            yield from _end_deployment(view, row_id)


def _end_deployment(view: View, release_id: str) -> Iterator[Ending]:
    release = view.get(api.Release, release_id)
    if release is not None and (names := list_paused_services(view, release)):
        details = f"release {release.number}: the update of {names[0]} is still paused"
        yield Ending(Work.DEPLOYMENT.key_of(release_id), api.AUDIT_RESULT_FAILED, details)


def list_paused_services(view: View, release: api.Release) -> list[str]:
    """Name the services whose paused updates make the release count as failed."""
    rows = filter(None, (view.service(entry.service_id) for entry in release.services))
    return [
        row.name
        for row in rows
        if is_paused(row) and not is_scaled_to_zero(view.current_spec(row.id))
    ]


def _end_transfer(transfer: api.Transfer, is_removed: bool) -> Iterator[Ending]:
    if not (has_ended(transfer) or is_removed):
        return
    key, name = Work.TRANSFER.key_of(transfer.id), describe_transfer(transfer)
    # A stack has one transfer for each dataset.
    if (volumes := name_volumes(one.name for one in transfer.volumes)) and transfer.owner.is_stack:
        name += f" ({volumes})"
    if not has_ended(transfer) or (transfer.cancelled and transfer.error):
        yield Ending(key, api.AUDIT_RESULT_CANCELLED, name)
    elif transfer.error:
        yield Ending(key, api.AUDIT_RESULT_FAILED, f"{name}: {transfer.error}")
    else:
        yield Ending(key, api.AUDIT_RESULT_SUCCEEDED, name)


def _end_release(release: api.Release, is_removed: bool) -> Iterator[Ending]:
    if is_removed or release.result.state != api.RELEASE_STATE_IN_PROGRESS:
        result = _RESULT_BY_RELEASE_STATE.get(release.result.state, api.AUDIT_RESULT_CANCELLED)
        yield Ending(Work.STACK_ROLLBACK.key_of(release.id), result, describe_rollback(release))
        details = f"release {release.number} of stack {release.stack}"
        yield Ending(Work.DEPLOYMENT.key_of(release.id), result, details)


def describe_rollback(release: api.Release) -> str:
    return f"rollback of stack {release.stack} to release {release.rollback_to}"


def _end_update(
    old: api.Service, new: api.Service, is_removed: bool, is_request: bool
) -> Iterator[Ending]:
    # A task's error isn't quoted, because it may have a value from the spec.
    key, state = Work.UPDATE.key_of(new.id), new.update.state
    has_new_state = state != old.update.state
    if is_removed or (is_request and old.task_revision != new.task_revision):
        yield Ending(key)
    elif has_new_state and state == api.UPDATE_STATE_ROLLBACK_STARTED and not is_request:
        yield Ending(key, api.AUDIT_RESULT_FAILED, f"{new.name}: the update is rolled back")
    elif has_new_state and is_paused(new):
        yield Ending(key, api.AUDIT_RESULT_FAILED, f"{new.name}: the update has paused")
    elif has_new_state and state in _COMPLETED_STATES:
        yield Ending(key)


def _end_rollback(old: api.Service, new: api.Service, is_removed: bool) -> Iterator[Ending]:
    key, state = Work.SERVICE_ROLLBACK.key_of(new.id), new.update.state
    name = f"rollback of {new.name}"
    if state == api.UPDATE_STATE_ROLLBACK_COMPLETED:
        yield Ending(key, api.AUDIT_RESULT_SUCCEEDED, name)
    elif state == api.UPDATE_STATE_ROLLBACK_PAUSED:
        yield Ending(key, api.AUDIT_RESULT_FAILED, f"{name}: it has paused")
    elif is_removed or state != api.UPDATE_STATE_ROLLBACK_STARTED or begins_rollback(old, new):
        yield Ending(key, api.AUDIT_RESULT_CANCELLED, f"{name}: {_REPLACED}")


def begins_rollback(old: api.Service, new: api.Service) -> bool:
    is_new = old.revision != new.revision and old.update != new.update
    return is_new and new.update.state == api.UPDATE_STATE_ROLLBACK_STARTED


def begins_drain(old: api.NodeSpec, new: api.NodeSpec) -> bool:
    return _changes_drain(old, new) and new.availability == api.NODE_AVAILABILITY_DRAIN


def _changes_drain(old: api.NodeSpec, new: api.NodeSpec) -> bool:
    return (old.availability, old.drain) != (new.availability, new.drain)


def _end_drain(view: View, node_id: str) -> Iterator[Ending]:
    if (node := view.node(node_id)) is None:
        yield _drain_ending(view, node_id, api.AUDIT_RESULT_CANCELLED, "it was removed")
    elif all(map(is_terminal, view.tasks_of_node(node_id))) and not _has_data_to_move(view, node):
        yield _drain_ending(view, node_id, api.AUDIT_RESULT_SUCCEEDED, "it has no tasks left")


def _has_data_to_move(view: View, node: api.Node) -> bool:
    """Return True while a move runs or is to come. A drain repeats a move that has failed."""
    if any(one.by_drain for one in view.find(api.Transfer, by_involved_node, node.id)):
        return True
    # Folders and the data of global services stay on their node.
    return node.spec.drain.move_volumes and any(
        not is_folder(volume.name)
        for dataset in view.find(api.Dataset, by_node, node.id)
        if dataset.owner.slot or not dataset.owner.service
        for volume in dataset.volumes
    )


def _drain_ending(
    view: View, node_id: str, result: api.AuditResult.ValueType, reason: str
) -> Ending:
    details = f"drain of node {view.node_name(node_id)}: {reason}"
    return Ending(Work.DRAIN.key_of(node_id), result, details)
