"""A simulation of the kernel's routes and nftables entries on one node.

As in a real kernel, they survive an agent crash but not a power cut. Each change takes time, so a
crash can leave an update partly applied.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.loop import Process, Signal, spawn
from swarm import api
from swarm.model.networks.networks import DEFAULT_DATA_PATH_PORT
from swarm.worker.core import effects, events
from swarm.worker.core.network.facts import (
    LINK_PREFIX,
    Element,
    Fact,
    Forward,
    Port,
    Route,
    Step,
    identify_fact,
    link_device,
    strip_prefix,
    wireguard_address,
)
from swarm.worker.core.network.reservations import Published
from swarm.worker.runtime.driver import TaskNetwork, TaskRun

if TYPE_CHECKING:
    from simulator.world.machine import Machine

ONLY_WIREGUARD = "no packet crosses machines outside WireGuard"
_PING_PERIOD_S = 0.5


class Router:
    """A node's simulated router, which the agent reads and updates instead of the kernel."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.node_number = 0
        self.facts_by_key: dict[Hashable, Fact] = {}
        self.task_id_by_link: dict[str, str] = {}
        # Maps a link's device and address to the end of its lease, on the machine's clock.
        self.end_by_link: dict[tuple[str, str], float] = {}
        self.step_count = 0
        # The published ports that programs of the machine use.
        self.machine_ports: frozenset[Published] = frozenset()
        # A build dies with the agent that started it. This maps build IDs to that agent's epoch.
        self._epoch_by_build: dict[str, int] = {}
        # The probability that reading or changing the router's entries fails.
        self.failure_rate = 0.0
        # The last time that a router change failed or another program deleted router entries.
        self.damaged_at: float | None = None
        self._read_at = 0.0
        self._cluster = machine.cluster
        self._rng = self._cluster.streams.of(f"router/{machine.name}")
        self._next_step = Signal(self._cluster.loop)
        self._watched_numbers: Sequence[int] = ()
        self._pinging_epoch = 0
        # Let some nodes share a host, as they do in a `swarmctl local` cluster.
        host = (
            1
            if self._rng.random() < 0.25
            else len(self._cluster.machines) + len(self._cluster.former_machines) + 1
        )
        self.data_path = api.DataPath(
            address=f"192.0.2.{host}",
            port=DEFAULT_DATA_PATH_PORT,
            mtu=self._rng.choice((1400, 1500)),
            wireguard_key=self._rng.randbytes(32),
            machine=f"machine-{host}",
        )

    @property
    def facts(self) -> set[Fact]:
        return set(self.facts_by_key.values())

    def list_leased(self) -> set[Fact]:
        """Return the elements of `own` that the links with an unexpired lease stand for."""
        now = self.machine.clock.monotonic(self._cluster.loop.now)
        return {Element("own", link) for link, end in self.end_by_link.items() if now < end}

    def list_sending(self, run: TaskRun) -> list[bool]:
        """Return for each link of a task whether it may send."""
        leased = self.list_leased()
        return [own in leased or identify_fact(own) in self.facts_by_key for own in list_own(run)]

    def perform_effect(self, effect: effects.RouterEffect) -> None:
        agent = self.machine.agent
        match effect:
            case effects.ReadRouter(number):
                self.node_number = number or self.node_number
                self._run_in_agent(self._read_facts())
            case effects.ChangeRouter(steps):
                self._run_in_agent(self._perform_steps(steps))
            case effects.AddLinks(task_id, networks):
                self._add_links(task_id, networks)
            case effects.RenewLinks(end_by_link):
                self._renew_links(end_by_link)
            case effects.WatchPeers(numbers):
                self._watched_numbers = numbers
                if self._pinging_epoch != agent.epoch:
                    self._pinging_epoch = agent.epoch
                    self._run_in_agent(self._ping_peers())
            case effects.WaitUntilQuiet(task_id, timeout_s=timeout_s):
                busy_s = self._rng.uniform(0.0, min(timeout_s, 0.5))
                agent.call_later(busy_s, agent.submit, events.TaskQuiet(task_id))
            case effects.ForgetConnections() | effects.ProbeConnections():
                pass  # The simulator doesn't track connections, so there are none to flush.

    def _add_links(self, task_id: str, networks: tuple[TaskNetwork, ...]) -> None:
        agent, error = self.machine.agent, ""
        if self._rng.random() < self.failure_rate:
            self.damaged_at, error = self._cluster.loop.now, "no buffer space available"
        elif task_id in self.machine.containers.running_ids():
            self._create_links(task_id, networks)
        agent.call_later(0.001, agent.submit, events.LinksAdded(task_id, networks, error))

    def _renew_links(self, end_by_link: Mapping[tuple[str, str], float]) -> None:
        agent, error = self.machine.agent, ""
        if self._rng.random() < self.failure_rate:
            self.damaged_at, error = self._cluster.loop.now, "no buffer space available"
        else:
            self.end_by_link.update(end_by_link)
        agent.call_later(0.001, agent.submit, events.LinksRenewed(error))

    def create_links(self, run: TaskRun) -> None:
        """Create a starting container's network links and routes, as its runtime would."""
        self.machine.cluster.observer.on_link_creation(self, run)
        self._create_links(run.task_id, run.networks)

    def _create_links(self, task_id: str, networks: Sequence[TaskNetwork]) -> None:
        for network in networks:
            device = link_device(task_id, network.network_id)
            self.task_id_by_link[device] = task_id
            self._add_fact(Port(device))
            self._add_fact(Route(f"{strip_prefix(network.address)}/32", "", device))

    def delete_links(self, run: TaskRun) -> None:
        """Delete the network links of a container that has exited."""
        for network in run.networks:
            self._delete_link(link_device(run.task_id, network.network_id))

    def start_build(self, build_id: str) -> None:
        self._epoch_by_build[build_id] = self.machine.agent.epoch
        self.machine.agent.submit(events.BuildStarted(build_id))

    def resume_build(self, effect: effects.ResumeBuild) -> None:
        if self.is_building(effect.build_id):
            run = TaskRun(effect.build_id, "", api.ContainerSpec(), networks=(effect.network,))
            self.create_links(run)

    def end_build(self, build_id: str) -> None:
        """End a build. Its agent, or the next one, must remove the build's link."""
        if self.is_building(build_id):
            self.machine.agent.submit(events.BuildEnded(build_id))
        del self._epoch_by_build[build_id]

    def is_building(self, build_id: str) -> bool:
        return self._epoch_by_build.get(build_id) == self.machine.agent.epoch

    def cut_power(self) -> None:
        """Simulate a power cut, which loses all router entries. The WireGuard key stays."""
        self.facts_by_key.clear()
        self.task_id_by_link.clear()
        self.end_by_link.clear()
        self.node_number = 0

    def delete_random_facts(self) -> None:
        """Delete random router entries, as another program might, and notify the agent."""
        share = self._rng.choice((0.05, 0.3, 1.0))
        for key, fact in list(self.facts_by_key.items()):
            if not isinstance(fact, Port) and self._rng.random() < share:
                del self.facts_by_key[key]
        self.damaged_at = self._cluster.loop.now
        agent = self.machine.agent
        agent.call_later(self._rng.uniform(0.001, 0.05), agent.submit, events.RouterDisturbed())

    def use_ports(self, ports: frozenset[Published]) -> None:
        """Let programs of the machine use exactly these ports, and notify the agent if it runs."""
        if self.machine.agent.core is not None:
            self.machine_ports = ports
            self.report_ports()

    def report_ports(self) -> None:
        self.machine.agent.submit(events.PortsReserved(self.machine_ports, self.machine_ports))

    def watch_next_step(self) -> Signal:
        """Return a signal that is set after the next change to the router."""
        if self._next_step.is_set:
            self._next_step = Signal(self._cluster.loop)
        return self._next_step

    def _run_in_agent(self, process: Process) -> None:
        """Start a simulated process that is cancelled if the agent crashes."""
        agent, epoch = self.machine.agent, self.machine.agent.epoch
        spawn(self._cluster.loop, process, alive=lambda: agent.epoch == epoch)

    def _read_facts(self) -> Process:
        result: events.Event = events.RouterFailed("interrupted dump")
        if self._rng.random() >= self.failure_rate:
            result, self._read_at = events.RouterRead(self.facts), self._cluster.loop.now
        yield self._rng.uniform(0.001, 0.2)
        self.machine.agent.submit(result)

    def _perform_steps(self, steps: Sequence[Step]) -> Process:
        result: events.Event = events.RouterChanged()
        for step in steps:
            yield self._rng.uniform(0.0002, 0.005)
            if self._rng.random() < self.failure_rate:
                self.damaged_at = self._cluster.loop.now
                result = events.RouterFailed("no buffer space available")
            else:
                self._perform_step(step)
        self.machine.agent.submit(result)

    def _perform_step(self, step: Step) -> None:
        for fact in step.removed:
            if isinstance(fact, Port):
                self._check_link_removal(fact.device)
                self._delete_link(fact.device)
            elif self.facts_by_key.get(identify_fact(fact)) == fact:
                del self.facts_by_key[identify_fact(fact)]
        added = [fact for fact in step.added if self._has_interface_for(fact)]
        for fact in added:
            if isinstance(fact, Forward) and fact.underlay != wireguard_address(fact.vni):
                raise Violation(ONLY_WIREGUARD, f"{fact} on {self.machine.name}")
            self._add_fact(fact)
        if added or step.removed:
            self.step_count += 1
        self._next_step.set()
        # Check the order of router changes only if the agent's view of the kernel is up to date.
        if self.damaged_at is None or self.damaged_at < self._read_at:
            self._check_order(step)

    def _check_link_removal(self, device: str) -> None:
        """Check that the agent deletes no link of a build, or of a task that it still manages.

        An orphaned task is exempt, because the managers may have given its address to another task.
        So is a link of `network connect`, which can end at any time.
        """
        task_id, core = self.task_id_by_link.get(device, ""), self.machine.agent.core
        task = core.tasks.get(task_id) if core is not None else None
        is_managed = task is not None and task.status.state != api.TASK_STATE_ORPHANED
        container = self.machine.containers.by_task.get(task_id)
        own = container.run.networks if container else ()
        is_own = any(device == link_device(task_id, one.network_id) for one in own)
        if (is_managed and is_own) or self.is_building(task_id):
            raise Violation(
                "a running task keeps its links", f"task {short_id(task_id)} on {self.machine.name}"
            )

    def _check_order(self, step: Step) -> None:
        """Check that every remote load balancer backend still has a route after a router change."""
        addresses = _find_targets(step.added)
        unrouted = {
            strip_prefix(fact.destination) for fact in step.removed if isinstance(fact, Route)
        }
        if unrouted and not step.added:
            addresses |= unrouted & _find_targets(self.facts_by_key.values())
        for address in sorted(addresses):
            # Skip local tasks, because the kernel removes their routes when their containers exit.
            needed = Route(f"{address}/32", "", ""), Element("selves", (address, address))
            if not any(identify_fact(fact) in self.facts_by_key for fact in needed):
                raise Violation(
                    "connections go only to tasks with a route", f"{address} on {self.machine.name}"
                )

    def _add_fact(self, fact: Fact) -> None:
        self.facts_by_key[identify_fact(fact)] = fact

    def _has_interface_for(self, fact: Fact) -> bool:
        """Return False if the router entry refers to a task interface that doesn't exist."""
        device = fact.device if isinstance(fact, Port | Route) else ""
        return not device.startswith(LINK_PREFIX) or device in self.task_id_by_link

    def _delete_link(self, device: str) -> None:
        if self.task_id_by_link.pop(device, None):
            for key, fact in list(self.facts_by_key.items()):
                if isinstance(fact, Port | Route) and fact.device == device:
                    del self.facts_by_key[key]

    def _ping_peers(self) -> Process:
        name, connects = self.machine.name, self._cluster.network.connects
        reported: set[int] = set()
        while True:
            yield _PING_PERIOD_S
            silent = set(self._watched_numbers) - {
                other.router.node_number
                for other in self._cluster.machines.values()
                if connects(name, other.name)
            }
            if silent != reported:
                reported = silent
                self.machine.agent.submit(events.PeersSilent(silent))


def list_own(run: TaskRun) -> list[Element]:
    """Return the elements that let a task's links send without a lease."""
    return [
        Element("own", (link_device(run.task_id, one.network_id), strip_prefix(one.address)))
        for one in run.networks
    ]


def _find_targets(found: Iterable[Fact]) -> set[str]:
    """Return the IP addresses of the load balancer backends in the given router entries."""
    return {
        str(fact.value[0])
        for fact in found
        if isinstance(fact, Element) and fact.map in ("slots", "port_slots")
    }
