"""Measure one real swarmd with 1,000 and with 10,000 real sessions, and default settings.

The workers join and connect over TLS, but run no tasks. One more worker is a real swarmd, whose
packets are dropped at the end. It needs root, and twice as many open files as there are sessions.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import time
from contextlib import ExitStack, closing

from benchmarks import processes
from benchmarks.cluster import Cluster, NodeProcess, create_request, wait_until
from benchmarks.network import Network
from benchmarks.report import OURS, Report, Row, run_benchmark
from swarm import api

_WRITES = 200


async def _join_workers(cluster: Cluster, network: Network, count: int, stack: ExitStack) -> None:
    """Start a process that holds the sessions, so that they don't delay the measured writes."""
    process = await asyncio.create_subprocess_exec(
        *network.machine(1).inside(),
        *(sys.executable, "-m", "benchmarks.simulated_workers", str(count), cluster.join_address),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    stack.callback(processes.kill, [process.pid])  # Closing each session would take long.
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(f"{cluster.worker_token}\n".encode())
    if not await process.stdout.readline():
        raise SystemExit("The simulated workers have failed to join.")


async def _list_nodes(leader: NodeProcess) -> list[api.Node]:
    listed = await leader.control.ListNodes(api.ListNodesRequest(), timeout=30)
    return [view.node for view in listed.nodes]


def _count_disturbed(nodes: list[api.Node], since_ns: int) -> int:
    """Return how many nodes haven't been ready all the time."""
    statuses = (node.status for node in nodes)
    return sum(s.state != api.NODE_STATE_READY or s.changed_at_ns > since_ns for s in statuses)


async def _measure_size(leader: NodeProcess, seconds: float, report: Report) -> None:
    began_ns, pids = time.time_ns(), leader.pids()[:1]
    before = processes.cpu_seconds(pids)
    await asyncio.sleep(seconds)
    share = (processes.cpu_seconds(pids) - before) / seconds
    writes_ms: list[float] = []
    for number in range(_WRITES):
        started = time.perf_counter()
        await leader.control.CreateService(create_request(f"w{began_ns}-{number}"), timeout=30)
        writes_ms.append(1000 * (time.perf_counter() - started))
        await asyncio.sleep(0.02)
    nodes = await _list_nodes(leader)
    size = f"{len(nodes):,} nodes"
    cpu = Row("CPU of swarmd", size, "% of a core", [100 * share])
    cpu.extra["MiB"] = processes.resident_mib(pids[0])
    cpu.extra["nodes that weren't always ready"] = _count_disturbed(nodes, began_ns)
    report.add(cpu)
    report.add(Row("a write", size, "ms", writes_ms))


async def _measure_loss(cluster: Cluster, network: Network, report: Report) -> None:
    leader, worker = cluster.nodes

    async def is_down() -> bool:
        request = api.GetNodeRequest(reference=worker.node_id)
        view = (await leader.control.GetNode(request, timeout=5)).node
        return view.node.status.state == api.NODE_STATE_DOWN

    network.cut(worker.number)
    started = time.monotonic()
    await wait_until(is_down, 120, 0.1)
    report.add(Row("a silent node is down after", OURS, "s", [time.monotonic() - started]))


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    for size in arguments.nodes:
        with closing(Network()) as network:
            async with Cluster(workers=1, network=network) as cluster:
                with ExitStack() as workers:
                    await _join_workers(cluster, network, size - len(cluster.nodes), workers)
                    await _measure_size(cluster.nodes[0], arguments.seconds, report)
                    await _measure_loss(cluster, network, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sessions", description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1_000, 10_000])
    parser.add_argument("--seconds", type=float, default=30.0, help="time for measuring the CPU")
    run_benchmark("Many sessions on one manager", parser, measure)


if __name__ == "__main__":
    main()
