"""Track the active configuration and each member's progress and vote."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.consensus.raft.progress import Inflights, Progress
from swarm.manager.core.consensus.raft.quorum import MajorityConfig, VoteResult


@dataclass(frozen=True, slots=True)
class TrackerConfig:
    """The voters and learners of a Raft group."""

    voters: MajorityConfig = field(default_factory=MajorityConfig)
    learners: frozenset[int] = frozenset()

    def conf_state(self) -> api.ConfState:
        return api.ConfState(voters=sorted(self.voters), learners=sorted(self.learners))


@dataclass(slots=True)
class ProgressTracker:
    """The configuration, replication progress and election votes of a Raft group."""

    config: TrackerConfig = field(default_factory=TrackerConfig)
    progress: dict[int, Progress] = field(default_factory=dict[int, Progress])
    votes: dict[int, bool] = field(default_factory=dict[int, bool])
    max_inflight: int = 256

    def new_inflights(self) -> Inflights:
        return Inflights(self.max_inflight)

    def committed(self) -> int:
        """Return the highest index that a quorum has acknowledged."""
        matches = {node: progress.match for node, progress in self.progress.items()}
        return self.config.voters.committed_index(matches)

    def quorum_active(self) -> bool:
        """Return True if a quorum has responded since the last check."""
        votes = {node: progress.recent_active for node, progress in self.progress.items()}
        return self.config.voters.vote_result(votes) is VoteResult.WON

    def record_vote(self, node: int, granted: bool) -> None:
        """Record a node's vote, unless it has already voted in this election."""
        self.votes.setdefault(node, granted)

    def vote_result(self) -> VoteResult:
        """Return the current outcome of the election, counting only voters."""
        return self.config.voters.vote_result(self.votes)

    def peer_ids(self, own: int) -> list[int]:
        """Return the ids of all other members, sorted to keep runs deterministic."""
        return sorted([node for node in self.progress if node != own])
