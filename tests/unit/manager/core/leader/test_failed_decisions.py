"""A manager survives all exceptions except those from Raft, the disk or the store."""

import random

import pytest

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.consensus.proposer import Proposer
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.leader.reconciler import Reconciler
from swarm.manager.core.store import RandomIds
from tests.support.cores.managers import new_core


def fail(*_: object) -> None:
    raise ValueError("Value out of range")


class Leader:
    """A single manager whose disk writes finish instantly."""

    def __init__(self) -> None:
        self.ids = RandomIds(random.Random(0).getrandbits)
        self.core = new_core(api.Cluster(id="c"))
        self.now = 1.0
        self.turn(ev.Tick())
        assert self.core.is_leader_ready

    def turn(self, event: ev.Event) -> list[fx.Effect]:
        """Handle an event and all follow-up events, and return the effects."""
        all_effects: list[fx.Effect] = []
        events: list[ev.Event] = [event]
        while events:
            effects = self.core.handle_all(events, self.now, 10**18)
            all_effects += effects
            events = [ev.Persisted(e.number) for e in effects if isinstance(e, fx.Persist)]
            events += [ev.Resume() for e in effects if isinstance(e, fx.Yield)]
        return all_effects

    def pass_time(self, seconds: float) -> list[fx.Notice]:
        effects: list[fx.Effect] = []
        for _ in range(int(seconds * 10)):
            self.now += 0.1
            effects += self.turn(ev.Tick())
        return [e for e in effects if isinstance(e, fx.Notice) and e.error is not None]

    def create(self, name: str) -> fx.Answer:
        spec = api.ServiceSpec()
        spec.annotations.name, spec.task.container.image = name, "nginx"
        spec.replicated.replicas = 1
        transaction = service.create(self.core.store, spec, self.ids, "user")
        effects = self.turn(ev.Propose(7, transaction))
        return next(effect for effect in effects if isinstance(effect, fx.Answer))


def test_decisions_are_retried_later_if_all_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    with monkeypatch.context() as planted:
        planted.setattr(Reconciler, "_run_orchestrators", fail)
        assert leader.create("web").result is not None, "users' changes are taken all the same"
        assert 2 <= len(leader.pass_time(60)) <= 7, "said less and less often"
    leader.pass_time(60)
    assert len(list(leader.core.store.tasks())) == 1


def test_failing_request_returns_its_error_to_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    with monkeypatch.context() as planted:
        planted.setattr(Proposer, "add", fail)
        assert "Value out of range" in leader.create("web").refused
    assert leader.create("web").result is not None


def test_exception_in_raft_ends_the_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    monkeypatch.setattr(Consensus, "tick", fail)
    with pytest.raises(ValueError, match="out of range"):
        leader.turn(ev.Tick())
