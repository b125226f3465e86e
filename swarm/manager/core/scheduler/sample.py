"""Place tasks on the best nodes of a sample, so that a large cluster costs no more.

As in SwarmKit's scheduler.go, nodes on which the revision keeps failing come last. Before them
come nodes that a condition tells us to avoid. The others are ordered by how many of the service's
tasks they run, then by total task count, then by age. See docs/design/scheduling.md.
"""

import heapq
from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.scheduler.filters import has_room, is_eligible
from swarm.manager.core.scheduler.nodes import NODES_PER_TASK, Claim, NodeInfo, NodeSet, RevisionKey


def take_sample(
    fitting: Iterable[NodeInfo], size: int, key: RevisionKey, now_ns: int
) -> Iterator[NodeInfo]:
    """Yield nodes until `size` of them had no penalty. So a sample never forces a bad node."""
    for info in fitting:
        size -= not (info.is_avoided or info.is_failing(key, now_ns))
        yield info
        if not size:
            return


def place_on_sample(
    nodes: NodeSet, tasks: Sequence[api.Task], claim: Claim, now_ns: int
) -> list[str]:
    """Reserve a node for as many of a revision's tasks as fit, and return the node ids."""
    first, demand = tasks[0], claim.demand
    key = (first.service_id, first.revision)
    fitting = (
        info
        for info in nodes.walk(demand, first.service_name, first.slot)
        if has_room(info, claim.service_id, demand) and is_eligible(info, demand)
    )
    size = max(nodes.sample_size, NODES_PER_TASK * len(tasks))
    heap = [(info.rank_for(key, now_ns), info) for info in take_sample(fitting, size, key, now_ns)]
    heapq.heapify(heap)
    node_ids: list[str] = []
    for task in tasks:
        if not heap:
            break
        _, info = heapq.heappop(heap)
        info.add_claim(task.id, claim)
        nodes.mark_changed(info.number)
        node_ids.append(info.node.id)
        if has_room(info, claim.service_id, demand):
            heapq.heappush(heap, (info.rank_for(key, now_ns), info))
    return node_ids
