"""Fault injection. Each kind of fault runs as its own process and recurs at random intervals."""

from __future__ import annotations

import random
from collections.abc import Callable

from simulator.faults.agents import AgentFaults, change_allowed, change_health
from simulator.faults.ca import CaFaults
from simulator.faults.clones import clone_machine
from simulator.faults.disks import DiskFaults
from simulator.faults.hostile import Hostile
from simulator.faults.new_cluster import force_new_cluster
from simulator.faults.pools import fill_pool
from simulator.faults.routers import RouterFaults
from simulator.invariants import CheckedCluster
from simulator.scenario import FLAPPING_HEALTH, HOST_ACCESS
from simulator.violation import Violation
from simulator.workloads.client import Client
from simulator.workloads.specs import leave_zone, quarter_of
from simulator.world import control
from simulator.world.loop import Wait, spawn
from simulator.world.machine import Machine
from simulator.world.manager_host import ManagerHost
from simulator.world.network import NetworkFaults
from swarm import api
from swarm.manager.core import events as ev
from swarm.model.nodes.host_access import KINDS
from swarm.worker.core import events as agent_events

_Fault = Callable[[], control.Steps]
_MANAGERS_MAX = 5
_MACHINES_MAX = 9


class Nemesis:
    """Injects the scenario's faults and records how often each occurred in `counts`."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self.counts: dict[str, int] = {}
        self._cluster = cluster
        self._rng: random.Random = cluster.streams.of("storm")
        self._resources: random.Random = cluster.streams.of("resources")
        self._operator = Client(cluster, 0)
        self._disks = DiskFaults(cluster, self._rng, self._operator)
        hostile = Hostile(cluster)
        access_rng = cluster.streams.of("allowed")
        self._over = False
        self._under_way = 0
        self._faults: dict[str, tuple[float, _Fault]] = {
            # Each fault has a mean interval in seconds and a function that injects it. The function
            # returns False if it had no effect.
            "manager_crash": (4.0, lambda: self._crash_manager(cluster.pick_manager(self._rng))),
            "leader_kill": (5.0, lambda: self._crash_manager(cluster.leader())),
            "election_crash": (5.0, self._election_crash),
            "all_managers_crash": (9.0, self._all_managers_crash),
            "worker_crash": (5.0, self._worker_crash),
            "agent_crash": (3.0, self._agent_crash),
            "partition": (4.0, self._full_partition),
            "one_way_partition": (4.0, self._one_way_partition),
            "bridge": (6.0, self._bridge_partition),
            "deaf_leader": (5.0, self._deaf_leader),
            "clock_jump": (3.0, self._clock_jump),
            "pause": (4.0, self._pause_process),
            "join_manager": (6.0, lambda: self._join_node(api.NODE_ROLE_MANAGER)),
            "join_worker": (7.0, lambda: self._join_node(api.NODE_ROLE_WORKER)),
            "promote_demote": (4.0, self._promote_demote),
            "resign": (5.0, self._resign_leader),
            **self._disks.faults,
            **AgentFaults(cluster).faults,
            **RouterFaults(cluster).faults,
            **CaFaults(cluster, self._operator, self._disks).faults,
            "worker_rejoin": (5.0, self._rejoin_worker),
            "cloned_machine": (3.0, lambda: clone_machine(cluster, self._rng)),
            "force_new_cluster": (9.0, lambda: force_new_cluster(cluster, self._rng)),
            "full_pool": (2.0, lambda: fill_pool(cluster, self._rng)),
            "hostile_worker": (3.0, hostile.act_as_worker),
            "hostile_client": (1.0, hostile.act_as_client),
            HOST_ACCESS: (1.0, lambda: change_allowed(cluster, access_rng)),
            FLAPPING_HEALTH: (0.3, lambda: change_health(cluster, self._rng)),
        }

    def start_faults(self) -> None:
        cluster, rng = self._cluster, self._rng
        faults = cluster.scenario.faults
        cluster.network.network_faults = NetworkFaults(
            drop=rng.choice((0.01, 0.05, 0.15)) if "drop" in faults else 0.0,
            duplicate=rng.choice((0.02, 0.1)) if "duplicate" in faults else 0.0,
            delay=rng.choice((0.02, 0.2)) if "delay" in faults else 0.0,
            reorder="reorder" in faults,
        )
        cluster.behaviour.ignore_signals = "long_stops" in cluster.scenario.workloads
        if "task_failures" in faults:
            behaviour = cluster.behaviour
            behaviour.prepare_fails = rng.choice((0.0, 0.1))
            behaviour.start_fails = rng.choice((0.0, 0.1))
            behaviour.exits = rng.choice((0.1, 0.5))
            behaviour.never_healthy = rng.choice((0.0, 0.2))
            behaviour.some_are_deaf = True
        for name, (mean_s, fault) in self._faults.items():
            if name in faults:
                spawn(cluster.loop, self._repeat_fault(name, mean_s, fault))

    def stop_faults(self) -> None:
        """Stop injecting faults and repair everything, so that the cluster can converge."""
        cluster = self._cluster
        self._over = True
        for name in ("dropped", "duplicated", "delayed"):
            self.counts[name] = cluster.network.counts[name]
        cluster.network.network_faults = NetworkFaults()
        cluster.network.heal_links()
        behaviour = cluster.behaviour
        behaviour.prepare_fails = behaviour.start_fails = 0.0
        behaviour.exits = behaviour.never_healthy = 0.0
        behaviour.ignore_signals = behaviour.some_are_deaf = False
        self._disks.repair_disks()
        for machine in cluster.machines.values():
            if machine.manager is not None:
                machine.manager.resume()
            machine.agent.resume()
            machine.power_on()
        cluster.note("fault", "all repaired")

    def make_satisfiable(self, others_ask: Callable[[], bool]) -> control.Steps:
        """Adjust nodes and services so that the desired state can be reached.

        All nodes are reactivated and services are shrunk to fit. In larger clusters, one node may
        be drained and another loses most of its resources and all host access.
        """
        while others_ask() or self._under_way:
            yield 0.2
        machines = self._cluster.machines
        draws = self._cluster.streams.of("last wishes")
        share = 0.7 if self._cluster.scenario.workloads & {"drains", "volumes"} else 0.1
        is_drained = len(machines) > 2 and draws.random() < share
        drained = draws.choice(list(machines)) if is_drained else ""
        drain = draws.choice((_drain_node, _drain_gracefully))
        for name in list(machines):
            change = drain if name == drained else _activate_node
            while not isinstance(
                (yield from self._operator.change_node(name, change)), control.Done
            ):
                yield 0.2
        others = [name for name in machines if name != drained]
        # Take resources away from the busiest node, so that some of its tasks must be evicted.
        small = max(others, key=lambda name: len(machines[name].containers.running_ids()))
        small = small if len(others) > 2 else ""
        for name in others:
            self._set_resources(machines[name], less=name == small)
        yield from self._operator.make_it_fit(on_every_node=not small)
        # Give every node the current manager addresses, in case all the managers it knew are gone.
        addresses = [machines[name].address for name in self._cluster.manager_names()]
        for machine in machines.values():
            machine.known_managers = addresses
            machine.agent.submit(agent_events.ManagersGiven(addresses))

    def _set_resources(self, machine: Machine, *, less: bool) -> None:
        resources = quarter_of(machine.whole) if less else machine.whole
        allowed = KINDS if self._cluster.scenario.has_host_access and not less else ()
        if (machine.resources, machine.allowed) != (resources, allowed):
            machine.resources, machine.allowed = resources, allowed
            machine.agent.crash()
            machine.start_agent()

    def _repeat_fault(self, name: str, mean_s: float, fault: _Fault) -> control.Steps:
        while not self._over:
            yield self._rng.expovariate(self._cluster.scenario.fault_rate / mean_s)
            if self._over:
                return
            before = self._cluster.loop.now
            self._under_way += 1
            struck = yield from fault()
            self._under_way -= 1
            if struck is not False:
                self.counts[name] = self.counts.get(name, 0) + 1
                self._cluster.note("fault", f"{name} since {before:.3f} is over")

    def _crash_manager(self, host: ManagerHost | None) -> control.Steps:
        if host is None:
            return False
        yield from self._wait_for_a_bad_moment(host)
        host.crash()
        yield self._rng.choice((self._rng.uniform(0.02, 0.3), self._rng.uniform(0.3, 3.0)))
        host.machine.start_manager()
        return True

    def _election_crash(self) -> control.Steps:
        """Crash the leader, then crash a voter while it is writing its vote to disk."""
        leader = self._cluster.leader()
        others = [h for h in self._cluster.managers() if h is not leader and h.responsive]
        if leader is None or not others:
            return False
        voter = self._rng.choice(others)
        leader.crash()
        yield Wait(voter.disk.next_append(), 3.0)
        yield self._rng.uniform(0.0, 0.003) * voter.disk.slow
        voter.crash()
        yield self._rng.uniform(0.02, 1.0)
        voter.machine.start_manager()
        yield self._rng.uniform(0.0, 1.0)
        leader.machine.start_manager()
        return True

    def _wait_for_a_bad_moment(self, host: ManagerHost) -> control.Steps:
        """In most cases, delay a crash until the manager is in the middle of a disk sync."""
        if self._rng.random() < 0.3:
            return
        appended = host.disk.next_append()
        yield Wait(appended, 3.0)
        yield self._rng.uniform(0.0, 0.004) * host.disk.slow

    def _all_managers_crash(self) -> control.Steps:
        hosts = self._cluster.managers()
        if hosts:
            yield from self._wait_for_a_bad_moment(self._rng.choice(hosts))
        for host in hosts:
            host.crash()
        yield self._rng.uniform(0.05, 1.0)
        for host in hosts:
            yield self._rng.uniform(0.0, 0.5)
            host.machine.start_manager()

    def _worker_crash(self) -> control.Steps:
        """Cut the power to a random machine, and restore it later."""
        machine = self._cluster.pick_machine(self._rng)
        self._cluster.note(machine.name, "power cut")
        machine.power_off()
        yield self._rng.choice((self._rng.uniform(0.1, 3.0), self._rng.uniform(5.0, 9.0)))
        machine.power_on()

    def _agent_crash(self) -> control.Steps:
        """Crash an agent, and sometimes change its machine's resources or remove a container."""
        machine = self._cluster.pick_machine(self._rng)
        if self._resources.random() < 0.5:
            # Crash just after a container starts, before the agent has recorded the result.
            yield Wait(machine.containers.next_start(), 2.0)
            yield self._resources.uniform(0.0, 0.02)
        machine.agent.crash()
        # Change the machine's resources before sleeping, since the agent may restart meanwhile.
        less = self._resources.random() < 0.5
        machine.resources = quarter_of(machine.whole) if less else machine.whole
        if self._resources.random() < 0.4:
            machine.containers.remove_by_hand(self._resources)
        yield self._rng.choice((self._rng.uniform(0.05, 1.0), self._rng.uniform(5.0, 8.0)))
        machine.start_agent()

    def _pause_process(self) -> control.Steps:
        machine = self._cluster.pick_machine(self._rng)
        manager = machine.manager if self._rng.random() < 0.7 else None
        victim = manager if manager is not None and manager.responsive else machine.agent
        victim.pause()
        yield self._rng.choice((self._rng.uniform(0.1, 1.0), self._rng.uniform(1.0, 6.0)))
        victim.resume()

    def _full_partition(self) -> control.Steps:
        """Split the network in half or isolate one machine, often the leader."""
        names = list(self._cluster.machines)
        size = self._rng.choice((1, 1, max(1, len(names) // 2)))
        side = self._rng.sample(names, size)
        leader = self._cluster.leader()
        if leader is not None and self._rng.random() < 0.4:
            side = [leader.name]
        for one in side:
            for other in names:
                if other not in side:
                    self._cluster.network.cut_link(one, other)
                    self._cluster.network.cut_link(other, one)
        self._cluster.note("fault", "partition", " ".join(side))
        yield self._rng.uniform(0.5, 5.0)
        self._cluster.network.heal_links()

    def _one_way_partition(self) -> control.Steps:
        """Drop all traffic in one direction on a few random links."""
        names = list(self._cluster.machines)
        for _ in range(self._rng.randint(1, 3)):
            if len(names) < 2:
                return False
            one, other = self._rng.sample(names, 2)
            self._cluster.network.cut_link(one, other)
            self._cluster.note("fault", "one way partition", one, other)
        yield self._rng.uniform(0.5, 5.0)
        self._cluster.network.heal_links()
        return True

    def _bridge_partition(self) -> control.Steps:
        """Connect the managers only in a star or a chain, so that some can't reach each other."""
        cluster, names = self._cluster, [host.name for host in self._cluster.managers()]
        if len(names) < 3:
            yield 0.5
            return False
        self._rng.shuffle(names)
        is_chain = self._rng.random() < 0.5
        for i, one in enumerate(names):
            for j, other in enumerate(names):
                if i != j and (abs(i - j) > 1 if is_chain else 0 not in (i, j)):
                    cluster.network.cut_link(one, other)
        cluster.note("fault", "chain" if is_chain else "bridge", " ".join(names))
        election_s = 0.2 * cluster.timing.election_ticks
        yield 4 * election_s
        before = cluster.invariants.raft.elections
        yield self._rng.uniform(1.0, 4.0)
        leader = cluster.leader()
        alone = cluster.scenario.faults == frozenset({"bridge"}) and not self._over
        if alone and (leader is None or cluster.invariants.raft.elections != before):
            raise Violation(
                "a partial partition has a stable leader",
                f"{'chain' if is_chain else 'bridge'} {' '.join(names)} led by "
                f"{leader.name if leader is not None else 'nobody'}",
            )
        cluster.network.heal_links()
        return True

    def _deaf_leader(self) -> control.Steps:
        """Drop all traffic to the leader and check that it is replaced (openraft#2083)."""
        cluster, leader = self._cluster, self._cluster.leader()
        if leader is None or len(cluster.managers()) < 3:
            yield 0.5
            return False
        for name in cluster.machines:
            if name != leader.name:
                cluster.network.cut_link(name, leader.name)
        cluster.note(leader.name, "leader is deaf")
        yield 0.6 * cluster.timing.election_ticks
        heard = [host for host in cluster.managers() if host.leads and host is not leader]
        alone = cluster.scenario.faults == frozenset({"deaf_leader"}) and not self._over
        if alone and not heard:
            raise Violation("a leader that hears nobody is replaced", leader.name)
        yield self._rng.uniform(0.0, 3.0)
        cluster.network.heal_links()
        return True

    def _clock_jump(self) -> control.Steps:
        """Step a machine's wall clock without affecting its monotonic clock."""
        machine = self._cluster.pick_machine(self._rng)
        machine.clock.skew_s += self._rng.choice((-3600.0, -5.0, 5.0, 3600.0))
        yield 0.0

    def _join_node(self, role: api.NodeRole.ValueType) -> control.Steps:
        cluster = self._cluster
        while role == api.NODE_ROLE_MANAGER and self._disks.members_change:
            yield 0.5
        managers = len(cluster.manager_names())
        if len(cluster.machines) >= _MACHINES_MAX or (
            role == api.NODE_ROLE_MANAGER and managers >= _MANAGERS_MAX
        ):
            yield 1.0
            return False
        machine = cluster.new_machine(role)
        yield from machine.join_cluster(self._rng)
        if role == api.NODE_ROLE_MANAGER:
            machine.reconcile_role()
        return True

    def _rejoin_worker(self) -> control.Steps:
        """Let a worker leave, and join again with the same disk. Its former node is removed."""
        cluster, leader = self._cluster, self._cluster.leader()
        nodes = leader.store.nodes() if leader is not None else ()
        names = [n.id for n in nodes if n.role == n.spec.role == api.NODE_ROLE_WORKER]
        workers = [m for m in cluster.machines.values() if m.name in names and m.manager is None]
        if not workers or self._disks.members_change:
            return False
        self._disks.members_change = True
        old = max(workers, key=lambda machine: len(machine.containers.store.folders))
        old.agent.submit(agent_events.Deregister())
        yield 0.1
        cluster.former_machines[old.name] = cluster.machines.pop(old.name)
        old.power_off()
        yield self._rng.uniform(0.0, 1.0)
        removes_first = self._rng.random() < 0.3
        if removes_first:
            yield from self._operator.remove_node(old.name)
        new = cluster.new_machine(api.NODE_ROLE_WORKER)
        new.containers.store = old.containers.store
        yield from new.join_cluster(self._rng)
        yield self._rng.uniform(0.0, 2.0)
        if not removes_first:
            yield from self._operator.remove_node(old.name)
        self._disks.members_change = False
        return True

    def _promote_demote(self) -> control.Steps:
        cluster = self._cluster
        managers = [n for n, m in cluster.machines.items() if m.role == api.NODE_ROLE_MANAGER]
        workers = [n for n, m in cluster.machines.items() if m.role == api.NODE_ROLE_WORKER]
        if self._disks.members_change:
            yield 1.0
            return False
        promote = bool(workers) and len(managers) < _MANAGERS_MAX and self._rng.random() < 0.6
        names = workers if promote else managers
        if not names or (not promote and len(managers) < 2):
            yield 1.0
            return False
        name = self._rng.choice(names)
        leader = cluster.leader()
        if not promote and leader is not None and self._rng.random() < 0.4:
            name = leader.name
        self._disks.members_change = True
        if not promote and len(managers) > 2 and self._rng.random() < 0.5:
            # The leader must postpone the removal if the remaining managers would lack a quorum.
            spawn(cluster.loop, self._crash_manager(cluster.pick_manager(self._rng)))
        yield from self._operator.change_role(name, manager=promote)
        while self._operator.busy:
            yield 0.2
        self._disks.members_change = False
        yield self._rng.uniform(0.5, 3.0)
        return True

    def _resign_leader(self) -> control.Steps:
        """Make the leader step down gracefully. Sometimes no other manager answers."""
        host = self._cluster.leader()
        if host is None:
            return False
        others = [other for other in self._cluster.managers() if other is not host]
        paused = others if self._rng.random() < 0.3 else []
        for other in paused:
            other.pause()
        host.submit(ev.Resign())
        yield 1.0
        for other in paused:
            other.resume()
        return True


def _activate_node(spec: api.NodeSpec) -> None:
    spec.availability = api.NODE_AVAILABILITY_ACTIVE
    spec.ClearField("drain")
    leave_zone(spec)


def _drain_node(spec: api.NodeSpec) -> None:
    spec.availability = api.NODE_AVAILABILITY_DRAIN
    spec.ClearField("drain")


def _drain_gracefully(spec: api.NodeSpec) -> None:
    _drain_node(spec)
    spec.drain.max_unavailable = 1
