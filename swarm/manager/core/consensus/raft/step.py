"""The entry point for ticks and messages, which checks terms and dispatches by role."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft import election
from swarm.manager.core.consensus.raft.follower import step_candidate, step_follower
from swarm.manager.core.consensus.raft.leader import check_quorum, step_leader
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import Role
from swarm.manager.core.consensus.raft.replication import broadcast_heartbeat

_VOTE_REQUESTS = (api.MSG_VOTE, api.MSG_PRE_VOTE)
_VOTE_RESPONSES = (api.MSG_VOTE_RESP, api.MSG_PRE_VOTE_RESP)
_FROM_LEADER = (api.MSG_APP, api.MSG_HEARTBEAT, api.MSG_SNAP)


def step(raft: Raft, message: api.Message) -> None:
    """Handle a message from a peer, or one that this node has addressed to itself."""
    if message.type in _VOTE_RESPONSES and message.reject:
        election.learn_commit(raft, message)
    if message.type != api.MSG_READ_INDEX:  # a read request has no term
        if message.term > raft.term:
            if not _handle_higher_term(raft, message):
                return
        elif message.term < raft.term:
            _answer_lower_term(raft, message)
            return
    if message.type in _VOTE_REQUESTS:
        election.handle_vote_request(raft, message)
    elif raft.role is Role.LEADER:
        step_leader(raft, message)
    elif raft.role is Role.FOLLOWER:
        step_follower(raft, message)
    else:
        step_candidate(raft, message)


def _handle_higher_term(raft: Raft, message: api.Message) -> bool:
    """Handle a message with a higher term than ours. Return False if it should be ignored."""
    kind = message.type
    if kind in _VOTE_REQUESTS and message.context != election.CAMPAIGN_TRANSFER and raft.in_lease():
        return False
    if kind == api.MSG_PRE_VOTE or (kind == api.MSG_PRE_VOTE_RESP and not message.reject):
        return True  # a pre-vote refers to a future term and doesn't change ours
    raft.become_follower(message.term, message.from_ if kind in _FROM_LEADER else NOBODY)
    return True


def _answer_lower_term(raft: Raft, message: api.Message) -> None:
    """Respond to a message from an older term if the sender needs to learn the current term."""
    if message.type == api.MSG_PRE_VOTE:
        election.reject_vote(raft, message)
    elif message.type in (api.MSG_APP, api.MSG_HEARTBEAT):
        # Tell the outdated leader about our higher term. Because of leases and pre-votes, it
        # wouldn't learn the term from our vote requests, and we would ignore each other forever.
        raft.send(api.Message(type=api.MSG_APP_RESP, to=message.from_))


def tick(raft: Raft) -> None:
    """Advance the election and heartbeat timers by one tick."""
    raft.election_elapsed += 1
    if raft.role is Role.LEADER:
        _tick_leader(raft)
    elif raft.election_elapsed >= raft.randomized_election_timeout and raft.promotable():
        raft.election_elapsed = 0
        election.start_campaign(raft, election.Campaign.PRE_ELECTION)


def _tick_leader(raft: Raft) -> None:
    raft.heartbeat_elapsed += 1
    if raft.election_elapsed >= raft.config.election_tick:
        raft.election_elapsed = 0
        check_quorum(raft)
        raft.lead_transferee = NOBODY  # any leadership transfer has now timed out
    if raft.role is Role.LEADER and raft.heartbeat_elapsed >= raft.config.heartbeat_tick:
        raft.heartbeat_elapsed = 0
        broadcast_heartbeat(raft)
