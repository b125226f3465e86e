"""Limit how often a node's description is forwarded to the leader and stored."""

from swarm import api
from swarm.model.calls.rate_limit import RateLimit
from swarm.model.limits import DESCRIPTIONS_PER_NODE


class DescriptionLimit:
    """A rate limit with a reserve for the common pause, in which tasks wait for the description."""

    def __init__(self) -> None:
        self._usual = RateLimit(DESCRIPTIONS_PER_NODE)
        self._reserve = RateLimit(DESCRIPTIONS_PER_NODE)

    def allows(self, node_id: str, description: api.NodeDescription, now: float) -> bool:
        """Count one description. Return False if the node is over its limit."""
        if self._usual.allows(node_id, now):
            return True
        is_paused = any(result.awaited.pause_id for result in description.step_results)
        return is_paused and self._reserve.allows(node_id, now)

    def forget_node(self, node_id: str) -> None:
        self._usual.forget_node(node_id)
        self._reserve.forget_node(node_id)
