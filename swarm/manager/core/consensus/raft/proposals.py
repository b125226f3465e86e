"""Validate proposals and append them to the leader's log."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft.confchange import apply_change
from swarm.manager.core.consensus.raft.errors import ProposalDropped
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import Role
from swarm.manager.core.consensus.raft.replication import append_entry, broadcast_append


def propose(raft: Raft, entry: api.Entry) -> int:
    """Append and replicate an entry, and return its index. Raise ProposalDropped if rejected."""
    _check_leading(raft)
    if raft.lead_transferee != NOBODY:
        raise ProposalDropped("leadership is being transferred")
    if _exceeds_uncommitted_limit(raft, len(entry.data)):
        raise ProposalDropped(
            f"more than {raft.config.max_uncommitted_size} bytes wait to be committed"
        )
    append_entry(raft, entry)
    broadcast_append(raft)
    return raft.log.last_index()


def propose_conf_change(raft: Raft, change: api.ConfChange) -> int:
    """Propose a configuration change, like `propose`."""
    _check_leading(raft)
    _check_conf_change(raft, change)
    entry = api.Entry(type=api.ENTRY_CONF_CHANGE, data=change.SerializeToString())
    raft.pending_conf_index = propose(raft, entry)
    return raft.pending_conf_index


def _check_leading(raft: Raft) -> None:
    if raft.role is not Role.LEADER:
        raise ProposalDropped("this node does not lead")


def _exceeds_uncommitted_limit(raft: Raft, size: int) -> bool:
    """Return True if `size` more bytes would leave too much data uncommitted.

    An empty entry always fits, and so does any entry if nothing else is uncommitted.
    """
    waiting = raft.uncommitted_size
    return size > 0 and waiting > 0 and waiting + size > raft.config.max_uncommitted_size


def _check_conf_change(raft: Raft, change: api.ConfChange) -> None:
    """Raise ProposalDropped if a change is invalid or another is running (dissertation, 4.1)."""
    if raft.pending_conf_index > raft.log.applied:
        raise ProposalDropped(
            f"a configuration change may wait at index {raft.pending_conf_index} "
            f"(applied up to {raft.log.applied})"
        )
    try:
        apply_change(raft.tracker, raft.log.last_index(), change)
    except ValueError as error:
        raise ProposalDropped(str(error)) from error
