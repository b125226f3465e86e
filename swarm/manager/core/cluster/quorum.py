"""Count how many more managers the cluster can lose."""

from collections.abc import Container
from typing import NamedTuple

from swarm.manager.core.store import View, is_down


class Voters(NamedTuple):
    up: int
    total: int

    @property
    def spare(self) -> int:
        """The number of voters that may still fail. It is negative if the quorum is lost."""
        return self.up - (self.total // 2 + 1)


def advise_on_managers(voters: Voters) -> str:
    """Return advice if a manager is down or there are fewer than three, and otherwise ""."""
    if voters.up < voters.total:
        return (
            "Bring back the managers that are down. To replace one, run `swarmctl node demote "
            "NODE`, and then `swarmctl node add --role manager ssh://USER@HOST`."
        )
    if voters.total < 3:
        return "Run three managers. Promote a worker with `swarmctl node promote NODE`."
    return ""


def count_voters(view: View, lost_node_ids: Container[str] = ()) -> Voters:
    """Count the voting managers, and those whose node is neither down nor lost."""
    node_ids = [member.node_id for member in view.voters()]
    up = sum(key not in lost_node_ids and not is_down(view.node(key)) for key in node_ids)
    return Voters(up, len(node_ids))
