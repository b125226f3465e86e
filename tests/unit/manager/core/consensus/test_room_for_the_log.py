"""A manager whose disk is full does not lead while another one can."""

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import Timing
from swarm.manager.core.state_machine import TICK_S
from swarm.manager.core.store.objects import deletion_of, wrap
from tests.support.cores.managers import new_core

ANSWERS = {
    api.MSG_PRE_VOTE: api.MSG_PRE_VOTE_RESP,
    api.MSG_VOTE: api.MSG_VOTE_RESP,
    api.MSG_APP: api.MSG_APP_RESP,
    api.MSG_HEARTBEAT: api.MSG_HEARTBEAT_RESP,
}


class OneOfThree:
    """One of three managers, with simulated peers that accept all its messages."""

    def __init__(self) -> None:
        self.core = new_core(api.Cluster(id="c"), voters=[1, 2, 3])
        self.now = 1.0
        # The (time, peer id) of each leadership transfer.
        self.heirs: list[tuple[float, int]] = []
        # These peers respond, but their logs don't advance.
        self.behind: set[int] = set()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.now += TICK_S
            self.handle(ev.Tick())

    def handle(self, event: ev.Event) -> None:
        for effect in self.core.handle(event, self.now, 10**18):
            if isinstance(effect, fx.Persist):
                self.handle(ev.Persisted(effect.number))
            elif isinstance(effect, fx.Send):
                for message in effect.messages:
                    self.answer(message)

    def answer(self, message: api.Message) -> None:
        if message.type == api.MSG_TIMEOUT_NOW:
            self.heirs.append((self.now, message.to))
        elif message.type in ANSWERS and not (message.entries and message.to in self.behind):
            answer = api.Message(
                type=ANSWERS[message.type], from_=message.to, to=1, term=message.term
            )
            answer.index = message.index + len(message.entries)
            answer.context = message.context
            self.handle(ev.Received([answer]))


def test_leader_with_full_disk_transfers_leadership() -> None:
    manager = OneOfThree()
    manager.handle(ev.DiskSpace(enough=False))
    manager.run(3.0)
    assert manager.heirs


def test_leader_with_disk_space_keeps_leadership() -> None:
    manager = OneOfThree()
    manager.run(3.0)
    assert manager.core.is_leader_ready
    assert not manager.heirs


def test_leadership_does_not_circle_if_all_disks_are_full() -> None:
    manager = OneOfThree()
    manager.handle(ev.DiskSpace(enough=False))
    manager.run(150.0)
    assert 2 <= len(manager.heirs) <= 3
    assert {transferee for _, transferee in manager.heirs} == {2, 3}, (
        "the first one may have none either"
    )


def test_lagging_peer_is_not_chosen_as_transferee() -> None:
    """Writes would be blocked while the lagging peer catches up."""
    manager = OneOfThree()
    manager.core.consensus.timing = Timing(kept_entries=0)
    manager.behind = {2}
    manager.run(3.0)
    manager.handle(ev.DiskSpace(enough=False))
    manager.run(2.0)
    manager.handle(ev.Resign())
    assert manager.heirs[-1] == (manager.now, 3)


def test_leader_with_full_disk_accepts_only_removals() -> None:
    manager = OneOfThree()
    manager.run(3.0)

    def refusals_of(change: api.Change) -> list[str]:
        request = ev.Propose(1, api.Transaction(changes=[change]))
        answers = manager.core.handle_all([ev.DiskSpace(enough=False), request], manager.now, 1)
        return [a.refused for a in answers if isinstance(a, fx.Answer) and "disk" in a.refused]

    assert refusals_of(api.Change(create=wrap(api.Service(id="s"))))
    assert not refusals_of(deletion_of(api.TABLE_SERVICE, "s", 1))
