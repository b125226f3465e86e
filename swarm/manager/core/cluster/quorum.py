"""Count how many more managers the cluster can lose."""

from collections.abc import Container
from typing import NamedTuple

from swarm.manager.core.datasets.rows import unique_name
from swarm.manager.core.store import View, is_down
from swarm.model.quoting import quote_operand


class Voters(NamedTuple):
    up: int
    total: int

    @property
    def spare(self) -> int:
        """The number of voters that may still fail. It is negative if the quorum is lost."""
        return self.up - (self.total // 2 + 1)


def advise_on_managers(view: View) -> str:
    """Return advice if a manager is down or there are fewer than three, and otherwise ""."""
    voter_ids = [member.node_id for member in view.voters()]
    add = "`swarmctl node add --role manager ssh://USER@HOST`"
    for node in filter(is_down, filter(None, map(view.node, voter_ids))):
        name = unique_name(view, node)
        return (
            f"Start {name} again. To replace it, run `swarmctl node demote {quote_operand(name)}`, "
            f"`swarmctl node rm {quote_operand(name)}` and {add}."
        )
    if len(voter_ids) >= 3:
        return ""
    for node in (one for one in view.nodes() if one.id not in voter_ids and not is_down(one)):
        promote = f"`swarmctl node promote {quote_operand(unique_name(view, node))}`"
        return f"Run three managers. Promote a worker, for example with {promote}."
    return f"Run three managers. Add one with {add}."


def count_voters(view: View, lost_node_ids: Container[str] = ()) -> Voters:
    """Count the voting managers, and those whose node is neither down nor lost."""
    node_ids = [member.node_id for member in view.voters()]
    up = sum(key not in lost_node_ids and not is_down(view.node(key)) for key in node_ids)
    return Voters(up, len(node_ids))
