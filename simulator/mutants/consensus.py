"""Planted bugs in Raft elections, replication, commits and membership changes."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Mapping

from simulator.patching import Real, mutant
from simulator.world.disk import Disk
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.consensus.raft import RawNode, Ready, Role
from swarm.manager.core.consensus.raft.election import handle_vote_request
from swarm.manager.core.consensus.raft.log import RaftLog
from swarm.manager.core.consensus.raft.quorum import MajorityConfig, VoteResult
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft
from swarm.manager.core.consensus.raft.tracker import ProgressTracker


@mutant(Disk.persist)
def vote_without_fsync(real: Real, self: Disk, record: fx.Persist) -> None:
    """Plant a bug that reports the Raft term and vote as durable before they are synced."""
    real(self, record)
    if not record.entries and record.snapshot is None:
        self.call_later(0.0001, self.on_persisted, record.number)


@mutant(Disk.persist)
def ack_before_fsync(real: Real, self: Disk, record: fx.Persist) -> None:
    """Plant a bug that reports log entries as durable before they are synced to disk."""
    real(self, record)
    if record.entries:
        self.call_later(0.0001, self.on_persisted, record.number)


@mutant(RaftLog.maybe_commit)
def commit_old_term(real: Real, self: RaftLog, index: int, term: int) -> bool:
    """Plant a bug that commits an earlier term's entry as soon as a majority has it.

    See figure 8 of the Raft paper.
    """
    if index > self.committed:
        self.commit_to(index)
        return True
    return False


@mutant(MajorityConfig.committed_index)
def quorum_off_by_one(real: Real, self: MajorityConfig, acked: Mapping[int, int]) -> int:
    """Plant a bug that treats exactly half of the voters as a majority."""
    indexes = sorted((acked.get(voter, 0) for voter in self), reverse=True)
    return indexes[(len(indexes) - 1) // 2]


@mutant(MajorityConfig.vote_result, part_of="quorum-off-by-one")
def half_wins_election(real: Real, self: MajorityConfig, votes: Mapping[int, bool]) -> VoteResult:
    granted = sum(votes.get(voter, False) for voter in self)
    missing = sum(voter not in votes for voter in self)
    needed = (len(self) + 1) // 2
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


@mutant(Consensus.request_read)
def stale_reads(real: Real, self: Consensus, token: int) -> None:
    """Plant a bug that serves reads without confirming leadership with a quorum."""
    self._reads._confirmed.append((0, [token]))


@mutant(ProgressTracker.committed)
def learner_counts(real: Real, self: ProgressTracker) -> int:
    """Plant a bug that counts a learner's acknowledgement towards the quorum."""
    matches = sorted((p.match for p in self.progress.values()), reverse=True)
    voters = max(1, len(self.progress) - len(self.config.learners))
    return matches[voters // 2] if matches else 0


@mutant(RawNode.ready)
def counts_itself_early(real: Real, self: RawNode) -> Ready:
    """Plant a bug in which the leader counts its own unsynced entries towards the quorum."""
    raft = self.raft
    if raft.role is Role.LEADER and (own := raft.own_progress) is not None:
        own.maybe_update(raft.log.last_index())
    return real(self)


@mutant(handle_vote_request)
def pre_vote_clears_vote(real: Real, raft: Raft, message: api.Message) -> None:
    """Plant a bug in which a pre-vote request clears the vote (canonical/raft#196)."""
    real(raft, message)
    if message.type == api.MSG_PRE_VOTE:
        raft.vote = NOBODY


@mutant(Consensus._persist_ready)
def config_on_append(
    real: Real, self: Consensus, ready: Ready, now: float, out: list[fx.Effect]
) -> None:
    """Plant a bug that applies a membership change before it is committed."""
    real(self, ready, now, out)
    for entry in ready.entries:
        if entry.type == api.ENTRY_CONF_CHANGE:
            self.node.apply_conf_change(api.ConfChange.FromString(entry.data))
