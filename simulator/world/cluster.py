"""A simulated cluster with its machines, network and event loop."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Protocol

from simulator.scenario import SHORT_WAIT, Scenario, Streams
from simulator.trace import Trace
from simulator.world.ca import FIRST_ROOT
from simulator.world.containers import Behaviour, Containers
from simulator.world.coverage_goals import CoverageGoals
from simulator.world.disk import Disk
from simulator.world.load import Loads
from simulator.world.loop import EPOCH_NS, Clock, Loop
from simulator.world.machine import ZONE, ZONES, Machine
from simulator.world.manager_host import ManagerHost
from simulator.world.network import Network
from simulator.world.repositories import Repositories
from simulator.world.routers import Router
from simulator.world.volumes import Folder, KeptSnapshot, Volume
from swarm import api
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.consensus import AppliedEntry, Timing
from swarm.manager.core.controlapi.cluster import cluster as bootstrap
from swarm.manager.core.effects import Effect
from swarm.manager.core.events import Event
from swarm.manager.core.store import Store, View
from swarm.worker.core.effects import DeleteSnapshots
from swarm.worker.runtime.driver import TaskRun


class Observer(Protocol):
    """Is told what happens in the cluster, and raises Violation if that breaks a rule."""

    def begin(self, store: Store) -> None: ...
    def on_start(self, host: ManagerHost, hard_state: api.HardState) -> None: ...
    def on_stop(self, host: ManagerHost) -> None: ...
    def on_applied(self, host: ManagerHost, entry: AppliedEntry) -> None: ...
    def on_turn(
        self, host: ManagerHost, events: Sequence[Event], effects: Sequence[Effect]
    ) -> None: ...
    def on_acknowledged(self, manager: str, updates: Sequence[api.TaskStatusUpdate]) -> None: ...
    def on_renewal(self, node_id: str, view: View) -> None: ...
    def on_container_start(self, disk: Containers, task_id: str) -> None: ...
    def on_deletion(self, generation_id: str, folder: Folder) -> None: ...
    def on_snapshot(self, kept: KeptSnapshot) -> None: ...
    def on_snapshot_deletion(self, node_id: str, deletion: DeleteSnapshots) -> None: ...
    def on_remote_write(self, task_id: str, volume: Volume) -> None: ...
    def on_request(self, view: View, transaction: api.Transaction) -> None: ...
    def on_link_creation(self, router: Router, run: TaskRun) -> None: ...
    def committed_roots(self) -> list[bytes]: ...


class Cluster:
    """A cluster that starts with all of the scenario's managers and workers already joined."""

    # Set this before the machines start, as `CheckedCluster` does.
    observer: Observer

    def __init__(self, scenario: Scenario, trace: Trace) -> None:
        self.scenario = scenario
        self.streams = Streams(scenario.seed)
        self.loop = Loop()
        self.trace = trace
        self.network = Network(self.loop, self.streams.of("network"))
        self.network_rng = self.streams.of("streams")
        self.loads = Loads(self)
        self.behaviour = Behaviour()
        self.starts: dict[str, str] = {}
        self.sent_at_by_request_id: dict[str, float] = {}
        self.repositories = Repositories()
        self.is_registry_down = False
        self.goals = CoverageGoals(scenario.workloads)
        self.check_mutation = scenario.check_mutation
        self.timing = Timing(
            election_ticks=scenario.election_ticks,
            kept_entries=scenario.kept_entries,
            kept_bytes=scenario.snapshot_bytes // 4,
            snapshot_bytes=scenario.snapshot_bytes,
            message_bytes=scenario.message_bytes,
        )
        self.machines: dict[str, Machine] = {}
        # The machines that have left the cluster. They stay switched off.
        self.former_machines: dict[str, Machine] = {}
        self._clock_rng = self.streams.of("clocks")
        self._number = 0
        self._raft_id = 0

    def note(self, who: str, what: str, *details: object) -> None:
        self.trace.note(self.loop.now, who, what, *details)

    def new_number(self) -> int:
        self._number += 1
        return self._number

    def new_raft_id(self) -> int:
        """Return an unused Raft ID.

        Real IDs are random, but a counter is easier to read in a trace.
        """
        self._raft_id += 1
        return self._raft_id

    def new_disk(self, name: str) -> Disk:
        return Disk(self.loop, self.streams.of(f"disk/{name}/{self.new_number()}"))

    def new_machine(self, role: api.NodeRole.ValueType) -> Machine:
        name = f"n{len(self.machines) + len(self.former_machines) + 1}"
        rng = self._clock_rng
        clock = Clock(
            rate=1.0 + self.scenario.clock_drift * max(-1, min(1, rng.uniform(-2, 2))),
            offset_s=rng.uniform(0, 1000),
            skew_s=self.scenario.clock_skew_s * rng.uniform(-1, 1),
        )
        machine = Machine(self, name, role, clock)
        self.machines[name] = machine
        return machine

    def start_machines(self) -> None:
        managers = [self.new_machine(api.NODE_ROLE_MANAGER) for _ in range(self.scenario.managers)]
        workers = [self.new_machine(api.NODE_ROLE_WORKER) for _ in range(self.scenario.workers)]
        raft_ids = [self.new_raft_id() for _ in managers]
        members = [
            machine.as_member(raft_id) for raft_id, machine in zip(raft_ids, managers, strict=True)
        ]
        beginning = self._initial_state(managers, workers, members, api.ConfState(voters=raft_ids))
        addresses = [machine.address for machine in managers]
        for machine in (*managers, *workers):
            machine.known_managers = addresses
        self.observer.begin(Store.restore(beginning.image.pieces()))
        for raft_id, machine in zip(raft_ids, managers, strict=True):
            disk = self.new_disk(machine.name)
            disk.format(beginning)
            machine.begin_manager(raft_id, disk)
        for machine in self.machines.values():
            machine.start_agent()

    def _initial_state(
        self,
        managers: Sequence[Machine],
        workers: Sequence[Machine],
        members: Sequence[api.Member],
        conf_state: api.ConfState,
    ) -> NewCluster:
        transaction = bootstrap.bootstrap(
            cluster_id="cluster",
            spec=bootstrap.spec_with_defaults(
                api.ClusterSpec(
                    heartbeat_period_ns=self.scenario.heartbeat_period_ns,
                    task_history_limit=self.scenario.task_history_limit,
                    snapshot_interval=self.scenario.snapshot_interval,
                    rebalance_after_ns=self.scenario.rebalance_after_ns,
                    failover=SHORT_WAIT,
                )
            ),
            root_certificate_pem=FIRST_ROOT,
            secrets=api.ClusterSecrets(),
            node_id=managers[0].name,
            description=managers[0].description,
            availability=api.NODE_AVAILABILITY_ACTIVE,
            address=managers[0].name,
            member=members[0],
            now_ns=EPOCH_NS,
        )
        transaction.changes[0].create.cluster.feature_level = self.scenario.feature_level
        for number, machine in enumerate((*managers[1:], *workers)):
            node = machine.as_node(machine.role, EPOCH_NS)
            node.number = number + 2  # The first manager has number 1.
            node.spec.annotations.labels[ZONE] = ZONES[number % len(ZONES)]
            transaction.changes.append(api.Change(create=api.Object(node=node)))
        for member in members[1:]:
            transaction.changes.append(api.Change(create=api.Object(member=member)))
        store = Store()
        payload = api.LogPayload(proposed_at_ns=EPOCH_NS, transactions=[transaction])
        (result,) = store.apply(1, 1, payload).results
        assert result.code == api.RESULT_OK, result.message
        return NewCluster(1, 1, conf_state, store.snapshot(1, 1, conf_state))

    def machine_of(self, node_id: str) -> Machine:
        """Return the machine that is or was this node."""
        return self.machines.get(node_id) or self.former_machines[node_id]

    def managers(self) -> list[ManagerHost]:
        """Return the managers whose process is running."""
        return [
            machine.manager
            for machine in self.machines.values()
            if machine.manager is not None and machine.manager.running
        ]

    def is_service_removed(self, service_id: str) -> bool:
        """Return True unless the running manager with the newest state has the service."""
        stores = (host.store for host in self.managers())
        newest = max(stores, key=lambda store: store.store_version, default=None)
        return newest is None or newest.service(service_id) is None

    def pick_machine(self, rng: random.Random) -> Machine:
        return rng.choice(list(self.machines.values()))

    def pick_manager(self, rng: random.Random) -> ManagerHost | None:
        """Return a random manager that is running and not paused, if there is one."""
        running = [host for host in self.managers() if host.responsive]
        return rng.choice(running) if running else None

    def manager_names(self) -> list[str]:
        """Return the names of all manager machines, including those that are down."""
        names = [name for name, m in self.machines.items() if m.manager is not None]
        return names or list(self.machines)

    def leader(self) -> ManagerHost | None:
        """Return the leader with the highest term, or None if there is no leader."""
        leaders = [host for host in self.managers() if host.leads]
        return max(leaders, key=lambda host: host.live_core.consensus.term, default=None)
