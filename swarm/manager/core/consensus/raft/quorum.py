"""Quorum arithmetic (Raft dissertation, 3.3)."""

from __future__ import annotations

import enum
from collections.abc import Mapping


class VoteResult(enum.Enum):
    PENDING = "pending"
    LOST = "lost"
    WON = "won"


class MajorityConfig(frozenset[int]):
    """A set of voter ids that decides by simple majority."""

    __slots__ = ()

    def committed_index(self, acked: Mapping[int, int]) -> int:
        """Return the largest index that a majority has acknowledged. Missing voters count as 0."""
        indexes = sorted([acked.get(voter, 0) for voter in self], reverse=True)
        return indexes[len(indexes) // 2]

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return the outcome of an election so far."""
        granted = missing = 0
        for voter in self:
            vote = votes.get(voter)
            if vote is None:
                missing += 1
            elif vote:
                granted += 1
        needed = len(self) // 2 + 1
        if granted >= needed:
            return VoteResult.WON
        return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST
