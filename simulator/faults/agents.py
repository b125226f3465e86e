"""Faults of the agents: a full disk, a failing container runtime, restarts and outages."""

from __future__ import annotations

import random

from simulator.scenario import GIB
from simulator.trace import short_id
from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.machine import Machine
from swarm.manager.core.dispatcher.liveness import RESTART_GRACE_S
from swarm.manager.core.events import Resign
from swarm.manager.core.orchestrator.nodes.node_rules import ORPHAN_AFTER_NS
from swarm.model.nodes.host_access import KINDS
from swarm.worker.core import events


class AgentFaults:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("agent faults")
        # Maps each fault's name to its mean interval in seconds and the function that injects it.
        self.faults = {
            "agent_disk_full": (2.0, self._fill_disk),
            "disk_cleanup": (1.0, self._clean_disk),
            "full_worker": (2.0, self._fill_worker),
            "runtime_errors": (2.0, self._fail_runtime_calls),
            "all_agents_pause": (9.0, self._pause_all_agents),
            "short_outage": (2.0, self._stay_down_briefly),
            "long_outage": (5.0, self._stay_down_for_a_day),
            "announced_restart": (3.0, self._restart_swarmd),
            "reboot": (3.0, self._reboot_machine),
        }

    def _pick_machine(self) -> Machine:
        """Pick a machine. Those with many containers are more likely."""
        machines = list(self._cluster.machines.values())
        weights = [1 + len(machine.containers.by_task) for machine in machines]
        return self._rng.choices(machines, weights)[0]

    def _fill_disk(self) -> control.Steps:
        """Make an agent's writes fail. Sometimes the agent crashes before it can repeat them."""
        machine = self._pick_machine()
        machine.agent.is_disk_full = True
        yield self._rng.uniform(0.2, 3.0)
        machine.agent.is_disk_full = False
        self._maybe_restart_agent(machine)

    def _clean_disk(self) -> control.Steps:
        """Ask an agent to discard all of its tasks. It must pick the disposable ones."""
        machine = self._pick_machine()
        task_ids = machine.agent.task_ids
        yield self._rng.uniform(0.0, 0.5)
        machine.agent.submit(events.DiscardTasks(task_ids))
        yield self._rng.uniform(0.0, 0.1)
        self._maybe_restart_agent(machine)

    def _fill_worker(self) -> control.Steps:
        """Leave a node too little space to create containers. Its database lives on its reserve.

        With the larger amounts, the disk only seems almost full, or even healthy.
        """
        machine = self._pick_machine()
        machine.agent.free_bytes = self._rng.choice((0, 0, GIB, 3 * GIB))
        self._cluster.note(machine.name, "has free bytes:", machine.agent.free_bytes)
        self._maybe_restart_agent(machine)
        yield self._rng.uniform(0.5, 8.0)
        machine.agent.free_bytes = None

    def _fail_runtime_calls(self) -> control.Steps:
        """Make runtime calls fail, sometimes while a new agent takes over the containers."""
        machine = self._pick_machine()
        machine.agent.runtime_error_rate = self._rng.choice((0.3, 0.6, 1.0))
        self._maybe_restart_agent(machine)
        yield self._rng.uniform(0.5, 4.0)
        machine.agent.runtime_error_rate = 0.0

    def _maybe_restart_agent(self, machine: Machine) -> None:
        if self._rng.random() < 0.4:
            machine.agent.crash()
            machine.start_agent()

    def _pause_all_agents(self) -> control.Steps:
        """Silence all agents at the same time, which looks like a fault of the leader's network."""
        agents = [machine.agent for machine in self._cluster.machines.values()]
        for agent in agents:
            agent.pause()
        yield self._rng.uniform(4.0, 7.0)
        for agent in agents:
            agent.resume()

    def _restart_swarmd(self) -> control.Steps:
        """Announce a restart and stop a node's agent and manager. Some return too late."""
        leader = self._cluster.leader()
        is_leader = leader is not None and self._rng.random() < 0.6
        machine = leader.machine if leader is not None and is_leader else self._pick_machine()
        machine.agent.submit(events.AnnounceRestart())
        yield self._rng.uniform(0.0, 0.6)
        machine.agent.crash()
        if (manager := machine.manager) is not None and manager.responsive:
            manager.submit(Resign())
            yield 0.3
            manager.crash()
        yield self._rng.choices((1.0, 8.0, RESTART_GRACE_S + 5.0), (4, 5, 1))[0]
        machine.start_manager()
        machine.start_agent()

    def _reboot_machine(self) -> control.Steps:
        """Shut a machine down and start it again. An impatient operator may cut its power."""
        machine = self._pick_machine()
        if not machine.powered or machine.agent.is_shutting_down:
            return False
        machine.agent.shut_down()
        yield self._rng.uniform(0.0, 3.0)
        self._maybe_restart_agent(machine)
        for _ in range(self._rng.choice((0, 30, 30))):
            if machine.agent.has_shut_down:
                break
            yield 0.5
        machine.power_off()
        yield self._rng.uniform(0.5, 3.0)
        machine.power_on()
        return True

    def _go_down(self, machine: Machine) -> control.Steps:
        """Have a node marked down immediately, while its containers keep running."""
        machine.agent.submit(events.Deregister())
        yield 0.1
        machine.agent.crash()
        yield self._rng.uniform(0.5, 3.0)

    def _stay_down_briefly(self) -> control.Steps:
        machine = self._pick_machine()
        yield from self._go_down(machine)
        machine.start_agent()

    def _stay_down_for_a_day(self) -> control.Steps:
        """Shut an agent down, and advance all wall clocks until its tasks are orphaned."""
        machine = self._pick_machine()
        yield from self._go_down(machine)
        self._cluster.note("fault", "a day passes")
        for other in self._cluster.machines.values():
            other.clock.skew_s += ORPHAN_AFTER_NS / 1e9
        yield self._rng.uniform(0.5, 2.0)
        machine.start_agent()


def change_allowed(cluster: Cluster, rng: random.Random) -> control.Steps:
    """Change a node's `--allow` setting, by a reload or by a restart of its agent."""
    machine = cluster.pick_machine(rng)
    machine.allowed = tuple(kind for kind in KINDS if rng.random() < 0.5)
    cluster.note(machine.name, "allows", *machine.allowed)
    if rng.random() < 0.5:
        machine.reload_settings()
    else:
        machine.agent.crash()
        yield rng.uniform(0.05, 1.0)
        machine.start_agent()
    return True


def change_health(cluster: Cluster, rng: random.Random) -> control.Steps:
    """Make a container with advisory health fail its check, or pass it again."""
    yield 0.0
    candidates = [
        (machine.containers, task_id)
        for machine in cluster.machines.values()
        for task_id, container in machine.containers.find_advisory().items()
        # Wait for the first health report, so that the agent gets all reports in their order.
        if container.first_check_at < cluster.loop.now
    ]
    if not candidates:
        return False
    containers, task_id = rng.choice(candidates)
    cluster.note(containers.name, "changes the health of", short_id(task_id))
    containers.toggle_health(task_id)
    return True
