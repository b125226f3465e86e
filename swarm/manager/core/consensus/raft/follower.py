"""Message handling for followers and candidates (Raft, 5.3 and 7)."""

from __future__ import annotations

from collections.abc import Callable

from swarm import api
from swarm.manager.core.consensus.raft.election import (
    Campaign,
    handle_vote_response,
    start_campaign,
)
from swarm.manager.core.consensus.raft.membership import begin_restore
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import ReadState
from swarm.model.messages import copy_with


def step_candidate(raft: Raft, message: api.Message) -> None:
    if message.type in _FROM_LEADER:
        # Another node has won the election for this term.
        raft.become_follower(message.term, message.from_)
        _FROM_LEADER[message.type](raft, message)
    elif message.type in (api.MSG_VOTE_RESP, api.MSG_PRE_VOTE_RESP):
        handle_vote_response(raft, message)


def step_follower(raft: Raft, message: api.Message) -> None:
    kind = message.type
    if kind in _FROM_LEADER:
        raft.election_elapsed = 0
        raft.lead = message.from_
        _FROM_LEADER[kind](raft, message)
    elif kind == api.MSG_READ_INDEX:
        _forward_to_leader(raft, message)
    elif kind == api.MSG_READ_INDEX_RESP:
        raft.read_states.append(ReadState(message.index, message.context))
    elif kind == api.MSG_TIMEOUT_NOW:
        # Skip the pre-vote, because the leader itself requested this election.
        start_campaign(raft, Campaign.TRANSFER)


def _forward_to_leader(raft: Raft, message: api.Message) -> None:
    """Forward a read request to the leader, keeping its original sender.

    Drop a request that has come back to its sender. Otherwise it would loop between two nodes that
    each believe the other is the leader.
    """
    if raft.lead == NOBODY or (message.to == raft.id and message.from_ == raft.id):
        return
    raft.send(copy_with(message, to=raft.lead))


def _handle_append(raft: Raft, message: api.Message) -> None:
    log = raft.log
    if message.index < log.committed:
        # The message is outdated. Tell the leader that our logs already match up to our commit
        # index.
        raft.send(api.Message(type=api.MSG_APP_RESP, to=message.from_, index=log.committed))
        return
    last_new = log.maybe_append(message.index, message.log_term, message.entries, message.commit)
    if last_new is not None:
        raft.send(api.Message(type=api.MSG_APP_RESP, to=message.from_, index=last_new))
        return
    # Tell the leader the last index at which the two logs could match.
    hint, hint_term = log.find_conflict_by_term(
        min(message.index, log.last_index()), message.log_term
    )
    raft.send(
        api.Message(
            type=api.MSG_APP_RESP,
            to=message.from_,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def _handle_heartbeat(raft: Raft, message: api.Message) -> None:
    raft.log.commit_to(message.commit)
    raft.send(api.Message(type=api.MSG_HEARTBEAT_RESP, to=message.from_, context=message.context))


def _handle_snapshot(raft: Raft, message: api.Message) -> None:
    restored = _restore_snapshot(raft, message.snapshot)
    index = raft.log.last_index() if restored else raft.log.committed
    raft.send(api.Message(type=api.MSG_APP_RESP, to=message.from_, index=index))


def _restore_snapshot(raft: Raft, snapshot: api.Snapshot) -> bool:
    """Replace the log with the snapshot.

    Return False if the snapshot has nothing new. The snapshot's configuration needn't include this
    node, because later entries may add it.
    """
    if snapshot.index <= raft.log.committed:
        return False
    if raft.log.match_term(snapshot.index, snapshot.term):
        # The log already contains everything in the snapshot, so just advance the commit index.
        raft.log.commit_to(snapshot.index)
        return False
    begin_restore(raft, snapshot)
    return True


_FROM_LEADER: dict[int, Callable[[Raft, api.Message], None]] = {
    api.MSG_APP: _handle_append,
    api.MSG_HEARTBEAT: _handle_heartbeat,
    api.MSG_SNAP: _handle_snapshot,
}
