"""Decide whether to accept Raft messages from a peer."""

from swarm.manager.core.store import View

# Rejection messages start with these prefixes, which the rejected manager recognizes.
REMOVED = "removed"
SUPERSEDED = "superseded"


def peer_rejection(view: View, raft_id: int, node_id: str, incarnation: int) -> str:
    """Return why a peer's Raft messages are rejected, or "" if they are accepted.

    `incarnation` is the peer's cluster incarnation, or 0 if it has no state yet.
    """
    cluster = view.cluster()
    if cluster is not None and 0 < incarnation < cluster.incarnation:
        return f"{SUPERSEDED}: the cluster was recreated without this manager"
    member = view.member(raft_id)
    if member is None:
        return ""  # A new manager doesn't know its peers yet, so leave unknown ids to Raft.
    if member.removed:
        return f"{REMOVED}: this manager was removed from the cluster"
    if member.node_id != node_id:
        return "this raft id belongs to another node"
    return ""
