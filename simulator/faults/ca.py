"""Rotates the cluster's root, and steals managers."""

from __future__ import annotations

from simulator.faults.disks import DiskFaults
from simulator.invariants import CheckedCluster
from simulator.workloads.client import Client
from simulator.world import control
from swarm import api
from swarm.manager.core.controlapi.cluster import ca, stolen
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import Ids, View
from swarm.model.cluster.ca import NewRoot


class CaFaults:
    def __init__(self, cluster: CheckedCluster, operator: Client, disks: DiskFaults) -> None:
        self._cluster = cluster
        self._operator = operator
        self._disks = disks
        self._rng = cluster.streams.of("roots")
        self.faults = {
            "root_rotation": (4.0, self._rotate_root),
            "stolen_manager": (4.0, self._steal_manager),
        }

    def _create_root(self, cluster: api.Cluster) -> NewRoot:
        root = b"%d" % (int(cluster.root_certificate_pem) + 1)
        key = b"<root key %d>" % self._cluster.new_number()
        return NewRoot(root, b"", key, "", "")

    def _rotate_root(self) -> control.Steps:
        def build(view: View, _ids: Ids, now_ns: int) -> api.Transaction:
            return ca.begin_rotation(view, self._create_root, "op", now_ns, force=False)

        # A manager that misses the rotation must delay its end.
        late = self._cluster.pick_manager(self._rng) if self._rng.random() < 0.3 else None
        if late is not None:
            late.machine.agent.crash()
        outcome = yield from self._operator.write("rotates the root", build)
        if late is not None:
            yield self._rng.uniform(0.5, 7.0)
            late.machine.start_agent()
        return isinstance(outcome, control.Done)

    def _steal_manager(self) -> control.Steps:
        """Remove a manager as stolen. It runs no more tasks, but keeps listening to Raft."""
        cluster = self._cluster
        hosts = [host for host in cluster.managers() if not host.machine.containers.store.folders]
        if self._disks.members_change or len(cluster.managers()) < 3 or not hosts:
            return False
        self._disks.members_change = True
        machine = self._rng.choice([*hosts, *(host for host in hosts if host.leads)]).machine
        cluster.note("fault", f"{machine.name} is stolen")
        machine.is_stolen = True
        machine.stop_tasks()
        request = api.RemoveStolenNodeRequest(reference=machine.name, abandon_volumes=True)
        keys = stolen.NewKeys(self._create_root, lambda _: "", "")

        def build(view: View, _ids: Ids, now_ns: int) -> api.Transaction:
            if view.node(machine.name) is None or ca.is_leaving(view, machine.name):
                raise FailedPrecondition("there is no next step")
            reachable = [host.raft_id for host in cluster.managers()]
            return stolen.next_step(view, request, reachable, keys, "op", now_ns)

        while machine.name in cluster.invariants.mirror.nodes:
            outcome = yield from self._operator.write(f"removes {machine.name} as stolen", build)
            yield 0.0 if isinstance(outcome, control.Done) else 0.2
        yield self._rng.uniform(0.0, 2.0)
        cluster.former_machines[machine.name] = cluster.machines.pop(machine.name)
        machine.power_off()
        self._disks.members_change = False
        return True
