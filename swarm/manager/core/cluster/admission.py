"""Decide whether to accept Raft messages from a peer."""

from swarm.manager.core.store import View

# A manager uses these error message prefixes to work out why a peer rejected it.
REMOVED = "removed"
SUPERSEDED = "superseded"


def peer_rejection(view: View, raft_id: int, node_id: str, incarnation: int) -> str:
    """Return why a peer's Raft messages are rejected, or "" if they are accepted.

    `incarnation` increases with each disaster recovery. It is 0 if the peer has no state yet.
    """
    cluster = view.cluster()
    if cluster is not None and 0 < incarnation < cluster.incarnation:
        return f"{SUPERSEDED}: the cluster was recreated without this manager"
    member = view.member(raft_id)
    if member is None:
        return ""  # Accept unknown peers, since a new manager has no member list yet.
    if member.removed:
        return f"{REMOVED}: this manager was removed from the cluster"
    if member.node_id != node_id:
        return "this raft id belongs to another node"
    return ""
