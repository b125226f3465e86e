"""The rejections that clients recognise by their words.

swarmd sends them, and the client turns them into errors. Docker's tools look for the same words.
"""

from collections.abc import Iterable

IMAGE_CONFLICT = "conflict: unable to"
NEEDED_BY_RELEASE = "is in use by a stack's earlier release"
VOLUME_IN_USE = "volume is in use"
NOT_A_MANAGER = "This node is not a swarm manager"
ON_A_WORKER = (
    f"{NOT_A_MANAGER}. Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager."
)
NOT_IN_A_SWARM = (
    f"{NOT_A_MANAGER}. Use `swarmctl init` or `swarmctl join` to connect this node to swarm and "
    "try again."
)


def volume_in_use_message(name: str, users: Iterable[str]) -> str:
    return f"remove {name}: {VOLUME_IN_USE} - [{', '.join(users)}]"


NODE_REMOVED = (
    "This node was removed from the swarm. Run `swarmctl leave --force` on it, then join it again "
    "with a token."
)
# A manager says this to a node that calls it as a manager. The node's clients then try another one.
NO_LONGER_A_MANAGER = "This node is no longer a manager. Use another manager."
NODE_DISPLACED = "Another machine has resumed this node."
FOREIGN_MACHINE = (
    "This node last ran on other hardware, so swarmd doesn't start it. If this machine is a clone, "
    "run `swarmctl leave --force` on it, and add it as a new node. If it replaces the old machine "
    "or has a new network card, run `swarmctl swarm resume` on it."
)
NODE_TOO_OLD = (
    "This node's swarmd is older than the cluster, and could damage its data. Install the version "
    "that the managers run."
)
