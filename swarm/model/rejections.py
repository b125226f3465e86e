"""The messages with which a node that is not a manager rejects calls for a manager.

swarmd sends them, and the client turns them into errors. Docker's tools look for the same words.
"""

NOT_A_MANAGER = "This node is not a swarm manager"
ON_A_WORKER = (
    f"{NOT_A_MANAGER}. Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager."
)
NOT_IN_A_SWARM = (
    f"{NOT_A_MANAGER}. Use `swarmctl init` or `swarmctl join` to connect this node to swarm and "
    "try again."
)
