"""Advances the leader's commit index."""

from __future__ import annotations

from swarm.manager.core.raft.raft import Raft
from swarm.manager.core.raft.reads import release_held_reads
from swarm.manager.core.raft.replication import broadcast_append


def advance_commit(raft: Raft) -> bool:
    """Commit the entries that a quorum has stored.

    Return True if the commit index advanced. Entries of older terms are committed only together
    with one of the current term (Raft, 5.4.2).
    """
    if not raft.log.maybe_commit(raft.tracker.committed(), raft.term):
        return False
    release_held_reads(raft)
    broadcast_append(raft)
    return True
