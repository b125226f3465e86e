"""Planted bugs in the rotation of the cluster's root."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core import root_rotation
from swarm.manager.core.store import View, is_down
from swarm.manager.core.validate import roots
from swarm.simulation.patching import Real, mutant, stub


@mutant(root_rotation.find_awaited)
def rotation_ends_early(real: Real, view: View, cluster: api.Cluster) -> Iterator[api.Node]:
    """Plant a bug in which step 2 doesn't wait for a manager that is down."""
    return (node for node in real(view, cluster) if not is_down(node))


# This planted bug rotates the root before the stolen manager has left the Raft group.
stub("thief-gets-new-root", roots.is_leaving, returns=False)
