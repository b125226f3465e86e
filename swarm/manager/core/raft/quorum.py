"""Quorum arithmetic for simple and joint configurations (Raft dissertation, 3.3 and 4.3)."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping

UNBOUNDED = 2**64 - 1
"""The commit index reported for an empty set of voters.

It is the largest possible index, so taking the minimum with another set's index ignores it.
"""


class VoteResult(enum.Enum):
    PENDING = "pending"
    LOST = "lost"
    WON = "won"


class MajorityConfig(frozenset[int]):
    """A set of voter ids that decides by simple majority."""

    __slots__ = ()

    def committed_index(self, acked: Mapping[int, int]) -> int:
        """Return the largest index that a majority has acknowledged.

        Missing voters count as 0. An empty configuration returns UNBOUNDED.
        """
        if not self:
            return UNBOUNDED
        indexes = sorted([acked.get(voter, 0) for voter in self], reverse=True)
        return indexes[len(indexes) // 2]

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return the outcome of an election so far. An election with no voters counts as won."""
        if not self:
            return VoteResult.WON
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

    def __str__(self) -> str:
        return f"({' '.join(str(voter) for voter in sorted(self))})"


class JointConfig:
    """The new (`incoming`) and old (`outgoing`) voters, which must each reach a majority.

    `outgoing` is empty except during a joint configuration change. The object is immutable.
    """

    __slots__ = ("incoming", "outgoing")

    def __init__(self, incoming: Iterable[int] = (), outgoing: Iterable[int] = ()) -> None:
        self.incoming = MajorityConfig(incoming)
        self.outgoing = MajorityConfig(outgoing)

    @property
    def joint(self) -> bool:
        return bool(self.outgoing)

    def ids(self) -> frozenset[int]:
        return self.incoming | self.outgoing if self.outgoing else self.incoming

    def committed_index(self, acked: Mapping[int, int]) -> int:
        """Return the largest index that both the old and the new majority have acknowledged."""
        committed = self.incoming.committed_index(acked)
        return min(committed, self.outgoing.committed_index(acked)) if self.outgoing else committed

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return the election's outcome. Winning needs a majority of both old and new voters."""
        halves = {self.incoming.vote_result(votes), self.outgoing.vote_result(votes)}
        if VoteResult.LOST in halves:
            return VoteResult.LOST
        return VoteResult.PENDING if VoteResult.PENDING in halves else VoteResult.WON

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, JointConfig):
            return NotImplemented
        return self.incoming == other.incoming and self.outgoing == other.outgoing

    def __hash__(self) -> int:
        return hash((self.incoming, self.outgoing))

    def __str__(self) -> str:
        return f"{self.incoming}&&{self.outgoing}" if self.outgoing else str(self.incoming)

    def __repr__(self) -> str:
        return f"JointConfig{self}"
