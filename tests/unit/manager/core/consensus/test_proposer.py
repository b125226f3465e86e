"""Tests for group commit, which batches transactions but answers each one separately."""

from swarm import api
from swarm.manager.core.consensus.proposer import NOBODY, Proposer
from swarm.manager.core.effects import Answer
from swarm.manager.core.store.grouping import BATCH_BYTES_MAX, BATCH_CHANGES_MAX


def a_transaction(name: str, changes: int = 1) -> api.Transaction:
    return api.Transaction(request_id=name, changes=[api.Change(expected_version=1)] * changes)


def test_batch_shares_one_entry_with_separate_results() -> None:
    proposer = Proposer()
    for token in (1, 2, 3):
        assert proposer.add(token, a_transaction(str(token)))
    payload, tokens = proposer.next_batch(7)
    assert payload.proposed_at_ns == 7
    assert [t.request_id for t in payload.transactions] == ["1", "2", "3"]
    proposer.mark_proposed(10, tokens)
    taken = api.Result(code=api.RESULT_NAME_TAKEN)
    answers = proposer.on_applied(10, [api.Result(), taken, api.Result()])
    assert [(a.token, a.result.code if a.result else None) for a in answers] == [
        (1, api.RESULT_OK),
        (2, api.RESULT_NAME_TAKEN),
        (3, api.RESULT_OK),
    ]


def test_transactions_queue_while_entry_is_in_flight() -> None:
    proposer = Proposer()
    proposer.add(1, a_transaction("a"))
    proposer.mark_proposed(5, proposer.next_batch(0)[1])
    proposer.add(2, a_transaction("b"))
    proposer.add(3, a_transaction("c"))
    assert not proposer.wants_to_propose
    proposer.on_applied(5, [api.Result()])
    assert proposer.wants_to_propose
    assert proposer.next_batch(0)[1] == [2, 3]


def test_large_backlog_allows_a_few_entries_in_flight() -> None:
    proposer = Proposer()
    entries = 0
    while not entries or proposer.wants_to_propose:
        for token in range(100):
            proposer.add(token, a_transaction("a"))
        entries += 1
        proposer.mark_proposed(entries, proposer.next_batch(0)[1])
        proposer.add(1, a_transaction("b"))
        assert not proposer.wants_to_propose
        for token in range(100):
            proposer.add(token, a_transaction("c"))
    assert 1 < entries < 10


def test_batch_is_bounded_and_large_transaction_is_separate() -> None:
    proposer = Proposer()
    proposer.add(1, a_transaction("large", BATCH_CHANGES_MAX + 1))
    proposer.add(2, a_transaction("small"))
    proposer.add(3, a_transaction("x" * BATCH_BYTES_MAX))
    assert [proposer.next_batch(0)[1] for _ in range(3)] == [[1], [2], [3]]


def test_a_batch_that_raft_refuses_keeps_its_order() -> None:
    proposer = Proposer()
    proposer.add(1, a_transaction("a"))
    proposer.add(2, a_transaction("b"))
    proposer.put_back(*proposer.next_batch(0))
    proposer.add(3, a_transaction("c"))
    assert proposer.next_batch(0)[1] == [1, 2, 3]


def test_lost_leadership_answers_in_flight_and_queued() -> None:
    proposer = Proposer()
    proposer.add(1, a_transaction("under way"))
    proposer.add(NOBODY, a_transaction("a status under way"))
    proposer.mark_proposed(4, proposer.next_batch(0)[1])
    proposer.add(2, a_transaction("waiting"))
    proposer.add(NOBODY, a_transaction("a status"))
    unknown, refused = proposer.lost_leadership()
    assert unknown == Answer(1, None)
    assert refused.token == 2
    assert refused.refused
    assert not proposer.wants_to_propose
    assert proposer.on_applied(4, [api.Result()]) == []


def test_entry_of_another_proposer_answers_no_request() -> None:
    proposer = Proposer()
    proposer.add(1, a_transaction("a"))
    proposer.mark_proposed(4, proposer.next_batch(0)[1])
    assert proposer.on_applied(3, [api.Result()]) == []
    assert len(proposer.on_applied(4, [api.Result()])) == 1
