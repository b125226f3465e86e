"""Managers' cores that are joined by a network and disks without any delay."""

import random
from collections import deque
from collections.abc import Iterable
from typing import TypeVar

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev
from swarm.manager.core.consensus.consensus import Timing, storage_from
from swarm.manager.core.state_machine import TICK_S, ManagerCore
from swarm.manager.core.store import RandomIds, Store
from swarm.manager.core.store.kinds import StoreObject
from swarm.manager.core.store.objects import wrap
from swarm.manager.core.store.snapshot import StoreImage

E = TypeVar("E")


def creation_of(*rows: StoreObject) -> api.Transaction:
    return api.Transaction(changes=[api.Change(create=wrap(row)) for row in rows])


def manager_node(node_id: str) -> api.Node:
    role = api.NODE_ROLE_MANAGER
    return api.Node(id=node_id, role=role, spec=api.NodeSpec(role=role))


def new_core(
    *rows: StoreObject, voters: Iterable[int] = (1,), raft_id: int = 1, timing: Timing | None = None
) -> ManagerCore:
    """Return a manager that has just started from a snapshot with these rows."""
    rng, store = random.Random(raft_id), Store()
    store.apply(1, 1, api.LogPayload(transactions=[creation_of(*rows)]))
    snapshot = api.Snapshot(index=1, term=1, conf_state=api.ConfState(voters=voters))
    return ManagerCore(
        raft_id=raft_id,
        storage=storage_from(snapshot, api.HardState(term=1, commit=1), []),
        store=store,
        rng=rng,
        ids=RandomIds(rng.getrandbits),
        nonce=b"12345678",
        timing=timing,
    )


class Managers:
    """The managers 1, 2 and 3 on the nodes m1, m2 and m3. Manager 1 leads at first."""

    def __init__(self, *rows: StoreObject, **cluster_spec: int) -> None:
        ids = (1, 2, 3)
        rows += (
            api.Cluster(id="c", spec=api.ClusterSpec(**cluster_spec)),
            *(manager_node(f"m{i}") for i in ids),
            *(api.Member(id=str(i), raft_id=i, node_id=f"m{i}") for i in ids),
        )
        self.cores = {i: new_core(*rows, voters=ids, raft_id=i) for i in ids}
        self.now = 1.0
        # These managers neither send nor receive.
        self.cut_off: set[int] = set()
        # The disk or the network never finishes these effects of these managers.
        self.stuck: set[tuple[int, type]] = set()
        self._effects: dict[int, list[fx.Effect]] = {i: [] for i in ids}
        self._image_by_index: dict[int, StoreImage] = {}
        self[1].consensus.node.campaign()
        self.handle(1, ev.Resume())
        self._effects = {i: [] for i in ids}

    def __getitem__(self, raft_id: int) -> ManagerCore:
        return self.cores[raft_id]

    @property
    def leaders(self) -> list[int]:
        return [raft_id for raft_id, core in self.cores.items() if core.is_leader_ready]

    def pop_effects(self, raft_id: int, kind: type[E]) -> list[E]:
        effects = self._effects[raft_id]
        self._effects[raft_id] = [effect for effect in effects if not isinstance(effect, kind)]
        return [effect for effect in effects if isinstance(effect, kind)]

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.now += TICK_S
            for raft_id in self.cores:
                self.handle(raft_id, ev.Tick())

    def handle(self, raft_id: int, *events: ev.Event) -> None:
        """Handle the events and all that follow from them. No time passes."""
        queue = deque([(raft_id, events)])
        while queue:
            source, batch = queue.popleft()
            effects = self[source].handle_all(batch, self.now, 10**18 + int(self.now * 1e9))
            self._effects[source] += effects
            queue += [
                (to, (event,))
                for effect in effects
                if (source, type(effect)) not in self.stuck
                for to, event in self._perform_effect(source, effect)
                if to == source or (to in self.cores and not {source, to} & self.cut_off)
            ]

    def _perform_effect(self, source: int, effect: fx.Effect) -> Iterable[tuple[int, ev.Event]]:
        match effect:
            case fx.Persist(must_sync=True):
                yield source, ev.Persisted(effect.number)
            case fx.Yield():
                yield source, ev.Resume()
            case fx.Send(messages):
                yield from ((message.to, ev.Received([message])) for message in messages)
            case fx.Relay(leader, batch):
                yield leader, ev.Relayed(batch)
            case fx.SaveSnapshot():
                self._image_by_index[effect.index] = effect.image
                yield source, ev.SnapshotSaved(effect.index)
            case fx.SendSnapshot(message) if message.to in self.cores:
                store = Store.from_image(self._image_by_index[message.snapshot.index])
                yield message.to, ev.SnapshotReceived(message, store)
                yield source, ev.SnapshotSent(message.to, ok=True)
