"""Runs one simulation, which injects faults, repairs them and waits for the cluster to recover."""

from __future__ import annotations

import gc
import time
import traceback
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field

from simulator.faults.failovers import strike_once
from simulator.faults.nemesis import Nemesis
from simulator.faults.poison import Poison
from simulator.invariants import CheckedCluster, files, ingress
from simulator.invariants.access import check_audit_log
from simulator.invariants.convergence import why_not_converged
from simulator.invariants.failovers import list_leases
from simulator.invariants.refusals import check_indexes
from simulator.invariants.routers import check_domains
from simulator.patching import patched
from simulator.scenario import FAILOVER_FAULTS, Scenario
from simulator.trace import Trace
from simulator.violation import Violation
from simulator.workloads.backups import BackupUser
from simulator.workloads.canaries import CanaryUser
from simulator.workloads.client import Client
from simulator.workloads.databases import DatabaseUser, follow_advice
from simulator.workloads.domains import DomainUser, ProxyAdmin
from simulator.workloads.drills import check_drill
from simulator.workloads.failovers import FailoverUser
from simulator.workloads.goal_clients import CLIENT_WORKLOADS, GoalClient
from simulator.workloads.notices import Receiver
from simulator.workloads.outcomes import Outcomes
from simulator.workloads.releases import ReleaseUser
from simulator.workloads.reports import check_reports
from simulator.workloads.sites import SiteUser
from simulator.workloads.snapshots import SnapshotUser
from simulator.workloads.standalone import ContainerUser
from simulator.workloads.transfers import TransferUser
from simulator.workloads.users import Team
from simulator.world.loop import spawn
from simulator.world.remote_writes import write_remotely
from simulator.world.snapshots import scaled_hours

# How long the cluster may take to recover, and how long it must then stay idle (virtual seconds).
CONVERGE_WITHIN_S = 90.0
QUIET_S = 3.0
_POLL_S = 0.25
_TRACE_LINES = 40
_WITH_DATA = {"volumes", "databases", "sites", "transfers", "backups", "failovers", "snapshots"}


@dataclass(slots=True)
class Result:
    seed: int
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    events: int = 0
    faults: dict[str, int] = field(default_factory=dict[str, int])
    operations: dict[str, int] = field(default_factory=dict[str, int])
    states: set[int] = field(default_factory=set[int])
    # Maps each workload to the steps of its goal that weren't reached.
    missed_steps: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    invariant: str = ""
    detail: str = ""
    trace: list[str] = field(default_factory=list[str])
    # The hash covers only the lines that were sent to a sink.
    sha256: str = ""

    @property
    def failed(self) -> bool:
        return bool(self.invariant)


@contextmanager
def _deferred_gc() -> Generator[None]:
    """Defer garbage collection to the end of the block, which saves a quarter of the run time."""
    gc.disable()
    try:
        yield
    finally:
        # No collection has run meanwhile, so all new garbage is in the youngest generation.
        gc.collect(0)
        gc.enable()


@_deferred_gc()
def simulate(scenario: Scenario, sink: Callable[[str], None] | None = None) -> Result:
    """Run one scenario and return its result. Send each line of the trace to `sink`."""
    trace = Trace(sink)
    result = Result(scenario.seed)
    began = time.process_time()
    cluster = CheckedCluster(scenario, trace)
    nemesis = Nemesis(cluster)
    try:
        with patched(Poison(scenario).patches()), scaled_hours(scenario):
            _run_scenario(cluster, nemesis)
    except Violation as violation:
        result.invariant, result.detail = violation.invariant, violation.detail
        result.trace = trace.last_lines(_TRACE_LINES)
        if violation.__cause__ is not None:
            result.trace += traceback.format_exception(violation.__cause__)[-4:]
    except Exception as error:
        error.add_note(f"The simulator has failed in seed {scenario.seed}.")
        raise
    result.virtual_s = cluster.loop.now
    result.events = cluster.invariants.checked
    result.faults = nemesis.counts
    result.operations = cluster.invariants.history.counts
    result.states = cluster.invariants.states.seen
    result.missed_steps = cluster.goals.missing_by_workload
    result.cpu_s = time.process_time() - began
    result.sha256 = trace.sha256
    return result


