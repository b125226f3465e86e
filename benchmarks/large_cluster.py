"""Check that a change costs the same in a large cluster as in a small one.

Real manager cores serve fake agents in virtual time, and a few nodes run the agent's network code.
Times are CPU time, without gRPC, a disk or the kernel. Each cluster is compared with the first one,
and the exit status is 1 if a check fails. For the largest cluster that we test, run:

    python -m benchmarks.large_cluster 100:3000 1000:100000 10000:300000
"""

from __future__ import annotations

import argparse
import gc
import random
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from statistics import median

from rich.console import Console
from rich.table import Table

from benchmarks.observed_node import ObservedNode
from benchmarks.virtual_cluster import GLOBAL_SERVICE, Costs, VirtualCluster, service_spec
from swarm import api
from swarm.manager.core.store import is_down

# Each figure is the median of this many changes.
_ROUNDS = 5
_PAUSE_S = 11 * 60
_DOWN_WITHIN_S = 5
_CHURN_S = 10


@dataclass(frozen=True, slots=True)
class Figure:
    """A measured value. If it has a check, a large cluster must stay within that."""

    what: str
    value: float
    below: float | None = None
    times_small_max: float | None = None

    def describe_check(self) -> str:
        if self.times_small_max is not None:
            return f"at most {self.times_small_max:g} times the first"
        return f"below {self.below:,g}" if self.below is not None else ""

    def holds(self, small: Figure) -> bool:
        if self.times_small_max is not None:
            return self.value <= self.times_small_max * small.value
        return self.below is None or self.value < self.below


