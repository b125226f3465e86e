"""The sizes at which a cluster starts to save work, so that a change costs the same in a large one.

Below these sizes, none of the savings applies. The simulator draws small values, so that its five
nodes behave like a large cluster. See docs/about/large-clusters.md.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Scale:
    # The heartbeat period grows by a second for this many nodes. It bounds the heartbeats a second.
    nodes_per_heartbeat_s: int = 1_000
    # A changed route is sent immediately if at most this many nodes need it.
    prompt_listeners_max: int = 100
    # A manager remembers deleted routes for this long, for agents that reconnect.
    deletions_kept_s: float = 600.0
    # A message with this many rows of the routing table is large. It waits for its turn while the
    # large messages in the manager's queues have this many bytes.
    large_message_rows: int = 500
    queued_bytes_max: int = 64 << 20
    # A node spreads the connections to a service over at most this many tasks.
    balanced_tasks_max: int = 32
    # A node pings at most this many other nodes.
    pinged_nodes_max: int = 64
    # The scheduler stops looking when this many nodes fit a task.
    scored_nodes: int = 200
