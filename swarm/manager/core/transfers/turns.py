"""What a transfer must wait for before it leaves its phase, apart from its own steps."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_involved_node, by_repository
from swarm.manager.core.volumes.groups import find_users
from swarm.manager.core.volumes.holds import find_transfers
from swarm.model.modes import is_job
from swarm.model.transfers import describe_transfer, is_running, used_node_ids

# A node copies this many groups at a time, and a manager opens this many repositories.
_PER_NODE_MAX = 2


def waits_for(view: View, transfer: api.Transfer) -> str:
    """Return a text such as "the backup of shop_data", or "" if the transfer needn't wait."""
    if transfer.phase == api.TRANSFER_PHASE_WAITING:
        if (other := next(_find_rivals(view, transfer), None)) is not None:
            return f"the {describe_transfer(other)}"
        return "a manager that is free" if transfer.target_id and not choose_manager(view) else ""
    if transfer.kind == api.TRANSFER_KIND_BACKUP:
        return ""
    for task in _list_users(view, transfer):
        if transfer.phase == api.TRANSFER_PHASE_STOPPING:
            return f"a task of {task.service_name} to stop"
        # A job would start from the beginning if it were evicted.
        is_job_task = is_job(view.current_spec(task.service_id))
        if transfer.phase == api.TRANSFER_PHASE_COPYING and is_job_task:
            return f"the job {task.service_name} to end"
    return ""


def choose_manager(view: View) -> str:
    """Return the id of a manager's node that can open one more repository now, or ""."""
    for member in view.voters():
        node = view.node(member.node_id) or api.Node()
        opened = sum(
            row.phase == api.TRANSFER_PHASE_PREPARING and row.manager_node_id == node.id
            for row in view.find(api.Transfer, by_involved_node, node.id)
        )
        if node.status.state == api.NODE_STATE_READY and opened < _PER_NODE_MAX:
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
        if view.node(node_id) is not None and not is_down(view.node(node_id)):
            yield from find_users(view, transfer.volumes, node_id)


def _find_rivals(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the started transfers that have the volumes, the repository or a node's last turn."""
    for node_id in used_node_ids(transfer):
        same = find_transfers(view, transfer.volumes, node_id)
        yield from (row for row in same if row.phase != api.TRANSFER_PHASE_WAITING)
        involved = view.find(api.Transfer, by_involved_node, node_id)
        running = [row for row in involved if is_running(row) and node_id in used_node_ids(row)]
        if len(running) >= _PER_NODE_MAX:
            yield from running
    for key in by_repository(transfer):
        yield from filter(is_running, view.find(api.Transfer, by_repository, key))
    if transfer.kind == api.TRANSFER_KIND_BACKUP:
        yield from find_waiting_restores(view, transfer)
