"""Message handling for the leader (Raft, 5.3, and the dissertation, 3.10 and 10.2)."""

from __future__ import annotations

from collections.abc import Callable

from swarm import api
from swarm.manager.core.consensus.raft.progress import Progress, ProgressState
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.reads import (
    answer_confirmed_reads,
    confirm_held_reads,
    request_read,
)
from swarm.manager.core.consensus.raft.replication import broadcast_append, send_append


def step_leader(raft: Raft, message: api.Message) -> None:
    if message.type == api.MSG_READ_INDEX:
        request_read(raft, message)
    else:
        progress = raft.tracker.progress.get(message.from_)
        handler = _FROM_MEMBERS.get(message.type)
        if progress is not None and handler is not None:
            handler(raft, message, progress)


def advance_commit(raft: Raft) -> bool:
    """Commit the entries that a quorum has stored.

    Return True if the commit index advanced. Entries of older terms are committed only together
    with one of the current term (Raft, 5.4.2).
    """
    if not raft.log.maybe_commit(raft.tracker.committed(), raft.term):
        return False
    confirm_held_reads(raft)
    broadcast_append(raft)
    return True


def _handle_append_response(raft: Raft, message: api.Message, progress: Progress) -> None:
    progress.recent_active = True
    if message.reject:
        _handle_rejection(raft, message, progress)
    else:
        _handle_acknowledgement(raft, message, progress)


def _handle_rejection(raft: Raft, message: api.Message, progress: Progress) -> None:
    """Retry a rejected append from an earlier index.

    The follower reports the last entry that could match. The leader skips its own entries with a
    higher term, so it needs only one probe per term.
    """
    next_probe = message.reject_hint
    if message.log_term:
        next_probe, _ = raft.log.find_conflict_by_term(next_probe, message.log_term)
    if progress.maybe_decrease(message.index, next_probe):
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        send_append(raft, message.from_, even_if_empty=True)


def _handle_acknowledgement(raft: Raft, message: api.Message, progress: Progress) -> None:
    node, index = message.from_, message.index
    found_by_probe = progress.state is ProgressState.PROBE and progress.match == index
    if not progress.maybe_update(index) and not found_by_probe:
        return
    if progress.state is ProgressState.REPLICATE:
        progress.inflights.free_le(index)
    elif progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.match + 1 >= raft.log.first_index():
        # The entries that the follower needs next are still in our log, so it no longer needs a
        # snapshot.
        progress.become_probe()
        progress.become_replicate()
    told = advance_commit(raft)
    if node == raft.id:
        return
    if not told and progress.can_bump_commit(raft.log.committed):
        send_append(raft, node, even_if_empty=True)
    while send_append(raft, node, even_if_empty=False):
        pass  # keep sending until the limit on unacknowledged appends is reached
    if node == raft.lead_transferee and progress.match == raft.log.last_index():
        raft.send(api.Message(type=api.MSG_TIMEOUT_NOW, to=node))


def _handle_heartbeat_response(raft: Raft, message: api.Message, progress: Progress) -> None:
    progress.recent_active = True
    progress.paused = False
    if progress.match < raft.log.last_index() or progress.state is ProgressState.PROBE:
        send_append(raft, message.from_, even_if_empty=True)
    if message.context:
        raft.reads.record_ack(message.from_, message.context)
        answer_confirmed_reads(raft)


_FROM_MEMBERS: dict[int, Callable[[Raft, api.Message, Progress], None]] = {
    api.MSG_APP_RESP: _handle_append_response,
    api.MSG_HEARTBEAT_RESP: _handle_heartbeat_response,
}


def start_transfer(raft: Raft, transferee: int) -> None:
    """Transfer leadership to another voter as soon as its log has caught up."""
    progress = raft.tracker.progress.get(transferee)
    if progress is None or progress.is_learner or transferee in (raft.id, raft.lead_transferee):
        return
    raft.election_elapsed = 0  # the transfer must finish within one election timeout
    raft.lead_transferee = transferee
    if progress.match == raft.log.last_index():
        raft.send(api.Message(type=api.MSG_TIMEOUT_NOW, to=transferee))
    else:
        send_append(raft, transferee, even_if_empty=True)


def check_quorum(raft: Raft) -> None:
    """Step down if no quorum has responded since the last check (dissertation, 6.2)."""
    if not raft.tracker.quorum_active():
        raft.become_follower(raft.term, NOBODY)
    for node, progress in raft.tracker.progress.items():
        progress.recent_active = node == raft.id


def peer_unreachable(raft: Raft, peer: int) -> None:
    """Fall back to sending a peer one append at a time, because messages to it were lost."""
    progress = raft.tracker.progress.get(peer)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def snapshot_finished(raft: Raft, peer: int, *, delivered: bool) -> None:
    """Resume log replication to a peer after a snapshot transfer has succeeded or failed."""
    progress = raft.tracker.progress.get(peer)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    if not delivered:
        progress.pending_snapshot = 0
    progress.become_probe()
    progress.paused = True
