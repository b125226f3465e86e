"""Back up a stack, and find the data that lost nodes have taken with them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.data.transfers import check_succeeded, wait_for_transfers
from swarm.model.cluster.features import SNAPSHOT_LEVEL, level_of_cluster
from swarm.model.time.durations import NS_PER_SECOND

# A new leader needs some seconds to mark the nodes that don't answer as down.
_REPORTS_TIMEOUT_S = 120.0
_POLL_S = 0.5


def back_up_stack(client: Client, stack: str, *, target: str = "") -> Sequence[api.TransferView]:
    """Back up each dataset of a stack, and wait. Raise SwarmError if one of the backups fails."""
    request = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, name=stack, target=target)
    views = wait_for_transfers(client, client.transfers.create(request).transfers)
    check_succeeded(views)
    return views


def require_snapshots(client: Client) -> None:
    """Raise SwarmError if an older manager might ignore a request's fields about snapshots."""
    if level_of_cluster(client.cluster.get().cluster) < SNAPSHOT_LEVEL:
        raise SwarmError(
            "This needs a cluster with snapshots. Upgrade it with `swarmctl cluster upgrade`."
        )


def list_newest_first(answer: api.ListBackupsResponse) -> list[api.VolumeBackup]:
    """Return the backups and the snapshots as one list."""
    return sorted([*answer.backups, *answer.snapshots], key=lambda one: one.taken_at_ns)[::-1]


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


def await_lost(
    client: Client, on_wait: Callable[[api.Coverage, float], None] = lambda _data, _wait_s: None
) -> Iterator[str]:
    """Yield each stack or service with lost data, once its nodes have had their time to return.

    They get as long as before a failover. `on_wait` gets the data, and the seconds that are left.
    """
    done: set[str] = set()
    # Maps an owner's name and a node's id to the time at which the wait for that data ends.
    deadlines: dict[tuple[str, str], float] = {}
    while lost := [one for one in list_lost(client) if one.owner.name not in done]:
        now = time.monotonic()
        coverage_by_key = {(one.owner.name, one.node_id): one for one in lost}
        deadlines = {key: at for key, at in deadlines.items() if key in coverage_by_key}
        waiting: set[str] = set()
        for key, one in coverage_by_key.items():
            if one.HasField("awaited") and key not in deadlines:
                deadlines[key] = now + one.awaited.wait_ns / NS_PER_SECOND
                on_wait(one, deadlines[key] - now)
            if one.HasField("awaited") and now < deadlines[key]:
                waiting.add(one.owner.name)
        # A restore takes time, so the others are judged again after it.
        if due := min({one.owner.name for one in lost} - waiting, default=""):
            done.add(due)
            yield due
        else:
            time.sleep(_POLL_S)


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
