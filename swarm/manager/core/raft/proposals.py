"""Validate proposals and append them to the leader's log."""

from __future__ import annotations

from collections.abc import Sequence

from google.protobuf.message import DecodeError

from swarm import api
from swarm.manager.core.raft.confchange import Changer
from swarm.manager.core.raft.errors import ProposalDropped
from swarm.manager.core.raft.raft import NOBODY, Raft
from swarm.manager.core.raft.ready import Role
from swarm.manager.core.raft.replication import append_entries, broadcast_append


def handle_proposal(raft: Raft, message: api.Message) -> None:
    """Append and replicate proposed entries, or raise ProposalDropped.

    A rejected configuration change becomes an empty entry, so that the other entries keep their
    expected indexes.
    """
    if raft.own_progress is None:
        raise ProposalDropped("this leader was removed from the group")
    if raft.lead_transferee != NOBODY:
        raise ProposalDropped("leadership is being transferred")
    if not message.entries:
        return
    pending_before = raft.pending_conf_index
    try:
        _append_checked(raft, message.entries)
    except ProposalDropped:
        raft.pending_conf_index = pending_before
        raise
    broadcast_append(raft)


def _append_checked(raft: Raft, proposed: Sequence[api.Entry]) -> None:
    next_index = raft.log.last_index() + 1
    entries = [
        _vet_entry(raft, entry, next_index + offset) for offset, entry in enumerate(proposed)
    ]
    if not append_entries(raft, entries):
        raise ProposalDropped(
            f"more than {raft.config.max_uncommitted_size} bytes wait to be committed"
        )


def _vet_entry(raft: Raft, entry: api.Entry, index: int) -> api.Entry:
    if entry.type != api.ENTRY_CONF_CHANGE:
        return entry
    try:
        change = api.ConfChange.FromString(entry.data)
    except DecodeError as error:
        raise ProposalDropped("the configuration change cannot be read") from error
    if not raft.config.disable_conf_change_validation and conf_change_obstacle(raft, change):
        return api.Entry()
    raft.pending_conf_index = index
    return entry


def conf_change_obstacle(raft: Raft, change: api.ConfChange) -> str | None:
    """Return the reason why the leader would reject a configuration change, or None.

    The change must be valid, and no other may be in progress (dissertation, 4.1).
    """
    if raft.pending_conf_index > raft.log.applied:
        return (
            f"a configuration change may wait at index {raft.pending_conf_index} "
            f"(applied up to {raft.log.applied})"
        )
    joint = raft.tracker.config.voters.joint
    if joint and change.changes:
        return "must leave the joint configuration first"
    if not joint and not change.changes:
        return "not in a joint configuration, there is nothing to leave"
    try:
        Changer(raft.tracker, raft.log.last_index()).change(change)
    except ValueError as error:
        return str(error)
    return None


def propose_leaving_joint(raft: Raft) -> None:
    """Propose leaving an applied joint configuration if `auto_leave` is set.

    This runs whenever entries are applied or a leadership transfer is cancelled, so a new leader
    completes a membership change that its predecessor started.
    """
    if (
        raft.role is Role.LEADER
        and raft.tracker.config.auto_leave
        and raft.log.applied >= raft.pending_conf_index
    ):
        entry = api.Entry(type=api.ENTRY_CONF_CHANGE)
        try:
            handle_proposal(raft, api.Message(entries=[entry]))
        except ProposalDropped:
            return
