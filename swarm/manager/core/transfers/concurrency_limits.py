"""Limit which transfers run at the same time, and say what the others wait for."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import transfers_of
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_involved_node, by_repository
from swarm.model.services.modes import is_job
from swarm.model.services.tasks import is_terminal
from swarm.model.snapshots import is_awaited
from swarm.model.transfers import describe_transfer, is_backup, is_running, used_node_ids

# A node works for this many transfers at a time, and a manager opens this many repositories.
# Backups are counted by themselves, because a user waits for the other kinds.
PER_NODE_MAX = 2


def waits_for(view: View, transfer: api.Transfer) -> str:
    """Return a text such as "the backup of stack shop", or "" if the transfer needn't wait."""
    if transfer.phase == api.TRANSFER_PHASE_WAITING:
        if (other := next(_find_conflicts(view, transfer), None)) is not None:
            return f"the {describe_transfer(other)}"
        is_next = needs_preparing(transfer)
        return "a manager that is free" if is_next and not choose_manager(view, transfer) else ""
    if transfer.HasField("rollback"):
        # The rollback's own snapshot would take the place of this one, and an undo needs both.
        if is_awaited(dataset_of(view, transfer).release_snapshot):
            return "the snapshot of the newest release"
        return _name_unstopped(view, transfer)
    dataset = view.get(api.Dataset, transfer.dataset_id)
    # A node that is down is left to its old generation.
    if dataset is None or is_backup(transfer) or is_down(view.node(dataset.node_id)):
        return ""
    for task in rows.find_tasks(view, dataset):
        if transfer.phase == api.TRANSFER_PHASE_STOPPING:
            return f"a task of {task.service_name} to stop"
        # A job would start from the beginning if it were evicted.
        is_job_task = is_job(view.current_spec(task.service_id))
        if transfer.phase == api.TRANSFER_PHASE_COPYING and is_job_task:
            return f"the job {task.service_name} to end"
    return ""


def _name_unstopped(view: View, rollback: api.Transfer) -> str:
    """Name a task that could still reach the returned data. A running job isn't awaited."""
    if rollback.phase != api.TRANSFER_PHASE_STOPPING:
        return ""
    services = view.services_of_stack(rollback.owner.name)
    own = (task for service in services for task in view.tasks_of_service(service.id))
    for task in (*own, *rows.find_tasks(view, dataset_of(view, rollback))):
        is_placed = task.status.state >= api.TASK_STATE_ASSIGNED and not is_terminal(task)
        if is_placed and not is_down(view.node(task.node_id)):
            return f"a task of {task.service_name} to stop"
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
            for row in view.find(api.Transfer, by_involved_node, node.id)
        )
        if node.status.state == api.NODE_STATE_READY and opened < PER_NODE_MAX:
            return node.id
    return ""


def find_waiting_restores(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the restores that wait for the transfer's repository or dataset."""
    sharing = (view.find(api.Transfer, by_repository, key) for key in by_repository(transfer))
    for row in chain(*sharing, transfers_of(view, transfer.dataset_id)):
        if row.kind == api.TRANSFER_KIND_RESTORE and row.phase == api.TRANSFER_PHASE_WAITING:
            yield row


def _find_conflicts(view: View, transfer: api.Transfer) -> Iterator[api.Transfer]:
    """Yield the running transfers that have the dataset, the repository or a node's last place."""
    yield from filter(is_running, transfers_of(view, transfer.dataset_id))
    # A machine that shuts down can't wait, and its standbys need only the latest changes.
    # A clone copies nothing.
    is_light = (transfer.by_drain and transfer.to_pool) or transfer.backup.is_snapshot
    for node_id in () if is_light else used_node_ids(transfer):
        here = filter(is_running, view.find(api.Transfer, by_involved_node, node_id))
        alike = [row for row in here if is_backup(row) == is_backup(transfer)]
        started = [row for row in alike if node_id in used_node_ids(row)]
        yield from started if len(started) >= PER_NODE_MAX else ()
    # Expiring old backups needs the whole repository.
    for key in by_repository(transfer):
        yield from filter(is_running, view.find(api.Transfer, by_repository, key))
    if is_backup(transfer):
        yield from find_waiting_restores(view, transfer)
