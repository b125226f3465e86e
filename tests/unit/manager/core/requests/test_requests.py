"""Tests for routing write requests and applying them exactly once."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from swarm import api
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.requests import requests
from swarm.manager.core.requests.requests import (
    ForwardToLeader,
    HandleLocally,
    NoLeader,
    RequestIds,
    Route,
)
from swarm.manager.core.store import Store
from tests.support.users import ROOT


def creation(task_id: str = "task") -> api.Transaction:
    return api.Transaction(changes=[api.Change(create=api.Object(task=api.Task(id=task_id)))])


def end_of(
    attempts: Generator[api.Transaction, api.Result, api.Result], result: api.Result
) -> api.Result:
    with pytest.raises(StopIteration) as stopped:
        attempts.send(result)
    return stopped.value.value


def apply(store: Store, transaction: api.Transaction) -> api.Result:
    payload = api.LogPayload(proposed_at_ns=1, transactions=[transaction])
    (result,) = store.apply(2, 1, payload).results
    return result


def test_the_same_request_makes_the_same_ids() -> None:
    first, again, other = RequestIds("a"), RequestIds("a"), RequestIds("b")
    made = [first.new(), first.new()]
    assert made == [again.new(), again.new()]
    assert len({*made, other.new()}) == 3


def test_each_attempt_has_its_own_id_until_one_succeeds() -> None:
    store = Store()
    attempts = requests.commit("r", lambda: store, creation, ROOT, 0)
    assert next(attempts).request_id == "r#0"
    assert attempts.send(api.Result(code=api.RESULT_VERSION)).request_id == "r#1"
    assert end_of(attempts, api.Result(code=api.RESULT_OK, store_version=7)).store_version == 7


def test_completed_request_is_answered_without_a_proposal() -> None:
    store = Store()
    result = apply(store, next(requests.commit("r", lambda: store, creation, ROOT, 0)))
    assert result.code == api.RESULT_OK
    with pytest.raises(StopIteration) as stopped:
        next(requests.commit("r", lambda: store, creation, ROOT, 0))
    assert stopped.value.value == result
    assert requests.earlier_success(store, "r") == result
    assert requests.earlier_success(store, "other") is None
    assert requests.earlier_success(store, "") is None


def missing() -> api.Transaction:
    raise InvalidRequest("service web not found", ErrorCode.NOT_FOUND)


def test_logged_rejection_survives_duplicate_request() -> None:
    store = Store()
    refused = requests.commit("r", lambda: store, missing, ROOT, 0)
    late_copy = next(requests.commit("r", lambda: store, creation, ROOT, 0))
    result = apply(store, next(refused))
    with pytest.raises(InvalidRequest, match="web not found") as raised:
        refused.send(result)
    assert raised.value.code is ErrorCode.NOT_FOUND
    assert apply(store, late_copy) == result
    assert list(store.tasks()) == []
    assert requests.earlier_success(store, "r") is None
    with pytest.raises(InvalidRequest, match="web not found"):
        next(requests.commit("r", lambda: store, creation, ROOT, 0))


def test_success_wins_over_rejection_of_duplicate() -> None:
    store = Store()
    first = next(requests.commit("r", lambda: store, creation, ROOT, 0))
    copy = requests.commit("r", lambda: store, missing, ROOT, 0)
    refusal = next(copy)
    done = apply(store, first)
    assert end_of(copy, apply(store, refusal)) == done


def test_invalid_request_is_rejected_without_a_proposal() -> None:
    def build() -> api.Transaction:
        raise InvalidRequest("invalid name")

    with pytest.raises(InvalidRequest, match="invalid name"):
        next(requests.commit("r", Store, build, ROOT, 0))


def test_retry_reads_the_current_store() -> None:
    stores = [Store()]
    attempts = requests.commit("r", lambda: stores[-1], creation, ROOT, 0)
    next(attempts)
    stores.append(Store())
    done = creation()
    done.request_id = "r#1"
    result = apply(stores[-1], done)
    assert end_of(attempts, api.Result(code=api.RESULT_VERSION)) == result


def test_too_many_conflicts_give_a_clear_error() -> None:
    attempts = requests.commit("r", Store, creation, ROOT, 0)
    conflict = api.Result(code=api.RESULT_VERSION, message="somebody else was faster")
    ids = [next(attempts).request_id]
    ids += [attempts.send(conflict).request_id for _ in range(4)]
    assert ids == [f"r#{number}" for number in range(5)]
    with pytest.raises(InvalidRequest, match="somebody else"):
        attempts.send(conflict)


def test_without_a_request_id_nothing_is_remembered() -> None:
    assert next(requests.commit("", Store, creation, ROOT, 0)).request_id == ""


def test_oversized_request_is_never_proposed() -> None:
    def build() -> api.Transaction:
        return api.Transaction(who="x" * (2 << 20))

    with pytest.raises(InvalidRequest):
        next(requests.commit("r", Store, build, ROOT, 0))


ROUTE = Route(forwarded=False, deadline=10.0)


def test_leader_handles_the_request_locally() -> None:
    assert ROUTE.next_step(leads=True, leader=1, myself=1, now=0.0) == HandleLocally()


def test_follower_forwards_with_the_remaining_timeout() -> None:
    assert ROUTE.next_step(leads=False, leader=2, myself=1, now=0.0) == ForwardToLeader(2, 5.0)
    assert ROUTE.next_step(leads=False, leader=2, myself=1, now=8.0) == ForwardToLeader(2, 2.0)
    assert ROUTE.next_step(leads=False, leader=2, myself=1, now=11.0) == ForwardToLeader(2, 0.1)


def test_request_is_not_forwarded_without_ready_leader() -> None:
    assert ROUTE.next_step(leads=False, leader=0, myself=1, now=0.0) == NoLeader()
    assert ROUTE.next_step(leads=False, leader=1, myself=1, now=0.0) == NoLeader()


def test_forwarded_request_takes_no_second_hop() -> None:
    passed_on = Route(forwarded=True, deadline=10.0)
    assert passed_on.next_step(leads=False, leader=2, myself=1, now=0.0) == NoLeader()
    assert not passed_on.should_retry(0.0)


def test_unknown_outcome_is_retried_until_the_deadline() -> None:
    assert ROUTE.should_retry(10.0)
    assert not ROUTE.should_retry(10.1)


def test_wait_for_silent_leader_ends_on_leader_change() -> None:
    assert requests.is_leader_replaced(asked=1, leader=2)
    assert not requests.is_leader_replaced(asked=1, leader=1)
    assert not requests.is_leader_replaced(asked=1, leader=0)
