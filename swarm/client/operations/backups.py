"""Back up a stack, and find the data that lost nodes have taken with them."""

from __future__ import annotations

import time
from collections.abc import Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.transfers import check_succeeded, wait_for_transfers

# A new leader needs some seconds to mark the nodes that don't answer as down.
_REPORTS_TIMEOUT_S = 120.0
_POLL_S = 0.5


def back_up_stack(client: Client, stack: str, *, target: str = "") -> Sequence[api.TransferView]:
    """Back up each dataset of a stack, and wait. Raise SwarmError if one of the backups fails."""
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, name=stack, target=target)
    views = wait_for_transfers(client, client.transfers.create(request).transfers)
    check_succeeded(views)
    return views


def list_lost(client: Client) -> list[api.Coverage]:
    """Return the data that services need, and whose nodes are down or were removed.

    First wait until each node has reported its disk or is down. Raise SwarmError on timeout.
    """
    up_ids = _await_reports(client)
    return [
        one
        for one in client.backup_targets.list_coverage()
        if one.node_id and one.node_id not in up_ids and one.name
        # The task of a global service can't follow its data to another node.
        if one.owner.slot or not one.owner.service
    ]


def _await_reports(client: Client) -> set[str]:
    """Return the ids of the nodes that aren't down, once they all have reported their disks."""
    deadline = time.monotonic() + _REPORTS_TIMEOUT_S
    incarnation = client.cluster.get().cluster.incarnation
    while True:
        nodes = (view.node for view in client.nodes.list())
        up = [node for node in nodes if node.status.state != api.NODE_STATE_DOWN]
        if all(node.reported_incarnation == incarnation for node in up):
            return {node.id for node in up}
        if time.monotonic() > deadline:
            raise SwarmError(
                "Some nodes neither answer nor are down, so their volumes may not be lost. See "
                "`swarmctl node ls`."
            )
        time.sleep(_POLL_S)
