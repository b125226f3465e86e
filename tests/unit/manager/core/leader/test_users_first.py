"""User writes take priority over reconciler passes, but can't starve them."""

import random

import pytest

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store import RandomIds
from tests.support.cores.managers import new_core


class Leader:
    """A single manager whose disk writes finish only when `persist` is called."""

    def __init__(self) -> None:
        self.ids = RandomIds(random.Random(0).getrandbits)
        self.core = new_core(api.Cluster(id="c"))
        self.now = 1.0
        self.unwritten: list[int] = []
        # Records whether the manager accepted writes each time it announced its leadership.
        self.took_changes: list[bool] = []
        self.settle(self.turn(ev.Tick()))
        assert self.core.is_leader_ready

    def turn(self, *events: ev.Event) -> list[fx.Effect]:
        effects = self.core.handle_all(events, self.now, 10**18)
        self.unwritten += [e.number for e in effects if isinstance(e, fx.Persist)]
        for effect in effects:
            if isinstance(effect, fx.RoleChanged) and effect.leading:
                self.took_changes.append(self.core.is_leader_ready)
        return effects

    def persist(self) -> list[fx.Effect]:
        number, self.unwritten = max(self.unwritten), []
        return self.turn(ev.Persisted(number))

    def settle(self, effects: list[fx.Effect]) -> None:
        """Complete disk writes and resume the manager until it is idle."""
        while self.unwritten or any(isinstance(e, fx.Yield) for e in effects):
            effects = self.persist() if self.unwritten else self.turn(ev.Resume())

    def create(self, name: str, token: int) -> list[fx.Effect]:
        spec = api.ServiceSpec()
        spec.annotations.name = name
        spec.task.container.image = "nginx"
        spec.replicated.replicas = 2
        return self.turn(ev.Propose(token, service.create(self.core.store, spec, self.ids, "")))

    @property
    def tasks(self) -> int:
        return len(list(self.core.store.tasks()))


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_leader_is_announced_only_when_it_accepts_changes(leader: Leader) -> None:
    """An earlier announcement would make waiting clients fail and retry 100 ms later."""
    assert leader.took_changes == [True]


@pytest.mark.parametrize("disk_s", [0.001, 0.02])
def test_answer_is_sent_before_the_reconciler_runs(leader: Leader, disk_s: float) -> None:
    leader.create("web", token=7)
    leader.now += disk_s
    answered = leader.persist()
    assert [e.token for e in answered if isinstance(e, fx.Answer)] == [7]
    assert not any(e.entries for e in answered if isinstance(e, fx.Persist)), (
        "it was the reconciler's"
    )
    assert any(isinstance(e, fx.Yield) for e in answered)
    leader.settle(answered)
    assert leader.tasks == 2


def test_constant_writes_do_not_starve_the_reconciler(leader: Leader) -> None:
    for number in range(20):
        leader.create(f"web{number}", token=number + 1)
        # This keeps a user write pending at all times.
        leader.turn(ev.Propose(100 + number, api.Transaction()))
        leader.persist()
        leader.now += 0.001
    assert leader.tasks
