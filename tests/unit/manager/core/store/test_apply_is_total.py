"""Applying any transaction must return a result. An exception would crash every manager."""

from __future__ import annotations

from random import Random

import pytest
from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.store import Store
from swarm.manager.core.store.kinds import TABLES
from swarm.manager.core.store.objects import wrap
from tests.support.hostile.extreme_messages import ExtremeMessages, Transactions

SEEDS = 10
TRANSACTIONS = 40


def contents(store: Store) -> dict[int, dict[str, bytes]]:
    return {
        table: {key: serialised(row) for key, row in store._rows[table].items()} for table in TABLES
    }


def serialised(message: Message) -> bytes:
    return message.SerializeToString(deterministic=True)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_any_transaction_gets_a_result(seed: int) -> None:
    store = Store(check_mutation=True)
    some = Transactions(seed, store)
    accepted = 0
    for index in range(1, TRANSACTIONS + 1):
        payload, before = some.payload(), contents(store)
        applied = store.apply(index, 1, payload)
        assert len(applied.results) == len(payload.transactions)
        accepted += bool(applied.changes)
        if not applied.changes:
            assert contents(store) == before, "what is refused has no effect"
        store.check()
        restored = Store.restore(store.snapshot(index, 1, api.ConfState()).pieces())
        assert contents(restored) == contents(store)
    assert accepted > TRANSACTIONS / 5, "a test of refusals alone says little"


@pytest.mark.parametrize("seed", range(SEEDS))
def test_any_change_of_members_can_be_applied(seed: int) -> None:
    store, messages = Store(check_mutation=True), ExtremeMessages(Random(seed))
    for index in range(1, 40):
        change, state = messages.fill(api.ConfChange()), messages.fill(api.ConfState())
        if index % 2:
            change.context = serialised(messages.fill(api.MemberChange()))
        store.apply_member_change(index, change, state)
        store.check()


def test_result_of_an_accepted_transaction_is_ok() -> None:
    store = Store()
    applied = store.apply(1, 1, api.LogPayload(transactions=[api.Transaction()]))
    assert [result.code for result in applied.results] == [api.RESULT_OK]


def test_port_of_an_unknown_protocol_can_be_taken() -> None:
    store, port = Store(), api.PortConfig(published_port=80, protocol=99)  # type: ignore[arg-type]
    rows = [api.Service(id=name, name=name, ports=[port]) for name in "ab"]
    changes = [api.Change(create=wrap(row)) for row in rows]
    applied = store.apply(1, 1, api.LogPayload(transactions=[api.Transaction(changes=changes)]))
    assert applied.results[0].code == api.RESULT_PORT_TAKEN
