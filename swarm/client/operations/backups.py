"""Back up a stack, and find the data that lost nodes have taken with them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.transfers import describe_failure, wait_for_parts
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_per_node
from swarm.model.transfers import describe_transfer
from swarm.model.volumes import is_folder

# A new leader needs some seconds to mark the nodes that don't answer as down.
_SETTLE_S = 60.0
_POLL_S = 0.5


def back_up_stack(
    client: Client,
    stack: str,
    *,
    target: str = "",
    on_progress: Callable[[Sequence[api.TransferView]], object] = lambda _: None,
) -> Sequence[api.TransferView]:
    """Back up all volumes of a stack at one instant, and return the parts once they have ended.

    Raise SwarmError if the backup isn't whole. The parts that have succeeded are kept.
    """
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, stack=stack, origin=target)
    ids = [view.transfer.id for view in client.transfers.create_set(request)]
    parts = wait_for_parts(client, ids, on_progress)
    check_whole(parts)
    return parts


def check_whole(parts: Sequence[api.TransferView]) -> None:
    """Raise SwarmError if a part of a stack's backup has failed, or has missed the common pause."""
    faults = [
        describe_failure(view)
        or f"The {describe_transfer(view.transfer)} on {view.hostname} missed the common pause."
        for view in parts
        if view.transfer.error or not view.transfer.backup.part.is_together
    ]
    if not faults:
        return
    stack = parts[0].transfer.stack
    if all(view.transfer.error for view in parts):
        raise SwarmError("\n".join([f"Stack {stack} wasn't backed up.", *faults]))
    again = f"The parts that were made are kept. Try again with `swarmctl stack backup {stack}`."
    raise SwarmError("\n".join([f"The backup of stack {stack} is incomplete.", *faults, again]))


def list_lost(client: Client) -> list[api.Coverage]:
    """Return the volumes whose nodes are down or removed, and such folders that have a backup.

    Raise SwarmError if some nodes don't answer, but aren't marked as down within a minute.
    """
    volumes, up_ids = _list_settled(client)
    lost = [
        copy_with(one.coverage, name=one.name, node_id=one.node_id, hostname=one.hostname)
        for one in volumes
        if one.is_lost
    ]
    # The task of a global service can't follow its data to another node.
    movable = {view.service.name for view in client.services.list() if not is_per_node(view.spec)}
    lost += [
        one
        for one in client.backup_targets.list_coverage()
        if is_folder(one.name) and one.node_id not in up_ids and one.service_name in movable
        if one.last_target or one.planned_target
    ]
    return sorted(lost, key=lambda one: one.name)


def find_lost_stacks(client: Client, lost: Iterable[api.Coverage]) -> list[str]:
    """Return the stacks of the lost data that have no backed-up data on a node that is up."""
    up_ids = _ids_of_up(view.node for view in client.nodes.list())
    surviving = {
        one.stack
        for one in client.backup_targets.list_coverage()
        if one.node_id in up_ids and (one.last_target or one.planned_target)
    }
    return sorted({one.stack for one in lost if one.stack and not one.is_excluded} - surviving)


def _list_settled(client: Client) -> tuple[Sequence[api.Volume], set[str]]:
    """Return the volumes and the ids of the nodes that are up, once all of these nodes answer."""
    deadline = time.monotonic() + _SETTLE_S
    while True:
        nodes = [view.node for view in client.nodes.list()]
        listed, up_ids = client.volumes.list(), _ids_of_up(nodes)
        if len(listed.missing_nodes) <= len(nodes) - len(up_ids):
            return listed.volumes, up_ids
        if time.monotonic() > deadline:
            raise SwarmError(
                "Some nodes neither answer nor are down, so their volumes may not be lost. See "
                "`swarmctl node ls`."
            )
        time.sleep(_POLL_S)


def _ids_of_up(nodes: Iterable[api.Node]) -> set[str]:
    return {node.id for node in nodes if node.status.state != api.NODE_STATE_DOWN}
