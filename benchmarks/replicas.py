"""Compare with Docker Swarm the time from `service create` until all replicas run.

Each system has one node, on its own machine made of namespaces. This project runs on a Docker
engine (`docker`), without an engine (`oci`), and with plain processes. The service has no network
and no port, so each system gives its containers its default connection. A node that can't have
networks would skip this work, and is refused. The systems take turns, so that background load
affects them equally.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from functools import partial

from benchmarks import engines, processes
from benchmarks.cluster import Cluster, sleeping_service
from benchmarks.docker_swarm import service_json
from benchmarks.engines import Engine
from benchmarks.network import Network
from benchmarks.report import SWARM, Report, Row, run_benchmark

_TIMEOUT_S = 180.0
_POLL_S = 0.02
_REST_S = 0.5
_IDLE_S = 5.0

# Starts the given number of replicas, removes them, and returns the startup time in seconds.
Measure = Callable[[int], Awaitable[float]]


def _docker_swarm(engine: Engine, replicas: int) -> float:
    api = engine.api
    started = time.perf_counter()
    api.call("POST", "/services/create", service_json("bench", replicas))
    while api.running_tasks("bench") < replicas:
        _check_time(started)
        time.sleep(_POLL_S)
    took = time.perf_counter() - started
    api.call("DELETE", "/services/bench")
    while api.count_containers():
        _check_time(started)
        time.sleep(0.1)
    api.close()
    return took


async def _time_ours(cluster: Cluster, replicas: int) -> float:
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


async def _start_node(stack: contextlib.AsyncExitStack, runtime: str) -> Cluster:
    if runtime == "process":
        return await stack.enter_async_context(Cluster())
    network = stack.enter_context(contextlib.closing(Network()))
    cluster = Cluster(runtime=runtime, network=network)
    if runtime == "docker":
        engine = await engines.start_engine(stack, network.machine(1))
        cluster.environment = {"DOCKER_HOST": f"unix://{engine.socket}"}
        cluster.wrapper = engine.inside()
    return await stack.enter_async_context(cluster)


async def _measure_idle(system: str, daemon_pid: int, report: Report) -> None:
    """Report the memory and CPU use of a daemon and all the processes that it has started."""
    await asyncio.sleep(_IDLE_S)  # The work of the start must be over.
    pids = [daemon_pid, *processes.descendants_of(daemon_pid)]
    before_s = processes.cpu_seconds(pids)
    await asyncio.sleep(_IDLE_S)
    more: dict[str, float | int | str] = {
        "% CPU": round(100 * (processes.cpu_seconds(pids) - before_s) / _IDLE_S, 1),
        "processes": len(pids),
        "sum of RSS": round(sum(map(processes.resident_mib, pids))),
    }
    _add_row(Row("an idle node", system, "MiB", [processes.joint_mib(pids)], more), report)


def _add_row(row: Row, report: Report) -> None:
    swarm = report.find_row(row.what, SWARM)
    if swarm is not None:
        row.extra["times Docker Swarm"] = round(swarm.median / row.median, 2)
    report.add(row)


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with contextlib.AsyncExitStack() as stack:
        systems: dict[str, Measure] = {}
        if "docker" in arguments.on:
            engine = await engines.start_in_swarm_mode(stack)
            systems[SWARM] = lambda replicas: asyncio.to_thread(_docker_swarm, engine, replicas)
            await _measure_idle(SWARM, engine.pids()[0], report)
        for runtime in arguments.on:
            cluster, name = await _start_node(stack, runtime), f"ours on {runtime}"
            systems[name] = partial(_time_ours, cluster)
            if runtime == "oci":
                await _measure_idle(name, cluster.nodes[0].pids()[0], report)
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
    for name, taken in values.items():
        _add_row(Row(f"{replicas} replicas running", name, "s", taken), report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.replicas", description=__doc__)
    parser.add_argument("--replicas", type=int, nargs="+", default=[3, 10, 50])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--on",
        nargs="+",
        choices=("docker", "oci", "process"),
        default=["docker", "oci"],
        help="runtimes to measure (docker adds Docker Swarm, docker and oci need root)",
    )
    run_benchmark("From create to all replicas running, one node", parser, measure)


if __name__ == "__main__":
    main()
