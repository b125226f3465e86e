"""Waits for a rotation of the cluster's root, and for the removal of a stolen node."""

from __future__ import annotations

import time
from collections.abc import Iterator

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.cluster.ca import is_rotating, nodes_to_wait_for, trusted_root_ids
from swarm.model.messages import copy_with

_POLL_S = 0.25
# A demoted manager leaves the Raft group within seconds, unless the quorum depends on it.
_LEAVE_TIMEOUT_S = 60.0


def follow_rotation(client: Client) -> Iterator[list[api.NodeView]]:
    """Yield the nodes that are awaited, until all that aren't down trust only the new root."""
    while True:
        cluster, views = client.cluster.get().cluster, client.nodes.list()
        manager_ids = {view.node.id for view in views if view.HasField("manager")}
        # After the rotation has ended, a manager that goes down delays nothing.
        needed_ids = manager_ids if is_rotating(cluster) else ()
        nodes = nodes_to_wait_for(trusted_root_ids(cluster), (v.node for v in views), needed_ids)
        awaited_ids = {node.id for node in nodes}
        if not awaited_ids and not is_rotating(cluster):
            return
        yield [view for view in views if view.node.id in awaited_ids]
        time.sleep(_POLL_S)


def remove_stolen_node(
    client: Client, request: api.RemoveStolenNodeRequest
) -> api.RemoveStolenNodeResponse:
    """Demote the node if necessary, then remove it and replace the keys that it knew."""
    name, deadline = request.reference, time.monotonic() + _LEAVE_TIMEOUT_S
    while not (answer := client.nodes.remove_stolen(request)).HasField("removed"):
        if time.monotonic() > deadline:
            raise SwarmError(
                f"Node {name} is demoted, but hasn't left the managers, so no key is replaced yet. "
                "Start the managers that `swarmctl node ls` shows as unreachable. Then repeat this "
                "command."
            )
        request = copy_with(request, reference=answer.node_id)
        time.sleep(_POLL_S)
    return answer
