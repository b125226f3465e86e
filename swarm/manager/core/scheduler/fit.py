"""Check whether nodes could run a task if they were empty."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.explain import count_reasons, explain_counts, format_reservations
from swarm.manager.core.scheduler.filters import Reason, first_rejection
from swarm.manager.core.scheduler.nodes import NodeInfo


def why_unfit(node: api.Node, demand: Demand) -> Reason | None:
    """Return why the node couldn't run the task even if it were empty, or None if it could.

    Global services skip such nodes.
    """
    empty = NodeInfo(api.Node(), 0)
    empty.set_node(node)
    return first_rejection(empty, "", demand)


def why_no_node(nodes: Sequence[api.Node], demand: Demand) -> str:
    """Explain why no node could run the task even if it were empty, or return "" if one can."""
    reasons: list[Reason] = []
    for node in nodes:
        reason = why_unfit(node, demand)
        if reason is None:
            return ""
        reasons.append(reason)
    counts = count_reasons(reasons)
    return ": ".join(
        [explain_counts(counts), *filter(None, [_what_is_missing(nodes, demand, counts)])]
    )


def _what_is_missing(nodes: Sequence[api.Node], demand: Demand, counts: dict[Reason, int]) -> str:
    parts: list[str] = []
    if not any(map(demand.allows_node, nodes)):
        held_nowhere = [c for c in demand.constraints if not any(map(c.matches, nodes))]
        names = " and ".join(map(str, held_nowhere or demand.constraints))
        parts.append(f"no node meets {names}")
    if Reason.RESOURCES in counts:
        parts.append(f"a task needs {format_reservations(demand)}")
    if Reason.PLATFORM in counts:
        platforms = ", ".join("/".join(filter(None, platform)) for platform in demand.platforms)
        parts.append(f"the image is for {platforms}")
    return "; ".join(parts)
