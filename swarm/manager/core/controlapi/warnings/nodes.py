"""Warn about the consequences of draining or removing a node."""

from collections.abc import Container, Iterator

from swarm import api
from swarm.manager.core.controlapi.cluster.drain_status import describe_waiting_data
from swarm.manager.core.controlapi.cluster.node import find_targets
from swarm.manager.core.controlapi.warnings.docker_socket import warn_of_worker_socket
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.drains import find_unmoved
from swarm.manager.core.transfers.preconditions import find_unmet_precondition
from swarm.model.services.tasks import is_terminal
from swarm.model.time.cron import format_time
from swarm.model.transfers import describe_transfer, has_ended
from swarm.model.volumes import describe_volume, is_folder


def drain_warnings(view: View, node: api.Node) -> list[str]:
    """Return warnings about the data that stays on a drained node, and the sockets that leave."""
    if node.spec.availability != api.NODE_AVAILABILITY_DRAIN:
        return []
    name = hostname_of(node)
    backups = [
        f"The backups in the target {target} stay on {name}. Add another target before you remove "
        "the node."
        for target in find_targets(view, node.id)
    ]
    if is_down(node):
        waits = list(describe_waiting_data(view, node))
        unreached = f"Node {name} is down. If its containers still run, they stop when it returns."
        return [*(waits or [unreached]), *backups]
    stays = node.spec.HasField("drain") and not node.spec.drain.stop_stateful
    outcome = "It keeps running." if stays else f"It stops until {name} is active again."
    remedy = " To take the volume along, add --move-volumes."
    stop = f" To stop the service until {name} is back, add --stop-stateful." if stays else ""
    moving_ids = {row.id for row in find_unmoved(view, node)}
    warnings = {
        task.service_id: f"Service {task.service_name} can't move, because its "
        f"{describe_volume(volume.name)} is on {name}. {outcome}"
        + (" Bind mounts aren't copied." if is_folder(volume.name) else remedy)
        + stop
        for task in view.tasks_of_node(node.id)
        if not is_terminal(task) and view.service(task.service_id) is not None
        for volume in rows.list_ties(view, task)
        if is_folder(volume.name) or volume.dataset_id not in moving_ids
    }
    return [*warnings.values(), *backups, *_warn_of_sockets(view, node, warnings)]


def warn_of_transfers(view: View, node_id: str) -> Iterator[str]:
    """Yield a warning for each transfer and failover that the node's present state prevents."""
    nodes = count_nodes(view, filter(None, [view.node(node_id)]))
    for row in view.find(api.Transfer, by_involved_node, node_id):
        is_affected = row.to_node_id == node_id and not (has_ended(row) or row.cancelled)
        if is_affected and (reason := find_unmet_precondition(view, nodes, row)):
            yield f"The {describe_transfer(row)} is under way, and this makes it fail. {reason}"
    for dataset in standbys.on_standby(view, node_id):
        if not is_down(view.node(dataset.node_id)) or standbys.find_replacement(view, dataset):
            continue
        if reason := Destinations(view, nodes, dataset).why_not_standby(node_id):
            yield (
                f"Node {rows.node_name(view, dataset)} is down, and the "
                f"{rows.describe_in_full(dataset)} can't fail over to its standby. {reason}"
            )


def _warn_of_sockets(view: View, node: api.Node, tied_ids: Container[str]) -> Iterator[str]:
    """Yield a warning for each service that loses a manager's socket by leaving the node."""
    tasks = view.tasks_of_node(node.id) if node.role == api.NODE_ROLE_MANAGER else ()
    leaving = (task for task in tasks if not is_terminal(task) and task.service_id not in tied_ids)
    for key, name in {task.service_id: task.service_name for task in leaving}.items():
        for text in warn_of_worker_socket(view, view.current_spec(key)):
            yield f"service {name}: {text}"


def warn_of_lost_writes(view: View, node_id: str) -> Iterator[str]:
    """Yield a warning for each failover from the node. Removing the node ends their alerts."""
    for dataset in view.rows(api.Dataset):
        for failover in standbys.list_unmerged(view, dataset.failovers):
            if failover.old_node_id == node_id:
                yield (
                    f"The last writes of {dataset.owner.name} before its failover, from "
                    f"{format_time(failover.copied_at_ns, 'UTC')} on, are only on the disk of "
                    f"{view.node_name(node_id)}. Keep that disk if you need them."
                )
