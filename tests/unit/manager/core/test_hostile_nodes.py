"""The cluster keeps accepting writes when an authenticated worker sends malicious messages."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import Timing
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store import RandomIds
from swarm.manager.core.store.objects import wrap
from swarm.model.limits import ENTRY_BYTES_MAX, TIME_NS_MAX
from tests.support.cores.managers import new_core
from tests.support.hostile.extreme_messages import described

NOW_NS = 1_800_000_000 * 10**9
WORKER = "w"
# This node is connected to a different manager.
ELSEWHERE = "e"
MIB = 1 << 20


class Leader:
    """A single manager with one connected worker."""

    def __init__(self, timing: Timing | None = None) -> None:
        self.ids = RandomIds(random.Random(0).getrandbits)
        worker = api.Node(id=WORKER)
        worker.status.state = api.NODE_STATE_READY
        self.core = new_core(api.Cluster(id="c"), worker, api.Node(id=ELSEWHERE), timing=timing)
        self.now = 1.0
        self.log_bytes = 0
        self.largest_entry = 0
        self.snapshots = 0
        self.notices: list[str] = []
        self.answers: dict[int, fx.Answer] = {}
        self.handle(ev.Tick())
        assert self.core.is_leader_ready
        self.handle(ev.SessionOpened("s", WORKER))
        self.says(api.AgentMessage(hello={}))  # type: ignore[arg-type]

    def handle(self, *events: ev.Event) -> None:
        """Handle the events and all follow-up events."""
        waiting = list(events)
        while waiting:
            effects = self.core.handle_all(waiting, self.now, NOW_NS + int(self.now * 1e9))
            waiting = list(self._performed(effects))

    def _performed(self, effects: Iterable[fx.Effect]) -> Iterable[ev.Event]:
        for effect in effects:
            match effect:
                case fx.Persist():
                    sizes = [len(entry.data) for entry in effect.entries]
                    self.log_bytes += sum(sizes)
                    self.largest_entry = max([self.largest_entry, *sizes])
                    yield ev.Persisted(effect.number)
                case fx.SaveSnapshot():
                    self.snapshots += 1
                    yield ev.SnapshotSaved(effect.index)
                case fx.Yield():
                    yield ev.Resume()
                case fx.Notice(text):
                    self.notices.append(text)
                case fx.Answer():
                    self.answers[effect.token] = effect
                case _:
                    pass

    def says(self, message: api.AgentMessage) -> None:
        self.handle(ev.SessionMessage("s", message))

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            self.now += 0.1
            self.handle(ev.Tick())

    def create(self, name: str, **restart: int) -> api.Task:
        """Create a service with one replica and return its task on the worker."""
        spec = api.ServiceSpec()
        spec.annotations.name = name
        spec.task.container.image = "nginx"
        for field, value in restart.items():
            setattr(spec.task.restart, field, value)
        change = service.create(self.core.store, spec, self.ids, "")
        self.handle(ev.Propose(len(self.answers) + 1, change))
        self.run(0.5)
        found = self.core.store.service_by_name(name)
        assert found is not None
        (task,) = self.core.store.tasks_of_service(found.id)
        assert task.node_id == WORKER
        return task


@pytest.fixture
def leader() -> Leader:
    return Leader()


def reported(task: api.Task, state: int, err: str = "", at_ns: int = 1) -> api.AgentMessage:
    update = api.TaskStatusUpdate(task_id=task.id)
    update.status.state = state  # type: ignore[assignment]
    update.status.timestamp_ns = at_ns
    update.status.err = err
    message = api.AgentMessage()
    message.statuses.updates.append(update)
    return message


def test_20_mib_in_a_label_or_an_error_make_no_large_entry(leader: Leader) -> None:
    task = leader.create("web")
    leader.says(described(20 * MIB))
    leader.says(reported(task, api.TASK_STATE_RUNNING, err="x" * 20 * MIB))
    leader.run(1)
    node, stored = leader.core.store.node(WORKER), leader.core.store.task(task.id)
    assert node is not None
    assert stored is not None
    assert node.description.hostname == "h0"
    assert stored.status.state == api.TASK_STATE_RUNNING
    assert leader.largest_entry < MIB
    assert len([text for text in leader.notices if WORKER in text]) == 1, "said once"


def test_relay_of_an_earlier_version_is_cut_too(leader: Leader) -> None:
    heard = api.NodeHeartbeat(node_id=ELSEWHERE, description=described(20 * MIB).description)
    leader.handle(ev.Relayed(api.RelayBatch(nodes=[heard])))
    leader.run(1)
    node = leader.core.store.node(ELSEWHERE)
    assert node is not None
    assert node.description.hostname == "h0"
    assert leader.largest_entry < MIB


def test_flapping_description_is_rate_limited(leader: Leader) -> None:
    before = leader.core.consensus.applied_index
    for number in range(1_000):
        leader.says(described(4_000, number))
        leader.now += 0.02
    assert leader.core.consensus.applied_index - before < 50
    for _ in range(10):
        leader.says(api.AgentMessage(heartbeat={}))  # type: ignore[arg-type]
        leader.run(1)
    node = leader.core.store.node(WORKER)
    assert node is not None
    assert node.description.hostname == "h999", "the latest arrives in the end"


def test_flapping_status_is_rate_limited(leader: Leader) -> None:
    task = leader.create("web")
    before = leader.core.consensus.applied_index
    for number in range(2_000):
        leader.says(reported(task, api.TASK_STATE_RUNNING, err=str(number), at_ns=number + 1))
        leader.now += 0.01
    assert leader.core.consensus.applied_index - before < 500
    leader.run(3)
    stored = leader.core.store.task(task.id)
    assert stored is not None
    assert stored.status.err == "1999", "the latest arrives in the end"


def test_repeated_deregistration_moves_few_tasks(leader: Leader) -> None:
    before = leader.core.consensus.applied_index
    for _ in range(500):
        leader.says(api.AgentMessage(goodbye={}))  # type: ignore[arg-type]
        leader.says(api.AgentMessage(heartbeat={}))  # type: ignore[arg-type]
        leader.now += 0.02
    assert leader.core.consensus.applied_index - before < 50


def test_overflowing_stored_delay_stops_no_manager(leader: Leader) -> None:
    """Such a delay can come from a backup."""
    task = leader.create("forever", delay_ns=2_200_000 * 3600 * 10**9)
    leader.says(reported(task, api.TASK_STATE_FAILED))
    leader.run(1)
    (following,) = leader.core.store.tasks()
    assert following.id != task.id
    assert following.start_after_ns == TIME_NS_MAX


def test_entry_that_peers_could_not_take_is_refused(leader: Leader) -> None:
    large = api.Transaction(changes=[api.Change(create=wrap(api.Node(id="x" * ENTRY_BYTES_MAX)))])
    leader.handle(ev.Propose(7, large))
    result = leader.answers[7].result
    assert result is not None
    assert result.rejected
    assert "The change is too large" in result.message
    leader.create("next")


def test_snapshot_is_also_triggered_by_log_size(leader: Leader) -> None:
    del leader
    small = Leader(Timing(snapshot_bytes=MIB, kept_bytes=MIB // 4))
    storage = small.core.consensus.storage
    for number in range(60):
        row = api.Node(id=f"n{number}")
        row.description.hostname = "x" * (100 << 10)
        small.handle(ev.Propose(number, api.Transaction(changes=[api.Change(create=wrap(row))])))
        kept = storage.size_between(storage.first_index() - 1, storage.last_index())
        assert kept < 2 * MIB
    assert small.snapshots >= 5


def test_new_data_path_is_stored_without_waiting() -> None:
    leader = Leader()
    leader.run(0.5)
    path = api.DataPath(address="192.0.2.1")
    leader.says(api.AgentMessage(description=api.NodeDescription(data_path=path)))
    leader.run(0.2)
    assert (leader.core.store.node(WORKER) or api.Node()).description.data_path == path
