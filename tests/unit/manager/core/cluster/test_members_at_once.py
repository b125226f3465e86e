"""Membership changes are sent immediately instead of waiting for the next tick."""

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.state_machine import TICK_S
from tests.support.cores.managers import manager_node, new_core


def test_silent_learner_is_removed_without_extra_delay() -> None:
    core = new_core(api.Cluster(id="c"), manager_node("joiner"))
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
