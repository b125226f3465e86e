"""Linearizable reads share ReadIndex rounds and are never answered too early."""

from swarm.manager.core.consensus.reads import Reads

NONCE = b"8 bytes."


def test_many_reads_share_a_round() -> None:
    reads = Reads(NONCE)
    for token in (1, 2, 3):
        reads.add(token)
    context = reads.next_context()
    assert context is not None
    assert reads.next_context() is None
    reads.confirm_round(context, 7)
    assert reads.pop_ready(6) == []
    assert reads.pop_ready(7) == [1, 2, 3]
    assert reads.pop_ready(8) == []


def test_read_after_round_started_waits_for_next_round() -> None:
    reads = Reads(NONCE)
    reads.add(1)
    first = reads.next_context()
    reads.add(2)
    second = reads.next_context()
    assert first is not None
    assert second is not None
    assert first != second
    reads.confirm_round(first, 3)
    assert reads.pop_ready(10) == [1]
    reads.confirm_round(second, 4)
    assert reads.pop_ready(10) == [2]


def test_an_unanswered_round_is_asked_again_under_a_new_context() -> None:
    reads = Reads(NONCE)
    reads.add(1)
    lost = reads.next_context()
    for _ in range(11):
        reads.tick()
    again = reads.next_context()
    assert again is not None
    assert again != lost
    assert lost is not None
    reads.confirm_round(lost, 2)
    assert reads.pop_ready(10) == []
    reads.confirm_round(again, 3)
    assert reads.pop_ready(10) == [1]


def test_pending_rounds_are_retried_with_the_next_leader() -> None:
    reads = Reads(NONCE)
    reads.add(1)
    old = reads.next_context()
    reads.lost_leader()
    assert old is not None
    reads.confirm_round(old, 1)
    assert reads.pop_ready(10) == []
    assert reads.next_context() is not None
