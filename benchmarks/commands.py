"""Compare the daily commands of swarmctl with those of `docker` on Docker Swarm.

Each system has one node. A time covers the whole process, from its start until its exit. The
systems take turns, so that background load affects them equally.
"""

from __future__ import annotations

import argparse
import contextlib
import resource
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks import engines
from benchmarks.cluster import DEMO, Cluster
from benchmarks.report import OURS, SWARM, Report, Row, run_benchmark
from tests.support.docker import current_docker

_CREATE = (
    f"service create --detach --no-resolve-image --stop-grace-period 0s {{}} {DEMO} sleep 9999"
)
# Commands that read use the service "web", which has one running task. The others change a service
# without tasks, so that no container starts or stops during a measurement.
_COMMANDS = {
    "service ls": "service ls",
    "service ps": "service ps web",
    "service inspect": "service inspect web",
    "service logs": "service logs web",
    "service create": _CREATE.format("--name idle --replicas 0"),
    "service update": "service update --detach --env-add A=b idle",
    "service scale": "service scale --detach idle=0",
    "service rm": "service rm idle",
    "node ls": "node ls",
}


def _time_command(program: Sequence[str], command: str) -> tuple[float, float]:
    """Run a command, and return the time that passed and its own CPU time, in milliseconds."""
    started, cpu_before = time.perf_counter(), _cpu_of_children_s()
    subprocess.run([*program, *command.split()], check=True, stdout=subprocess.DEVNULL)
    return (time.perf_counter() - started) * 1000, (_cpu_of_children_s() - cpu_before) * 1000


def _cpu_of_children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _take_turns(programs: Mapping[str, Sequence[str]], rounds: int, report: Report) -> None:
    times: defaultdict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    for program in programs.values():
        _time_command(program, _CREATE.replace("--detach ", "").format("--name web"))
    for _ in range(rounds):
        for what, command in _COMMANDS.items():
            for system, program in programs.items():
                times[what, system].append(_time_command(program, command))
    for (what, system), samples in times.items():
        cpu_ms = statistics.median(cpu for _, cpu in samples)
        report.add(Row(what, system, "ms", [wall for wall, _ in samples], {"CPU ms": cpu_ms}))
    for what in _COMMANDS:
        report.compare(what, OURS, SWARM)


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with contextlib.AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(Cluster())
        swarmctl = Path(sys.executable).with_name("swarmctl")
        programs = {OURS: (str(swarmctl), "-H", f"unix://{cluster.nodes[0].socket}")}
        if arguments.swarm:
            engine = await engines.start_in_swarm_mode(stack)
            docker = current_docker.provide_programs() / "docker"
            programs[SWARM] = (str(docker), "-H", f"unix://{engine.socket}")
        _take_turns(programs, arguments.rounds, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.commands", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--swarm", action="store_true", help="also measure Docker Swarm, as root")
    run_benchmark("Daily commands, as whole processes", parser, measure)


if __name__ == "__main__":
    main()
