"""Tests for when a manager takes snapshots."""

from __future__ import annotations

import random

from swarm import api
from swarm.manager.core.consensus.consensus import Consensus, storage_from
from swarm.manager.core.controlapi.cluster import cluster
from swarm.manager.core.effects import Effect, Persist, SaveSnapshot
from swarm.manager.core.store import Store

_ME = 1


class Lone:
    """A single-member Raft group whose disk writes finish instantly."""

    def __init__(self, snapshot_interval: int) -> None:
        conf_state = api.ConfState(voters=[_ME])
        store = Store()
        begin = cluster.bootstrap(
            cluster_id="c",
            spec=cluster.spec_with_defaults(api.ClusterSpec(snapshot_interval=snapshot_interval)),
            root_certificate_pem=b"root",
            secrets=api.ClusterSecrets(),
            node_id="n1",
            description=api.NodeDescription(hostname="n1"),
            availability=api.NODE_AVAILABILITY_ACTIVE,
            address="127.0.0.1",
            member=api.Member(id=str(_ME), raft_id=_ME, node_id="n1"),
            now_ns=1,
        )
        (result,) = store.apply(1, 1, api.LogPayload(transactions=[begin])).results
        assert result.code == api.RESULT_OK
        snapshot = api.Snapshot(index=1, term=1, conf_state=conf_state)
        storage = storage_from(snapshot, api.HardState(term=1, commit=1), [])
        self.consensus = Consensus(_ME, storage, store, random.Random(1), b"nonce000")
        self.saved: list[int] = []
        # The number of older snapshots that each save was told to keep.
        self.older: list[int] = []
        while not self.consensus.is_leader_ready:
            self.consensus.tick(0.0, 0.1)
            self.settle()

    def settle(self) -> None:
        effects: list[Effect] = []
        while self.consensus.node.has_ready():
            self.consensus.process_readys(0.0, effects)
            for effect in [*effects]:
                effects.remove(effect)
                if isinstance(effect, Persist):
                    self.consensus.on_persisted(effect.number, effects)
                elif isinstance(effect, SaveSnapshot):
                    self.saved.append(effect.index)
                    self.older.append(effect.older)
                    self.consensus.on_snapshot_saved(effect.index, effects)

    def write(self, transaction: api.Transaction | None = None) -> None:
        payload = api.LogPayload(transactions=[transaction or api.Transaction()])
        assert self.consensus.propose(payload.SerializeToString())
        self.settle()

    def change_interval(self, interval: int, max_snapshots: int = 0, kept: int = 0) -> None:
        store = self.consensus.store
        row = store.cluster()
        assert row is not None
        spec = api.ClusterSpec()
        spec.CopyFrom(row.spec)
        spec.snapshot_interval = interval
        spec.max_snapshots = max_snapshots
        spec.slow_follower_entries = kept
        self.write(cluster.update(store, row.meta.version, spec, "who"))


def test_snapshots_follow_the_cluster_interval() -> None:
    lone = Lone(snapshot_interval=4)
    for _ in range(12):
        lone.write()
    assert lone.saved == [5, 9, 13]


def test_cluster_setting_limits_old_snapshots() -> None:
    lone = Lone(snapshot_interval=4)
    for _ in range(4):
        lone.write()
    lone.change_interval(4, max_snapshots=7)
    for _ in range(4):
        lone.write()
    assert lone.older == [0, 7]


def test_new_snapshot_interval_applies_once_set() -> None:
    lone = Lone(snapshot_interval=1000)
    for _ in range(12):
        lone.write()
    assert lone.saved == []
    lone.change_interval(4)
    for _ in range(7):
        lone.write()
    first = lone.consensus.applied_index - 7
    assert lone.saved == [first, first + 4]


def test_configured_entries_are_kept_for_slow_followers() -> None:
    lone = Lone(snapshot_interval=10)
    lone.change_interval(10, kept=3)
    for _ in range(10):
        lone.write()
    assert lone.saved == [11]
    assert lone.consensus.storage.first_index() == 9
