"""Backs up the cluster's state during a run, and tries to restore each backup at its end.

The other invariants assume that no committed write is lost, so the restore happens on a copy. The
marks come from the agents' own databases.
"""

from __future__ import annotations

from simulator.violation import Violation
from simulator.world import control
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.cluster import recovery
from swarm.manager.core.dispatcher.node_rows import NodeRows
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.scheduler.volume_affinity import affinity_of
from swarm.manager.core.store import Draft, Store, View
from swarm.manager.core.store.snapshot import StoreImage
from swarm.manager.core.volumes import records
from swarm.worker.core.state_machine import MARKS

_PERIOD_S = 1.0  # The simulated users abandon a volume within seconds.


class ClusterBackups:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._backups: list[StoreImage] = []

    def run(self, until: float) -> control.Steps:
        while self._cluster.loop.now < until:
            yield _PERIOD_S
            if (leader := self._cluster.leader()) is not None:
                self._backups.append(leader.store.snapshot(1, 1, api.ConfState()))

    def check_restores(self) -> None:
        """Raise Violation if a restored cluster would place a task on data that is abandoned."""
        leader = self._cluster.leader()
        assert leader is not None, "the cluster is at rest"
        abandoned = [
            row
            for row in leader.store.rows(api.VolumeRecord)
            if row.abandoned and records.holds_data(row) and leader.store.node(row.node_id)
        ]
        for backup in map(Store.from_image, self._backups if abandoned else ()):
            rows = filter(None, (backup.get(api.VolumeRecord, row.id) for row in abandoned))
            if outdated := list(filter(records.holds_data, rows)):
                _check_placement(self._restore(backup, leader.now_ns()), outdated)

    def _restore(self, store: Store, now_ns: int) -> View:
        manager = next(iter(store.nodes()))
        member = self._cluster.machine_of(manager.id).as_member(self._cluster.new_raft_id())
        recovery.new_cluster(store, index=1, term=1, member=member, node=manager, now_ns=now_ns)
        draft, rows = Draft(store), NodeRows(Quarantine())
        machines = self._cluster.former_machines | self._cluster.machines
        for node in store.nodes():
            machine = machines.get(node.id)  # A visiting node has none.
            stored = machine.agent.rows.get((MARKS, ""), b"") if machine else b""
            marks = api.VolumeMarks.FromString(stored)
            rows.record_heartbeat(api.NodeHeartbeat(node_id=node.id, volume_marks=marks))
        rows.write_rows(draft, (), now_ns)
        return draft


def _check_placement(view: View, outdated: list[api.VolumeRecord]) -> None:
    nodes = count_nodes(view)
    for task in view.tasks():
        affinity = affinity_of(view, nodes, task)
        if affinity is None:
            continue
        for row in outdated:
            if row.name in affinity.node_ids_by_volume and not affinity.why_unfit_on(row.node_id):
                raise Violation(
                    "a restored cluster starts no task on abandoned data",
                    f"{task.service_name} would start on {row.id}",
                )
