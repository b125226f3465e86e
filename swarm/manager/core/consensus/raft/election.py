"""Leader election (Raft, 5.2 and 5.4.1, and the dissertation, 4.2.3 and 9.6)."""

from __future__ import annotations

import enum

from swarm import api
from swarm.manager.core.consensus.raft.quorum import VoteResult
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import Role
from swarm.manager.core.consensus.raft.replication import append_entry, broadcast_append

CAMPAIGN_TRANSFER = b"CampaignTransfer"
"""Marks vote requests from a leadership transfer, which may depose a healthy leader."""

_RESPONSES = {api.MSG_VOTE: api.MSG_VOTE_RESP, api.MSG_PRE_VOTE: api.MSG_PRE_VOTE_RESP}


class Campaign(enum.Enum):
    PRE_ELECTION = "pre-election"
    ELECTION = "election"
    TRANSFER = "transfer"


def start_campaign(raft: Raft, kind: Campaign) -> None:
    """Request votes from the other members if this node is eligible to start an election."""
    if raft.role is not Role.LEADER and raft.promotable() and not _has_unapplied_change(raft):
        _request_votes(raft, kind)


def _has_unapplied_change(raft: Raft) -> bool:
    """Return True if a committed configuration change hasn't been applied yet.

    Campaigning with the old configuration could elect a second leader (etcd-io/etcd issue 7625).
    """
    log = raft.log
    lo, hi = log.applied + 1, log.committed + 1
    while lo < hi:
        page = log.slice(lo, hi, raft.config.max_size_per_msg)
        if any(entry.type == api.ENTRY_CONF_CHANGE for entry in page):
            return True
        lo += len(page)
    return False


def _request_votes(raft: Raft, kind: Campaign) -> None:
    if kind is Campaign.PRE_ELECTION:
        raft.become_pre_candidate()
        request, response, term = api.MSG_PRE_VOTE, api.MSG_PRE_VOTE_RESP, raft.term + 1
    else:
        raft.become_candidate()
        request, response, term = api.MSG_VOTE, api.MSG_VOTE_RESP, raft.term
    last_index, last_term = raft.log.last_index(), raft.log.last_term()
    context = CAMPAIGN_TRANSFER if kind is Campaign.TRANSFER else b""
    for node in sorted(raft.tracker.config.voters):
        if node == raft.id:
            raft.send(api.Message(type=response, to=node, term=term))
        else:
            raft.send(
                api.Message(
                    type=request,
                    to=node,
                    term=term,
                    index=last_index,
                    log_term=last_term,
                    context=context,
                )
            )


def handle_vote_request(raft: Raft, message: api.Message) -> None:
    """Grant or reject a vote or pre-vote.

    Learners vote too, because they may have been promoted without knowing it yet.
    """
    pre_vote = message.type == api.MSG_PRE_VOTE
    may_vote = (
        raft.vote == message.from_
        or (raft.vote == NOBODY and raft.lead == NOBODY)
        or (pre_vote and message.term > raft.term)
    )
    if not may_vote or not raft.log.up_to_date(message.index, message.log_term):
        reject_vote(raft, message)
        return
    # Respond with the request's term. In a pre-vote, it differs from this node's own term.
    raft.send(api.Message(type=_RESPONSES[message.type], to=message.from_, term=message.term))
    if not pre_vote:
        raft.election_elapsed = 0
        raft.vote = message.from_


def reject_vote(raft: Raft, message: api.Message) -> None:
    """Reject a vote request, and include this node's commit index as raft-rs does.

    The index lets the candidate learn that a member's removal was committed. Otherwise it could
    wait forever for the vote of a removed member whose log is longer.
    """
    committed = raft.log.committed
    hint = (committed, raft.log.known_term(committed))
    raft.send(
        api.Message(
            type=_RESPONSES[message.type],
            to=message.from_,
            term=raft.term,
            reject=True,
            context=b"".join(number.to_bytes(8, "big") for number in hint),
        )
    )


def learn_commit(raft: Raft, rejection: api.Message) -> None:
    """Adopt the commit index from a vote rejection if the log has the matching entry.

    This is safe in any term. If the newly committed entries include a membership change, the
    candidate becomes a follower and campaigns again later with the new members.
    """
    context = rejection.context
    if raft.role is Role.LEADER or len(context) != 16:
        return
    index, term = int.from_bytes(context[:8], "big"), int.from_bytes(context[8:], "big")
    learned = raft.log.maybe_commit(index, term)
    if learned and raft.role is not Role.FOLLOWER and _has_unapplied_change(raft):
        raft.become_follower(raft.term, NOBODY)


def handle_vote_response(raft: Raft, message: api.Message) -> None:
    """Count a vote or pre-vote, ignoring responses from the other phase of the election."""
    pre_candidate = raft.role is Role.PRE_CANDIDATE
    if message.type != (api.MSG_PRE_VOTE_RESP if pre_candidate else api.MSG_VOTE_RESP):
        return
    raft.tracker.record_vote(message.from_, not message.reject)
    result = raft.tracker.vote_result()
    if result is VoteResult.LOST:
        raft.become_follower(raft.term, NOBODY)
    elif result is VoteResult.WON:
        if pre_candidate:
            _request_votes(raft, Campaign.ELECTION)
        elif raft.id in raft.tracker.votes:
            _start_leading(raft)
        # A candidate with a majority still waits until its own vote is on disk. Otherwise it could
        # crash, forget the term, and win the same term again with a different log.


def _start_leading(raft: Raft) -> None:
    raft.become_leader()
    # A new leader's log may contain an unapplied membership change, so block further changes until
    # the whole log is applied. Changes take effect only once committed, so we don't also need to
    # wait for a commit in this term (Ongaro, raft-dev 2015).
    raft.pending_conf_index = raft.log.last_index()
    # A leader can commit older entries only together with an entry of its own term (Raft, 8).
    append_entry(raft, api.Entry())
    broadcast_append(raft)
