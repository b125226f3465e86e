"""A simulated machine with a clock, an agent, a router, containers and possibly a manager.

Like a real node, it renews its certificate when its role changes and then starts or stops its
manager.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import TYPE_CHECKING

from simulator.world import control
from simulator.world.agent_host import AgentHost
from simulator.world.containers import Containers
from simulator.world.disk import Disk
from simulator.world.images import Images
from simulator.world.loop import Clock, Wait, spawn
from simulator.world.manager_host import ManagerHost
from simulator.world.routers import Router
from swarm import api
from swarm.manager.core import events as ev
from swarm.manager.core.controlapi.cluster.node import join, new_node
from swarm.manager.core.store import View
from swarm.model.cluster.ca import root_id_of, trusted_roots
from swarm.model.messages import copy_with
from swarm.model.nodes.host_access import KINDS
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.worker.core import events as agent_events

if TYPE_CHECKING:
    from simulator.world.cluster import Cluster

# Every simulated machine has these addresses.
ADDRESSES = ("192.0.2.1", "192.0.2.2")
# All machines are in this subnet, as in many clouds. It covers the start of the address pool.
MACHINE_ROUTE = "10.0.0.0/16"
# Constraints refer to this node label and its values.
ZONE = "zone"
ZONES = ("a", "b")
# Each node has enough GPUs for the services that remain at the end of a run.
_GPUS = ("g0", "g1", "g2", "g3")
_RETRY_S = 0.5
# This share of the machines has no btrfs, even if the others have.
_POOL_LACKS = 0.1


@dataclass(frozen=True, slots=True)
class _Admitted:
    members: Sequence[api.Member]


class Machine:
    """A simulated node. `name` serves as its node ID, hostname and address."""

    def __init__(
        self, cluster: Cluster, name: str, role: api.NodeRole.ValueType, clock: Clock
    ) -> None:
        self.cluster = cluster
        self.name = name
        # The role in the node's certificate, which can lag behind the role in the store.
        self.role: api.NodeRole.ValueType = role
        # The roots that the node trusts. The first has issued its certificate.
        self.roots = cluster.observer.committed_roots()
        # A stolen machine's agent never starts again.
        self.is_stolen = False
        self.clock = clock
        self.known_managers: Sequence[str] = ()
        self.manager: ManagerHost | None = None
        self.whole = api.Resources(
            nano_cpus=cluster.scenario.nano_cpus,
            memory_bytes=cluster.scenario.memory_bytes,
            generic=_gpus_of(len(cluster.machines)),
        )
        # The resources that the agent will detect the next time it starts.
        self.resources = self.whole
        # The machine's `--allow` setting. The agent reads it when it starts or reloads.
        self.allowed: tuple[str, ...] = KINDS if cluster.scenario.has_host_access else ()
        self.description = api.NodeDescription(
            hostname=name,
            platform=api.Platform(architecture="x86_64", os="linux"),
            resources=self.whole,
            engine=api.EngineDescription(feature_level=cluster.scenario.feature_level),
            routes=[MACHINE_ROUTE],
            root_ids=map(root_id_of, self.roots),
        )
        if "users" in cluster.scenario.workloads and len(cluster.machines) == 1:
            self.description.engine.runtime = PROCESS_RUNTIME
        if cluster.scenario.has_images:
            self.description.images.address = name
        self.images = Images(self)
        self.router = Router(self)
        self.containers = Containers(
            cluster.loop,
            cluster.streams.of(f"containers/{name}"),
            cluster.behaviour,
            cluster.starts,
            name,
            self.router,
            cluster.observer.on_container_start,
        )
        is_lacking = cluster.streams.of(f"pools/{name}").random() < _POOL_LACKS
        self.containers.store.has_pool = cluster.scenario.has_pools and not is_lacking
        self.agent = AgentHost(cluster, self, self.containers)
        # Neither the agent nor the manager can start while the power is off.
        self.powered = True
        self._changing_role = self._role_dirty = False

    @property
    def address(self) -> str:
        return f"{self.name}:2378"

    def as_member(self, raft_id: int) -> api.Member:
        return api.Member(
            id=str(raft_id),
            raft_id=raft_id,
            node_id=self.name,
            address=self.address,
            join_address=self.address,
        )

    def as_node(self, role: api.NodeRole.ValueType, now_ns: int) -> api.Node:
        active = api.NODE_AVAILABILITY_ACTIVE
        return new_node(self.name, role, self.description, active, self.name, now_ns)

    def begin_manager(self, raft_id: int, disk: Disk, known: Sequence[api.Member] = ()) -> None:
        self.manager = ManagerHost(self.cluster, self, raft_id, disk)
        self.manager.start(known)
        if not self.powered:
            self.manager.crash()

    def start_agent(self) -> None:
        """Start the agent with a new engine version, so that the node's description changes."""
        if self.powered and not self.is_stolen and self.agent.core is None:
            description = deepcopy(self.description)
            description.engine.engine_version = f"1.{self.agent.epoch}"
            description.engine.allowed[:] = self.allowed
            description.resources.CopyFrom(self.resources)
            if self.cluster.scenario.has_networks:
                description.data_path.CopyFrom(self.router.data_path)
                description.pool.is_supported = self.containers.store.has_pool
            if self.cluster.scenario.has_images:
                description.images.ClearField("kept")
            self.images.duties = set()
            self.description = description
            self.agent.start(self.full_description())

    def reload_settings(self) -> None:
        """Send the current `--allow` setting to the running agent, simulating a SIGHUP reload."""
        self.description = deepcopy(self.description)
        self.description.engine.allowed[:] = self.allowed
        self.agent.submit(agent_events.Described(self.description))

    def full_description(self) -> api.NodeDescription:
        """Return the machine's node description, including the runtime's own volumes."""
        description = deepcopy(self.description)
        description.outside_volumes[:] = sorted(self.containers.store.outside)
        return description

    def start_manager(self) -> None:
        if self.powered and self.manager is not None and not self.manager.running:
            self.manager.start()

    def power_off(self) -> None:
        """Cut the power, killing the agent, the manager and all containers."""
        self.powered = False
        if self.manager is not None:
            self.manager.crash()
        self.stop_tasks()

    def stop_tasks(self) -> None:
        """Kill the agent and all containers."""
        self.agent.cut_power()
        self.containers.power_cut()
        self.router.cut_power()

    def power_on(self) -> None:
        self.powered = self.name not in self.cluster.former_machines
        self.start_manager()
        self.start_agent()

    def join_cluster(self, rng: random.Random) -> control.Steps:
        """Add this machine's node to the store, and start its agent."""
        cluster, active = self.cluster, api.NODE_AVAILABILITY_ACTIVE
        others = [cluster.machines[name] for name in cluster.manager_names()]
        self.known_managers = [machine.address for machine in others]
        request = control.Change(
            f"join.{self.name}",
            lambda view, _, now_ns: join(
                view, self.name, self.role, self.description, active, self.name, now_ns
            ),
        )
        caller = control.Caller(cluster, self.name, rng, timeout_s=10.0)
        while not isinstance((yield from caller.write(request)), control.Done):
            pass
        self.start_agent()

    def on_removed_from_raft(self, reason: str) -> None:
        manager = self.manager
        if manager is None:
            return
        self.manager = None
        manager.stop(reason)
        self.reconcile_role()

    def role_changed(self, role: api.NodeRole.ValueType) -> None:
        """Start a role change if the assigned role differs from the one in the certificate."""
        if role != self.role:
            self.reconcile_role()

    def roots_changed(self) -> None:
        spawn(self.cluster.loop, self._renew_roots())

    def _renew_roots(self) -> control.Steps:
        """Ask once for a certificate from the newest root. If that fails, the agent asks again."""

        def issue(view: View) -> list[bytes]:
            self.cluster.observer.on_renewal(self.name, view)
            return trusted_roots(view.cluster() or api.Cluster())

        before = self.roots
        rng = self.cluster.streams.of(f"roots/{self.name}/{self.cluster.new_number()}")
        outcome = yield from control.Caller(self.cluster, self.name, rng, timeout_s=5.0).read(issue)
        # A real node renews under a lock, so a slow answer never replaces a newer one.
        if isinstance(outcome, control.Done) and self.powered and self.roots is before:
            self.roots = outcome.answer
            self.description = copy_with(self.description)
            self.description.root_ids[:] = map(root_id_of, self.roots)
            self.agent.submit(agent_events.Described(self.description))
            self.agent.submit(agent_events.CertificateRenewed(self.role))

    def reconcile_role(self) -> None:
        """Start a role change, or queue it if another role change is in progress."""
        self._role_dirty = True
        if not self._changing_role:
            self._changing_role = True
            spawn(self.cluster.loop, self._change_role())

    def _change_role(self) -> control.Steps:
        while self._role_dirty:
            self._role_dirty = False
            yield from self._renew_certificate()
        self._changing_role = False

    def _renew_certificate(self) -> control.Steps:
        """Fetch the node's current role, then start or stop the local manager to match."""
        rng = self.cluster.streams.of(f"renew/{self.name}/{self.cluster.new_number()}")
        caller = control.Caller(self.cluster, self.name, rng, timeout_s=5.0)
        while True:
            outcome = yield from caller.read(self._stored_role)
            if isinstance(outcome, control.Done):
                break
            yield _RETRY_S
        if outcome.answer is None:
            return  # The node was removed from the cluster.
        if outcome.answer != self.role:
            self.role = outcome.answer
            self.agent.submit(agent_events.CertificateRenewed(self.role))
        if self.role == api.NODE_ROLE_MANAGER and self.manager is None:
            yield from self._join_raft()
        elif self.role == api.NODE_ROLE_WORKER and self.manager is not None:
            manager, self.manager = self.manager, None
            manager.stop("demoted")

    def _stored_role(self, view: View) -> api.NodeRole.ValueType | None:
        node = view.node(self.name)
        return node.role if node is not None else None

    def _join_raft(self) -> control.Steps:
        """Ask each manager in turn to admit this node under a new Raft ID."""
        for name in self.cluster.manager_names():
            raft_id = self.cluster.new_raft_id()
            call = control.call_from(
                self.cluster, self.name, name, lambda host, r=raft_id: self._serve_join(host, r)
            )
            answer = yield Wait(call, 5.0)
            if isinstance(answer, _Admitted):
                disk = self.cluster.new_disk(self.name)
                disk.create_log()
                self.begin_manager(raft_id, disk, answer.members)
                return
        yield _RETRY_S
        self._role_dirty = True

    def _serve_join(self, host: ManagerHost, raft_id: int) -> control.Steps:
        """Handle this node's JoinRaft request on the manager `host`."""
        if not host.live_core.is_leader_ready:
            return control.NotKnown("not the leader")
        promise = host.submit_request(
            lambda token: ev.JoinRaft(token, self.name, self.address, self.address, raft_id)
        )
        answer = yield Wait(promise)
        if answer.refused:
            return control.NotKnown(answer.refused)
        return _Admitted(list(host.store.members()))


def _gpus_of(number: int) -> list[api.GenericResource]:
    """Return a node's GPUs. Even-numbered nodes list them by name, and the others give a count."""
    if number % 2:
        return [api.GenericResource(kind="gpu", count=len(_GPUS))]
    return [api.GenericResource(kind="gpu", names=_GPUS)]
