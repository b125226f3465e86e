"""Measure how many tasks the scheduler places per second of CPU time.

The reconciler creates and places the tasks, and the store commits them, without Raft or a disk. No
agent is connected, and the services have no networks and no ports.
"""

from __future__ import annotations

import argparse

from benchmarks.control_loop import ControlLoop
from benchmarks.report import OURS, Report, Row, quantile, run_benchmark
from swarm import api

_TASKS = 100_000


def constrained_spec(number: int, replicas: int) -> api.ServiceSpec:
    """Return a spec with three placement constraints, in one of sixty combinations."""
    constraints = [
        f"node.labels.zone==z{number % 5}",
        f"node.labels.disk!=d{number % 3}",
        f"node.labels.rack!=r{number % 4}",
    ]
    return _service_spec(replicas, api.Placement(constraints=constraints))


def plain_spec(replicas: int) -> api.ServiceSpec:
    return _service_spec(replicas, api.Placement())


def _service_spec(replicas: int, placement: api.Placement) -> api.ServiceSpec:
    spec = api.ServiceSpec(
        task=api.TaskSpec(container=api.ContainerSpec(image="demo"), placement=placement)
    )
    spec.replicated.replicas = replicas
    return spec


def workloads() -> dict[str, list[api.ServiceSpec]]:
    return {
        "1 service": [plain_spec(_TASKS)],
        "100 services, 3 constraints": [constrained_spec(n, _TASKS // 100) for n in range(100)],
    }


def measure_pipeline(nodes: int, specs: list[api.ServiceSpec]) -> Row:
    """Measure creating, placing and committing tasks through the reconciler and the store."""
    loop = ControlLoop(nodes)
    loop.reconciled.clear()
    loop.applied.clear()
    for number, spec in enumerate(specs):
        loop.create_service(f"service{number}", spec)
    reconciled, applied = sum(loop.reconciled), sum(loop.applied)
    return Row(
        "",
        OURS,
        "tasks/s",
        [_TASKS / (reconciled + applied)],
        extra={
            "making and placing µs a task": round(1e6 * reconciled / _TASKS),
            "committing µs a task": round(1e6 * applied / _TASKS),
            "most tasks on a node": max(
                len(loop.store.tasks_of_node(n.id)) for n in loop.store.nodes()
            ),
            "turn ms p50": round(1e3 * quantile(loop.reconciled, 0.5), 1),
            "p99": round(1e3 * quantile(loop.reconciled, 0.99), 1),
            "longest": round(1e3 * max(loop.reconciled), 1),
        },
    )


def measure(arguments: argparse.Namespace, report: Report) -> None:
    for count in arguments.nodes:
        for name, specs in workloads().items():
            row = measure_pipeline(count, specs)
            row.what = f"made, placed and committed: {_TASKS:,} tasks, {count:,} nodes, {name}"
            report.add(row)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1_000, 5_000])
    run_benchmark("Scheduler's CPU time, without agents, networks or ports", parser, measure)


if __name__ == "__main__":
    main()
