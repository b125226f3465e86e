"""Compares the quorum arithmetic with a brute-force implementation."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.manager.core.consensus.raft.quorum import MajorityConfig, VoteResult

IDS = st.integers(min_value=1, max_value=9)
CONFIGS = st.frozensets(IDS, min_size=1, max_size=7)
ACKS = st.dictionaries(IDS, st.integers(min_value=0, max_value=20))
VOTES = st.dictionaries(IDS, st.booleans())


def majorities(config: frozenset[int]) -> list[frozenset[int]]:
    return [
        frozenset(chosen)
        for size in range(len(config) + 1)
        for chosen in itertools.combinations(sorted(config), size)
        if 2 * size > len(config)
    ]


def slow_committed(config: frozenset[int], acked: dict[int, int]) -> int:
    """Find the highest index that a majority has acknowledged, by brute force."""
    return max(min(acked.get(node, 0) for node in majority) for majority in majorities(config))


def slow_vote(config: frozenset[int], votes: dict[int, bool]) -> VoteResult:
    if any(all(votes.get(node) is True for node in m) for m in majorities(config)):
        return VoteResult.WON
    if any(all(votes.get(node) is not False for node in m) for m in majorities(config)):
        return VoteResult.PENDING
    return VoteResult.LOST


@given(CONFIGS, ACKS)
def test_committed_index_is_the_highest_on_a_majority(config, acked):
    assert MajorityConfig(config).committed_index(acked) == slow_committed(config, acked)


@given(CONFIGS, VOTES)
def test_a_vote_is_won_lost_or_open_by_majorities(config, votes):
    assert MajorityConfig(config).vote_result(votes) is slow_vote(config, votes)


@given(CONFIGS, ACKS, VOTES)
def test_node_that_is_no_voter_is_ignored(config, acked, votes):
    voters = MajorityConfig(config)
    assert voters.committed_index({**acked, 99: 10**9}) == voters.committed_index(acked)
    assert voters.vote_result({**votes, 99: False}) is voters.vote_result(votes)


@pytest.mark.parametrize(
    ("voters", "acked", "expected"),
    [
        ([1], {}, 0),
        ([1], {1: 12}, 12),
        ([1, 2], {1: 12}, 0),
        ([1, 2], {1: 12, 2: 5}, 5),
        ([1, 2, 3], {1: 12, 2: 5}, 5),
        ([1, 2, 3], {1: 12, 2: 5, 3: 6}, 6),
        ([1, 2, 3, 4], {1: 101, 2: 104, 3: 103, 4: 103}, 103),
        ([1, 2, 3, 4, 5], {1: 101, 2: 104, 3: 103, 4: 103}, 103),
    ],
)
def test_known_indexes(voters, acked, expected):
    assert MajorityConfig(voters).committed_index(acked) == expected


@pytest.mark.parametrize(
    ("votes", "expected"),
    [
        ({}, VoteResult.PENDING),
        ({1: True, 2: False}, VoteResult.PENDING),
        ({1: True, 2: True, 3: False}, VoteResult.PENDING),
        ({1: True, 2: True}, VoteResult.PENDING),
        ({1: True, 2: True, 3: True}, VoteResult.WON),
        ({1: False, 2: False}, VoteResult.LOST),
    ],
)
def test_four_voters_need_three(votes, expected):
    assert MajorityConfig([1, 2, 3, 4]).vote_result(votes) is expected
