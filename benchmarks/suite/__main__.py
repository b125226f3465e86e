"""Time every feature through each interface beside Docker 28, and print the worst ratio first.

Each system runs on machines made of namespaces, so this needs root. All inputs come from the seed,
in a small and a large size. The systems take turns, and each result is checked.
"""

from __future__ import annotations

import argparse
import secrets
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from benchmarks import failover, processes
from benchmarks.report import Report, run_benchmark
from benchmarks.suite import (
    commands,
    data,
    database,
    idle,
    images,
    logs,
    ranking,
    replicas,
    site,
    streams,
    writes,
)
from benchmarks.suite.comparison import Comparison
from benchmarks.suite.inputs import Inputs
from benchmarks.suite.systems import NAME_BY_RUNTIME, form_cluster, start_ours, start_peer
from tests.support.docker import current_docker

Part = Callable[[Comparison], None]


def _measure_failover(comparison: Comparison) -> None:
    options = failover.Options(rounds=comparison.rounds, worker_rounds=0, swarm=1)
    processes.run(failover.measure(options, comparison.report))


# The parts of a group share their clusters, and run in this order.
_PARTS_BY_NODE_COUNT: dict[int, dict[str, Part]] = {
    1: {
        "idle": idle.measure,
        "replicas": replicas.measure,
        "streams": streams.measure,
        "images": images.measure_archives,
        "builds": images.measure_builds,
        "logs": logs.measure,
        "commands": commands.measure,
    },
    3: {"data": data.measure, "writes": writes.measure},
    # These start what they need.
    0: {"database": database.measure, "site": site.measure, "failover": _measure_failover},
}
_PARTS = [name for parts in _PARTS_BY_NODE_COUNT.values() for name in parts]


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    report.title += f", seed {arguments.seed}"
    for count, part_by_name in _PARTS_BY_NODE_COUNT.items():
        if not (chosen := [name for name in part_by_name if name in arguments.parts]):
            continue
        with tempfile.TemporaryDirectory(dir="/var/tmp") as scratch, ExitStack() as stack:
            inputs = Inputs(Path(scratch), arguments.seed)
            comparison = Comparison(inputs, arguments.rounds, arguments.on, report)
            if count:
                # What several nodes do for each other doesn't depend on the runtime.
                runtimes = arguments.on if count == 1 else arguments.on[:1]
                starts = [start_peer(inputs.folder, count)]
                starts += [start_ours(inputs.folder, count, runtime) for runtime in runtimes]
                comparison.systems = [stack.enter_context(start) for start in starts]
                comparison.time_systems(f"init with {count - 1} joins", form_cluster, rounds=1)
            for name in chosen:
                inputs.reseed(name)
                part_by_name[name](comparison)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.suite", description=__doc__)
    runtimes = list(NAME_BY_RUNTIME)
    parser.add_argument("--parts", nargs="+", choices=_PARTS, default=_PARTS)
    parser.add_argument("--on", nargs="+", choices=runtimes, default=runtimes, help="our runtimes")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--rounds", type=int, default=3, help="a large input gets only one")
    run_benchmark("Times as fast as Docker", parser, measure, ranking.print_ranking)


if __name__ == "__main__":
    main()
