"""Faults that affect the routers of overlay networks."""

from __future__ import annotations

from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.loop import Wait
from swarm import api
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.store import Ids, View
from swarm.model.networks.networks import DEFAULT_DATA_PATH_PORT
from swarm.worker.core.network.reservations import Published


class RouterFaults:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("router faults")
        self._visitor_count = 0
        self._build_count = 0
        # Maps each fault's name to its mean interval in seconds and the function that injects it.
        self.faults = {
            "failed_steps": (2.0, self._fail_steps),
            "interrupted_steps": (3.0, self._interrupt_steps),
            "deleted_facts": (2.0, self._delete_facts),
            "visiting_node": (3.0, self._join_and_remove_node),
            "machine_ports": (3.0, self._use_ports),
            "builds": (2.0, self._build_image),
        }

    def _fail_steps(self) -> control.Steps:
        router = self._cluster.pick_machine(self._rng).router
        router.failure_rate = self._rng.choice((0.1, 0.5, 1.0))
        yield self._rng.uniform(0.2, 3.0)
        router.failure_rate = 0.0

    def _interrupt_steps(self) -> control.Steps:
        """Crash an agent in the middle of updating its node's routes and nftables entries."""
        machine = self._cluster.pick_machine(self._rng)
        yield Wait(machine.router.watch_next_step(), 2.0)
        machine.agent.crash()
        yield self._rng.uniform(0.05, 2.0)
        machine.start_agent()

    def _delete_facts(self) -> control.Steps:
        """Delete random routes and nftables entries on a node, often during a router update."""
        router = self._cluster.pick_machine(self._rng).router
        yield Wait(router.watch_next_step(), 0.5)
        router.delete_random_facts()

    def _use_ports(self) -> control.Steps:
        """Let a machine's programs open some of the published ports, and close all others."""
        machine = self._cluster.pick_machine(self._rng)
        ports = (port for row in machine.agent.routes.services.values() for port in row.ports)
        used = (Published.of(port) for port in ports if self._rng.random() < 0.5)
        machine.router.use_ports(frozenset(used))
        yield 0.0

    def _build_image(self) -> control.Steps:
        """Link an image build to a node's router for a while."""
        self._build_count += 1
        router, build_id = self._cluster.pick_machine(self._rng).router, f"build{self._build_count}"
        router.start_build(build_id)
        yield self._rng.uniform(0.0, 3.0)
        router.end_build(build_id)

    def _join_and_remove_node(self) -> control.Steps:
        """Add a drained node whose agent never connects, and remove it again."""
        self._visitor_count += 1
        name, address = f"visitor{self._visitor_count}", f"198.51.100.{self._visitor_count}"
        path = api.DataPath(address=address, port=DEFAULT_DATA_PATH_PORT, mtu=1500, machine=name)
        path.wireguard_key = self._rng.randbytes(32)
        description = api.NodeDescription(hostname=name, data_path=path)

        def join_node(view: View, _ids: Ids, now_ns: int) -> api.Transaction:
            role, drained = api.NODE_ROLE_WORKER, api.NODE_AVAILABILITY_DRAIN
            return node.join(view, name, role, description, drained, address, now_ns)

        def remove_node(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            return node.remove(view, name, force=True, who=name)

        caller = control.Caller(self._cluster, name, self._rng, timeout_s=10.0)
        for request in (
            control.Change(f"join.{name}", join_node),
            control.Change(f"remove.{name}", remove_node, removes=True),
        ):
            while isinstance((yield from caller.write(request)), control.NotKnown):
                pass
            yield self._rng.uniform(0.0, 1.0)
