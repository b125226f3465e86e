"""Compare with Docker Swarm the time from `service create` until all replicas run.

Each system has one node. Docker Swarm runs on a private engine. This project runs on the same
engine (`docker`), without an engine (`oci`), and with plain processes. The systems take turns, so
that background load affects them equally.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable

from benchmarks import engines
from benchmarks.cluster import DEMO, Cluster, sleeping_service
from benchmarks.engines import Engine
from benchmarks.report import SWARM, Report, Row, run_benchmark

_TIMEOUT_S = 180.0
_POLL_S = 0.02
_REST_S = 0.5

# Starts the given number of replicas, removes them, and returns the startup time in seconds.
Measure = Callable[[int], Awaitable[float]]


def _docker_swarm(engine: Engine, replicas: int) -> float:
    api = engine.api
    started = time.perf_counter()
    engine.docker(
        *("service", "create", "-q", "--detach", "--name", "bench", "--replicas", str(replicas)),
        *("--restart-delay", "0s", "--stop-grace-period", "0s", "--no-resolve-image"),
        *(DEMO, "sleep", "100000"),
    )
    while api.running_tasks("bench") < replicas:
        _check_time(started)
        time.sleep(_POLL_S)
    took = time.perf_counter() - started
    engine.docker("service", "rm", "bench")
    while api.count_containers():
        _check_time(started)
        time.sleep(0.1)
    api.close()
    return took


async def time_ours(cluster: Cluster, replicas: int) -> float:
    """Return the seconds until all replicas run.

    This excludes CLI startup, whereas Docker's figure includes about 20 ms for it.
    """
    node = cluster.nodes[0]
    started = time.perf_counter()
    service_id = await cluster.create_service(node, sleeping_service("bench", replicas))
    await cluster.wait_running(node, service_id, replicas, _TIMEOUT_S)
    took = time.perf_counter() - started
    await cluster.remove_and_wait(node, service_id)
    return took


def _check_time(started: float) -> None:
    if time.perf_counter() - started > _TIMEOUT_S:
        raise TimeoutError("Docker Swarm's tasks do not run")


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with contextlib.AsyncExitStack() as stack:
        systems: dict[str, Measure] = {}
        if "docker" in arguments.on:
            engine = await engines.start_in_swarm_mode(stack)
            systems[SWARM] = lambda n: asyncio.to_thread(_docker_swarm, engine, n)
            environment = {"DOCKER_HOST": f"unix://{engine.socket}"}
        else:
            environment = {}
        for runtime in arguments.on:
            cluster = await stack.enter_async_context(
                Cluster(managers=1, runtime=runtime, environment=environment)
            )
            systems[f"ours on {runtime}"] = lambda n, cluster=cluster: time_ours(cluster, n)
        for run in systems.values():
            await run(1)  # This warm-up round is not reported.
        for replicas in arguments.replicas:
            await _take_turns(systems, replicas, arguments.rounds, report)


async def _take_turns(
    systems: dict[str, Measure], replicas: int, rounds: int, report: Report
) -> None:
    values: dict[str, list[float]] = {name: [] for name in systems}
    for _ in range(rounds):
        for name, run in systems.items():
            values[name].append(await run(replicas))
            await asyncio.sleep(_REST_S)
    what = f"{replicas} replicas running"
    for name, taken in values.items():
        row = Row(what, name, "s", taken, {"tasks/s": round(replicas / min(taken), 1)})
        swarm = report.find_row(what, SWARM)
        if swarm is not None:
            row.extra["times Docker Swarm"] = round(swarm.median / row.median, 2)
        report.add(row)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.replicas", description=__doc__)
    parser.add_argument("--replicas", type=int, nargs="+", default=[3, 10, 50])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--on",
        nargs="+",
        choices=("docker", "oci", "process"),
        default=["docker", "oci", "process"],
        help="runtimes to measure (docker adds Docker Swarm, docker and oci need root)",
    )
    run_benchmark("From create to all replicas running, one node", parser, measure)


if __name__ == "__main__":
    main()
