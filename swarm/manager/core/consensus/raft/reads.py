"""Linearizable reads with the ReadIndex protocol (Raft dissertation, section 6.4)."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.ready import ReadState
from swarm.manager.core.consensus.raft.replication import broadcast_heartbeat


def request_read(raft: Raft, request: api.Message) -> None:
    """Handle a read request on the leader.

    The request waits until an entry of the current term is committed, because a new leader's commit
    index may be outdated.
    """
    if not _may_answer(raft):
        raft.reads.held.append(request)
    else:
        _confirm_reads(raft, [request])


def confirm_held_reads(raft: Raft) -> None:
    if raft.reads.held and _may_answer(raft):
        held, raft.reads.held = raft.reads.held, []
        _confirm_reads(raft, held)


def _confirm_reads(raft: Raft, requests: list[api.Message]) -> None:
    for request in requests:
        raft.reads.add_request(request, raft.log.committed, raft.id)
    answer_confirmed_reads(raft)  # a sole voter doesn't need confirmation from other nodes
    if raft.reads.heartbeat_context():
        broadcast_heartbeat(raft)


def answer_confirmed_reads(raft: Raft) -> None:
    """Respond to the read requests for which a quorum has confirmed this node's leadership."""
    for request, index in raft.reads.pop_confirmed(raft.tracker.config.voters):
        _answer_read(raft, request, index)


def _may_answer(raft: Raft) -> bool:
    return raft.log.known_term(raft.log.committed) == raft.term


def _answer_read(raft: Raft, request: api.Message, index: int) -> None:
    if request.from_ in (NOBODY, raft.id):
        raft.read_states.append(ReadState(index, request.context))
    else:
        raft.send(
            api.Message(
                type=api.MSG_READ_INDEX_RESP, to=request.from_, index=index, context=request.context
            )
        )
