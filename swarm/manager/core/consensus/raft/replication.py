"""Send entries, snapshots and heartbeats from the leader (Raft, 5.3 and 7)."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft.errors import Compacted, Unavailable
from swarm.manager.core.consensus.raft.progress import Progress, ProgressState
from swarm.manager.core.consensus.raft.raft import Raft


def append_entry(raft: Raft, entry: api.Entry) -> None:
    """Append an entry to the leader's log, with the current term and the next index."""
    raft.uncommitted_size += len(entry.data)
    index = raft.log.last_index() + 1
    raft.log.append([api.Entry(term=raft.term, index=index, type=entry.type, data=entry.data)])
    # The leader sends itself an acknowledgement, which is delivered once the entry is on its disk.
    raft.send(api.Message(type=api.MSG_APP_RESP, to=raft.id, index=index))


def broadcast_append(raft: Raft) -> None:
    """Send each follower its missing entries, or just the commit index if it has them all."""
    for node in raft.tracker.peer_ids(raft.id):
        send_append(raft, node, even_if_empty=True)


def send_append(raft: Raft, to: int, *, even_if_empty: bool) -> bool:
    """Send a follower its next entries, or a snapshot if they have been compacted.

    With `even_if_empty`, send an empty append even if too many appends are unacknowledged. If those
    were all lost, the follower's response gets replication going again.
    """
    progress = raft.tracker.progress[to]
    if progress.is_paused():
        return False
    log = raft.log
    previous = progress.next - 1
    entries: list[api.Entry] = []
    try:
        previous_term = log.term(previous)
        if progress.state is not ProgressState.REPLICATE or not progress.inflights.full():
            entries = log.entries_from(progress.next, raft.config.max_size_per_msg)
    except (Compacted, Unavailable):
        return _send_snapshot(raft, to, progress)
    if not entries and not even_if_empty:
        return False
    raft.send(
        api.Message(
            type=api.MSG_APP,
            to=to,
            index=previous,
            log_term=previous_term,
            entries=entries,
            commit=log.committed,
        )
    )
    progress.sent_entries(len(entries))
    progress.sent_commit = log.committed
    return True


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    """Send the newest snapshot if the follower is active."""
    if not progress.recent_active:
        return False
    snapshot = raft.log.unstable.snapshot or raft.log.storage.snapshot()
    assert snapshot.index, "the log is compacted, but there is no snapshot of what is gone"
    progress.become_snapshot(snapshot.index)
    raft.send(api.Message(type=api.MSG_SNAP, to=to, snapshot=snapshot))
    return True


def broadcast_heartbeat(raft: Raft) -> None:
    """Send a heartbeat to all followers. Their replies also confirm pending reads."""
    context = raft.reads.heartbeat_context()
    for node in raft.tracker.peer_ids(raft.id):
        progress = raft.tracker.progress[node]
        # Don't let a follower commit beyond the last entry that is known to match the leader's.
        commit = min(progress.match, raft.log.committed)
        raft.send(api.Message(type=api.MSG_HEARTBEAT, to=node, commit=commit, context=context))
        progress.sent_commit = commit