class Measurements:
    """Makes changes in one cluster, and yields what they cost."""

    def __init__(self, nodes: int, tasks: int) -> None:
        self._cluster = VirtualCluster(nodes, tasks)
        self._rng = random.Random(2)
        # The first two nodes are the managers. Workers that leave are taken from the end.
        self._workers = list(self._cluster.agents.values())[2:]
        self._agent = self._workers[0]
        self._observed = self._observe_new_node()

    def measure_all(self) -> Iterator[Figure]:
        yield from self._replace_task("A published task", self._pick_published_service)
        yield from self._replace_task("A task of the global service", lambda: GLOBAL_SERVICE)
        yield from self._move_node()
        yield from self._remove_nodes()
        yield from self._create_services()
        yield from self._replace_many_tasks()
        yield from self._change_leader()

    def _replace_task(self, subject: str, pick_service: Callable[[], str]) -> Iterator[Figure]:
        costs: list[Costs] = []
        agent_s: list[float] = []
        host_bytes: list[int] = []
        for _ in range(_ROUNDS):
            self._observed.cpu_s, name = 0.0, pick_service()
            old = self._pick_task(name)
            costs.append(self._measure(partial(self._cluster.fail_task, old)))
            agent_s.append(self._observed.cpu_s)
            # These two nodes may enter or leave the network, and then get all of its routes.
            new = max(self._find_running_tasks(name), key=lambda task: task.meta.version)
            host_ids = {old.node_id, new.node_id}
            host_bytes.append(sum(map(costs[-1].bytes_by_node.pop, host_ids)))
        what = f"1. {subject} is replaced"
        sizes = [one.bytes_by_node.values() for one in costs]
        yield Figure(f"{what}: messages", max(one.messages for one in costs), below=200)
        yield Figure("   KB for the old and the new task's node", median(host_bytes) / 1e3)
        yield Figure("   KB for all other nodes", median(map(sum, sizes)) / 1e3)
        yield Figure("   most bytes for one of them", max(map(max, sizes)), below=2_000)
        yield Figure("   ms on an agent", 1e3 * median(agent_s), times_small_max=2)

    def _move_node(self) -> Iterator[Figure]:
        cluster, agent = self._cluster, self._agent
        moved_bytes = self._reconnect_after(lambda: None)
        faults = self._count_route_faults()
        new_bytes = cluster.costs.bytes_by_node[agent.node_id]
        yield Figure("2. A node moves to another manager: KB", moved_bytes / 1e3)
        yield Figure("   KB for a new node", new_bytes / 1e3)
        yield Figure("   % of a new node's bytes", 100 * moved_bytes / new_bytes, below=5)
        self._reconnect_after(cluster.restart_follower)
        faults += self._count_route_faults()
        self._reconnect_after(self._pause_cluster)
        faults += self._count_route_faults()
        yield Figure("   wrong tables after a move, a restart and a pause", faults, below=1)

    def _remove_nodes(self) -> Iterator[Figure]:
        longest = [max(self._measure(self._remove_worker).turns) for _ in range(_ROUNDS)]
        what = "3. A node leaves: ms of the longest turn"
        yield Figure(what, 1e3 * median(longest), times_small_max=3)

    def _create_services(self) -> Iterator[Figure]:
        cluster = self._cluster
        specs = [service_spec(f"new{number}", "stack0_default", 3) for number in range(_ROUNDS)]
        costs = [self._measure(partial(cluster.create_service, spec), 0.5) for spec in specs]
        spent = median(sum(one.turns) - one.heartbeats_s for one in costs)
        yield Figure("4. A new service of three replicas: ms", 1e3 * spent, times_small_max=2)
        yield Figure("   tasks that miss the only node that fits", self._fill_one_node(), below=1)
        numbers = range(cluster.stacks, cluster.stacks + _ROUNDS)
        costs = [self._measure(partial(cluster.deploy_stack, number), 0.5) for number in numbers]
        spent = median(sum(one.turns) - one.heartbeats_s for one in costs)
        yield Figure("A new stack: ms", 1e3 * spent)

    def _replace_many_tasks(self) -> Iterator[Figure]:
        def fail_tasks() -> None:
            for _ in range(10 * _CHURN_S):
                self._fail_published_task()
                self._cluster.run_for(0.1)

        self._cluster.wait_for_heartbeats()
        share = sum(self._measure(fail_tasks, 0.0).turns) / _CHURN_S
        yield Figure("Ten published tasks are replaced a second: % of a core", 100 * share)

    def _change_leader(self) -> Iterator[Figure]:
        turns = self._measure(self._cluster.replace_leader, 1.0).turns
        yield Figure("A new leader starts: ms of the longest turn", 1e3 * max(turns), below=700)
        yield Figure("   ms of all turns", 1e3 * sum(turns))

    def _measure(self, change: Callable[[], None], seconds: float | None = None) -> Costs:
        """Return a change's costs in the next seconds, or until all agents know about it."""
        cluster = self._cluster
        costs = cluster.costs = Costs()
        change()
        if seconds is None:
            cluster.wait_for_heartbeats()
        else:
            cluster.run_for(seconds)
        return costs

    def _pick_published_service(self) -> str:
        return f"stack{self._rng.randrange(self._cluster.stacks)}_web"

    def _find_running_tasks(self, service_name: str) -> list[api.Task]:
        store = self._cluster.store
        return store.running_tasks((store.service_by_name(service_name) or api.Service()).id)

    def _pick_task(self, service_name: str) -> api.Task:
        tasks = self._find_running_tasks(service_name)
        others = [task for task in tasks if task.node_id != self._agent.node_id]
        return self._rng.choice(others)

    def _fail_published_task(self) -> None:
        self._cluster.fail_task(self._pick_task(self._pick_published_service()))

    def _remove_worker(self) -> None:
        cluster, agent = self._cluster, self._workers.pop()
        cluster.send_message(agent, api.AgentMessage(goodbye=api.SessionGoodbye()))
        cluster.disconnect_agent(agent)
        cluster.run_for(0.1)
        if not is_down(cluster.store.node(agent.node_id)):
            raise SystemExit(f"Node {agent.node_id} has left, but isn't down.")

    def _fill_one_node(self) -> int:
        """Create a service that fits one node. Return how many of its tasks don't run there."""
        cluster, agent = self._cluster, self._workers[-1]
        description = api.NodeDescription()
        description.CopyFrom((cluster.store.node(agent.node_id) or api.Node()).description)
        description.resources.generic.add(kind="gpu", count=3)
        cluster.send_message(agent, api.AgentMessage(description=description))
        spec = service_spec("picky", "stack0_default", 3)
        spec.task.resources.reservations.generic.add(kind="gpu", count=1)
        cluster.create_service(spec)
        cluster.wait_for_heartbeats()
        return 3 - sum(task.node_id == agent.node_id for task in self._find_running_tasks("picky"))

    def _observe_new_node(self) -> ObservedNode:
        """Connect the observed agent to the leader without any routes, so that it gets them all."""
        cluster, agent = self._cluster, self._agent
        observed = ObservedNode(cluster.store.node(agent.node_id) or api.Node())
        agent.observer, agent.routes_version = observed.apply_assignments, 0
        self._measure(lambda: cluster.connect_agent(agent, cluster.leader_id), 0.1)
        return observed

    def _reconnect_after(self, interruption: Callable[[], None]) -> int:
        """Move the observed agent to the follower, and return the bytes that it gets there.

        While the agent has no session, a task is replaced and then `interruption` is called.
        """
        cluster, agent = self._cluster, self._agent
        cluster.disconnect_agent(agent)
        self._fail_published_task()
        cluster.run_for(1.0)
        interruption()
        costs = self._measure(lambda: cluster.connect_agent(agent, cluster.follower_id), 1.0)
        return costs.bytes_by_node[agent.node_id]

    def _pause_cluster(self) -> None:
        # The node goes down first, and the other agents must learn that before the time jumps.
        self._cluster.run_for(_DOWN_WITHIN_S)
        self._cluster.wait_for_heartbeats()
        self._cluster.skip_time(_PAUSE_S)
        # The managers forget old deletions when they see the next change.
        self._fail_published_task()
        self._cluster.run_for(1.0)

    def _count_route_faults(self) -> int:
        """Return 1 if the observed agent's routes differ from a new node's. It then gets those."""
        old, self._observed = self._observed, self._observe_new_node()
        return int(not old.has_same_routes(self._observed))


def _parse_size(text: str) -> tuple[int, int]:
    nodes, _, tasks = text.partition(":")
    return int(nodes), int(tasks)


def _format_value(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.large_cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    sizes = [(100, 3_000), (3_000, 30_000)]
    parser.add_argument("sizes", nargs="*", type=_parse_size, default=sizes, metavar="NODES:TASKS")
    table = Table("", title="The cost of a change", title_justify="left")
    columns: list[list[Figure]] = []
    for nodes, tasks in parser.parse_args().sizes:
        started = time.process_time()
        columns.append(list(Measurements(nodes, tasks).measure_all()))
        table.add_column(f"{nodes:,} nodes\n{tasks:,} tasks", justify="right")
        print(f"{nodes:,} nodes took {time.process_time() - started:.0f} s", flush=True)
        gc.unfreeze()
        gc.collect()
    table.add_column("check")
    has_failed = False
    for small, *larger in zip(*columns, strict=True):
        holds = all(figure.holds(small) for figure in larger)
        has_failed |= not holds
        values = (_format_value(figure.value) for figure in (small, *larger))
        table.add_row(small.what, *values, ("" if holds else "FAILED: ") + small.describe_check())
    Console(width=140).print(table)
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
