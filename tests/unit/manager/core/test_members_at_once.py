"""Membership changes are sent immediately instead of waiting for the next tick."""

import random

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus import storage_from
from swarm.manager.core.state_machine import TICK_S, ManagerCore
from swarm.manager.core.store import RandomIds, Store
from swarm.manager.core.store.objects import wrap


def manager_node(node_id: str) -> api.Node:
    node = api.Node(id=node_id, role=api.NODE_ROLE_MANAGER)
    node.spec.role = api.NODE_ROLE_MANAGER
    return node


def test_silent_learner_is_removed_without_extra_delay() -> None:
    rng, store = random.Random(1), Store()
    rows = [api.Cluster(id="c"), manager_node("joiner")]
    changes = [api.Change(create=wrap(row)) for row in rows]
    store.apply(1, 1, api.LogPayload(transactions=[api.Transaction(changes=changes)]))
    snapshot = api.Snapshot(index=1, term=1, conf_state=api.ConfState(voters=[1]))
    core = ManagerCore(
        raft_id=1,
        storage=storage_from(snapshot, api.HardState(term=1, commit=1), []),
        store=store,
        rng=rng,
        ids=RandomIds(rng.getrandbits),
        nonce=b"12345678",
    )
    events: list[ev.Event] = [ev.Tick()]
    now, left_over = 1.0, 0

    def settle() -> None:
        nonlocal left_over
        while events:
            effects = core.handle(events.pop(), now, 10**18)
            goes_on = any(isinstance(effect, fx.Yield) for effect in effects)
            left_over += core.consensus.node.has_ready() and not goes_on
            events.extend(ev.Persisted(e.number) for e in effects if isinstance(e, fx.Persist))
            if goes_on:
                events.append(ev.Resume())

    settle()
    events.append(ev.JoinRaft(1, "joiner", "10.0.0.2:1", "10.0.0.2:2", raft_id=2))
    settle()
    assert list(core.consensus.conf_state.learners) == [2]
    while core.consensus.conf_state.learners:
        now += TICK_S
        assert now < 70
        events.append(ev.Tick())
        settle()
    assert not left_over
