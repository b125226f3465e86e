"""Planted bugs in the upgrade of a cluster."""

from swarm import api
from swarm.manager.core.store import is_down
from swarm.model.features import needs_upgrade
from swarm.simulation.patching import Real, mutant


@mutant(needs_upgrade)
def upgrade_forgets_down_node(real: Real, node: api.Node) -> bool:
    """Plant a bug that turns new features on while an old node is down."""
    return real(node) and not is_down(node)