def _run_scenario(cluster: CheckedCluster, nemesis: Nemesis) -> None:
    scenario: Scenario = cluster.scenario
    loop = cluster.loop
    cluster.start_machines()
    cluster.invariants.watchers.append(Outcomes(cluster).record_steps)
    clients = [Client(cluster, number + 1) for number in range(scenario.clients)]
    for client in clients:
        spawn(loop, client.run(scenario.fault_period_s))
    container_user = ContainerUser(cluster)
    cluster.checks_at_rest.append(container_user.find_problem)
    if "notices" in scenario.workloads:
        receiver = Receiver(cluster)
        cluster.checks_at_rest.append(receiver.find_fault)
        spawn(loop, receiver.run())
    transfer_user, failover_user = TransferUser(cluster), FailoverUser(cluster)
    user_by_workload = {
        "containers": container_user,
        "users": Team(cluster),
        "releases": ReleaseUser(cluster),
        "canaries": CanaryUser(cluster),
        "sites": SiteUser(cluster),
        "domains": DomainUser(cluster),
        "databases": DatabaseUser(cluster),
        "transfers": transfer_user,
        "backups": BackupUser(cluster),
        "failovers": failover_user,
        "snapshots": SnapshotUser(cluster),
    }
    admin = ProxyAdmin(cluster)
    runs = [
        admin.prepare(name, user.run(scenario.fault_period_s))
        for name, user in user_by_workload.items()
        if name in scenario.workloads
    ]
    goal_clients = [
        GoalClient(cluster, name) for name in CLIENT_WORKLOADS if name in scenario.workloads
    ]
    runs += [client.run(scenario.fault_period_s) for client in goal_clients]
    awaited = [spawn(loop, run) for run in runs]
    spawn(loop, ingress.watch_backends(cluster))
    spawn(loop, files.watch_usage(cluster))
    if scenario.has_pools:
        spawn(loop, cluster.invariants.failovers.write_rows())
    if "snapshots" in scenario.workloads:
        spawn(loop, write_remotely(cluster))
    nemesis.start_faults()
    loop.run_until(scenario.fault_period_s)
    nemesis.stop_faults()

    def is_busy() -> bool:
        drains = any(user.changes_nodes for user in (transfer_user, failover_user, *goal_clients))
        return drains or any(client.busy for client in clients)

    awaited.append(spawn(loop, nemesis.make_satisfiable(is_busy)))
    if scenario.workloads & _WITH_DATA:
        spawn(loop, follow_advice(cluster, awaited[-1].done))
    _await_convergence(cluster, lambda: all(process.done.is_set for process in awaited))
    if scenario.rebalance_after_ns:
        _await_last_move(cluster)
    _stay_quiet(cluster)
    if scenario.has_networks:
        check_domains(cluster)
        _restart_idle_agent(cluster)
    _remove_poisoned(cluster)
    if "failovers" in scenario.workloads:
        _strike_data_nodes(cluster, failover_user, nemesis)
    check_reports(cluster)
    cluster.invariants.history.check_linearizable()
    for host in cluster.managers():
        check_indexes(host.store)
        check_audit_log(host.store, cluster.invariants.log.accepted_requests)
    if "drills" in scenario.workloads:
        if scenario.has_images:  # An agent that has restarted must report its images again.
            _await_convergence(cluster, lambda: True)
        check_drill(cluster)


def _await_convergence(cluster: CheckedCluster, asked: Callable[[], bool]) -> None:
    loop = cluster.loop
    deadline = loop.now + CONVERGE_WITHIN_S
    problem: str | None = "requests are still pending"
    while loop.now < deadline:
        loop.run_until(loop.now + _POLL_S)
        problem = why_not_converged(cluster) if asked() else "requests are still pending"
        if problem is None:
            return
    raise Violation(
        "the cluster converges", f"{problem}, {CONVERGE_WITHIN_S:g} s after the last fault"
    )


def _strike_data_nodes(cluster: CheckedCluster, user: FailoverUser, nemesis: Nemesis) -> None:
    """Inject faults that aim at a failover, and let the cluster recover from each."""
    loop, names = cluster.loop, [one for one in FAILOVER_FAULTS if one in cluster.scenario.faults]
    rng = cluster.streams.of("strikes")
    for name in rng.choices(names or FAILOVER_FAULTS[:1], k=cluster.scenario.aimed_faults):
        struck = spawn(loop, strike_once(cluster, user, name)).done
        while not struck.is_set:
            loop.run_until(loop.now + _POLL_S)
        _await_convergence(cluster, lambda: True)
        if not struck.value:
            return
        cluster.goals.reach("failovers", "struck")
        nemesis.counts[name] = nemesis.counts.get(name, 0) + 1


def _await_last_move(cluster: CheckedCluster) -> None:
    """Check that rebalancing comes to an end."""
    loop, moves, began = cluster.loop, cluster.invariants.moves, cluster.loop.now
    _await_convergence(cluster, lambda: loop.now > max(began, moves.last_move_at) + QUIET_S)


def _restart_idle_agent(cluster: CheckedCluster) -> None:
    """Check that restarting an agent in a stable cluster causes no routing changes."""
    machines = list(cluster.machines.values())
    before = {machine.name: machine.router.step_count for machine in machines}
    restarted = max(machines, key=lambda machine: len(machine.containers.running_ids()))
    leases = list_leases(cluster)
    restarted.agent.crash()
    restarted.start_agent()
    cluster.loop.run_until(cluster.loop.now + 1.0)
    _await_convergence(cluster, lambda: True)
    # An unfit standby may have waited for its replacement, and a first lease changes a router.
    leased = [cluster.machine_of(node_id) for node_id, _ in list_leases(cluster) - leases]
    others = (machine for machine in machines if machine not in leased)
    if count := sum(machine.router.step_count - before[machine.name] for machine in others):
        raise Violation("a restart changes no router", f"{restarted.name} caused {count} steps")


def _remove_poisoned(cluster: CheckedCluster) -> None:
    """Check that a service can be removed even if it makes the reconciler raise exceptions."""
    leader = cluster.leader()
    assert leader is not None, "the cluster is at rest"
    poisoned = [row for row in leader.store.services() if row.HasField("quarantine")]
    if poisoned:
        user = Client(cluster, cluster.scenario.clients + 1)
        removed = spawn(cluster.loop, user.remove_services(poisoned))
        _await_convergence(cluster, lambda: removed.done.is_set)


def _stay_quiet(cluster: CheckedCluster) -> None:
    """Check that a converged cluster stays converged and appends nothing to its log."""
    loop, log = cluster.loop, cluster.invariants.log
    # Let messages that are still in flight arrive first.
    loop.run_until(loop.now + 1.0)
    before = log.last_working_index
    loop.run_until(loop.now + QUIET_S)
    if len({host.live_core.consensus.applied_index for host in cluster.managers()}) > 1:
        loop.run_until(loop.now + 0.5)  # A background change, such as a clock's condition.
    if log.last_working_index != before:
        raise Violation(
            "a reconciler with nothing new proposes nothing",
            f"entry {log.last_working_index} came after rest at {before}",
        )
    if problem := why_not_converged(cluster):
        raise Violation("the cluster stays converged", problem)
