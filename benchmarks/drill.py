"""Compare a drill of all nodes with one plan of a drain for each node.

Three real managers have 100 simulated workers and 3,000 tasks. The leader answers, and its term
shows whether the work has caused an election.
"""

from __future__ import annotations

import argparse
import time

from benchmarks.cluster import Cluster, NodeProcess
from benchmarks.report import Report, Row, run_benchmark
from benchmarks.simulated_workers import SimulatedWorkers
from benchmarks.snapshot import create_tasks
from swarm import api

_DRILL, _PLANS = "one drill", "a plan for each node"


async def _read_term(leader: NodeProcess) -> int:
    reports = leader.control.WatchManagers(api.WatchManagersRequest())
    report = await anext(aiter(reports))
    reports.cancel()
    return max(manager.raft.term for manager in report.managers)


async def _run_drill(leader: NodeProcess) -> None:
    async for _ in leader.control.Drill(api.DrillRequest()):
        pass


async def _plan_drains(leader: NodeProcess) -> None:
    for view in (await leader.control.ListNodes(api.ListNodesRequest())).nodes:
        node = view.node
        drain = api.UpdateNodeRequest(node_id=node.id, version=node.meta.version, spec=node.spec)
        drain.spec.availability = api.NODE_AVAILABILITY_DRAIN
        await leader.control.Plan(api.PlanRequest(changes=[api.PlannedChange(update_node=drain)]))


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with (
        Cluster(managers=3) as cluster,
        SimulatedWorkers(arguments.workers, cluster.join_address, cluster.worker_token) as workers,
    ):
        leader = await cluster.leader()
        await create_tasks(cluster, leader, workers, arguments.tasks, arguments.services)
        what = f"{arguments.workers} workers, {workers.running:,} tasks"
        for system, work in ((_DRILL, _run_drill), (_PLANS, _plan_drains)):
            term, started = await _read_term(leader), time.perf_counter()
            await work(leader)
            row = Row(what, system, "s", [time.perf_counter() - started])
            row.extra["elections"] = await _read_term(leader) - term
            report.add(row)
        report.compare(what, _DRILL, _PLANS)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.drill", description=__doc__)
    parser.add_argument("--workers", type=int, default=100)
    parser.add_argument("--tasks", type=int, default=3_000)
    parser.add_argument("--services", type=int, default=100)
    run_benchmark("The cost of a drill", parser, measure)


if __name__ == "__main__":
    main()
