"""Limit which transfers run at the same time, and say what the others wait for.

The parts of a set wait for each other. So a set starts only if none of its parts has a conflict,
and then all of them count as running. Otherwise two sets could each wait for the other.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_involved_node, by_repository, by_set
from swarm.manager.core.transfers.steps import collect_results
from swarm.manager.core.volumes.groups import find_users
from swarm.manager.core.volumes.locks import find_transfers
from swarm.model.services.modes import is_job
from swarm.model.transfers import describe_transfer, has_ended, is_backup, is_running, used_node_ids

# A node works for this many sets at a time, and a manager opens this many repositories. Backups
# are counted by themselves, because a user waits for the other kinds.
PER_NODE_MAX = 2


def parts_of(view: View, set_id: str) -> list[api.Transfer]:
    """Return the transfers of a set, in a fixed order."""
    return sorted(view.find(api.Transfer, by_set, set_id), key=lambda row: row.id)


def waits_for(view: View, transfer: api.Transfer) -> str:
    """Return a text such as "the backup of shop_data", or "" if the transfer needn't wait."""
    if transfer.phase <= api.TRANSFER_PHASE_PREPARING:
        if (other := next(_find_blockers(view, transfer), None)) is not None:
            return f"the {describe_transfer(other)}"
        is_next = transfer.phase == api.TRANSFER_PHASE_WAITING and needs_preparing(transfer)
        return "a manager that is free" if is_next and not choose_manager(view, transfer) else ""
    if is_backup(transfer):
        return ""
    for task in _list_users(view, transfer):
        if transfer.phase == api.TRANSFER_PHASE_STOPPING:
            return f"a task of {task.service_name} to stop"
        # A job would start from the beginning if it were evicted.
        is_job_task = is_job(view.current_spec(task.service_id))
        if transfer.phase == api.TRANSFER_PHASE_COPYING and is_job_task:
            return f"the job {task.service_name} to end"
    return ""


def needs_preparing(transfer: api.Transfer) -> bool:
    """Return True if a manager must open the transfer's repository for another node."""
    return bool(transfer.target_id) and transfer.kind != api.TRANSFER_KIND_STATE_BACKUP


def choose_manager(view: View, transfer: api.Transfer) -> str:
    """Return the id of a manager's node that can open the transfer's repository now, or ""."""
    for member in view.voters():
        node = view.node(member.node_id) or api.Node()
        opened = sum(
            row.phase == api.TRANSFER_PHASE_PREPARING
            and row.manager_node_id == node.id
            and is_backup(row) == is_backup(transfer)
            and collect_results(view, row) is None
            for row in view.find(api.Transfer, by_involved_node, node.id)
        )
        if node.status.state == api.NODE_STATE_READY and opened < PER_NODE_MAX:
            return node.id
    return ""


def find_waiting_restores(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the restores that wait for the transfer's repository."""
    for key in by_repository(transfer):
        for row in view.find(api.Transfer, by_repository, key):
            if row.kind == api.TRANSFER_KIND_RESTORE and row.phase == api.TRANSFER_PHASE_WAITING:
                yield row


def _list_users(view: View, transfer: api.Transfer) -> Iterator[api.Task]:
    """Yield the tasks on the volumes. A restore leaves a node that is down to its old data."""
    for node_id in used_node_ids(transfer):
        if not is_down(view.node(node_id)):
            yield from find_users(view, transfer.volumes, node_id)


def _find_blockers(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the transfers that keep this one in the phase WAITING or PREPARING."""
    siblings = [row for row in _list_unended(view, transfer) if row.id != transfer.id]
    if transfer.phase == api.TRANSFER_PHASE_PREPARING:
        # The first passes of a backup must all run before its pause, but downloads can take turns.
        copying = (row for row in siblings if row.phase == api.TRANSFER_PHASE_COPYING)
        here = (row for row in copying if row.to_node_id and row.to_node_id == transfer.to_node_id)
        busy = [row for row in here if collect_results(view, row) is None]
        yield from busy if len(busy) >= PER_NODE_MAX else ()
    elif any(map(is_running, siblings)):
        # Two managers must not both create a missing repository.
        preparing = (row for row in siblings if row.phase == api.TRANSFER_PHASE_PREPARING)
        yield from (row for row in preparing if by_repository(row) == by_repository(transfer))
    else:
        for part in (transfer, *siblings):
            yield from _find_conflicts(view, part)


def _list_unended(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    return (row for row in view.find(api.Transfer, by_set, *by_set(transfer)) if not has_ended(row))


def _find_conflicts(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the started transfers that have the volumes, the repository or a node's last place."""

    def has_started(row: api.Transfer) -> bool:
        return not has_ended(row) and any(map(is_running, _list_unended(view, row)))

    for node_id in used_node_ids(transfer):
        same = find_transfers(view, transfer.volumes, node_id)
        yield from (row for row in same if has_ended(row) or has_started(row))
        part_by_set = {
            by_set(row): row
            for row in view.find(api.Transfer, by_involved_node, node_id)
            if is_backup(row) == is_backup(transfer) and node_id in used_node_ids(row)
        }
        started = list(filter(has_started, part_by_set.values()))
        yield from started if len(started) >= PER_NODE_MAX else ()
    for key in by_repository(transfer):
        yield from filter(has_started, view.find(api.Transfer, by_repository, key))
    if is_backup(transfer):
        yield from find_waiting_restores(view, transfer)
