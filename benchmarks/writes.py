"""Measure writes per second through three managers, with 1 to 256 clients.

The workloads are service creations, service updates, raw Raft proposals and empty gRPC calls.
Docker Swarm and etcd (256-byte puts) can be measured on the same disk, with three members each.

All clients share one Python process and compete with the servers for CPU. Raw proposals are
generated inside the leader.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, cast

import grpc.aio

from benchmarks import processes
from benchmarks.closed_loop import Act, closed_loop
from benchmarks.cluster import Cluster, NodeProcess, channel_to, sleeping_service
from benchmarks.report import Report, Row, finish, quantile
from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.manager.api.calls import CallStream
from swarm.node.main import GRPC_SETTINGS

if TYPE_CHECKING:
    from swarm.api.v1.control_pb2_grpc import ControlAsyncStub

OURS, SWARM, ETCD = "ours", "Docker Swarm", "etcd"
CREATIONS, UPDATES, PROPOSALS = "creations", "updates", "raw proposals"
EMPTY = "empty calls"

_IDLE_S = 3.0

Runs = list[tuple[list[float], float]]


def row_title(kind: str, clients: int) -> str:
    return f"{kind}, {clients} client{'s' if clients > 1 else ''}"


@dataclass(slots=True)
class CpuMeter:
    """Measures the CPU time that the servers and this process use after its creation."""

    pids: list[int]
    _servers_s: float = field(init=False)
    _own_s: float = field(init=False)

    def __post_init__(self) -> None:
        self._servers_s = processes.cpu_seconds(self.pids)
        self._own_s = time.process_time()

    def servers_s(self) -> float:
        return processes.cpu_seconds(self.pids) - self._servers_s

    def own_s(self) -> float:
        return time.process_time() - self._own_s


def row_of(kind: str, clients: int, system: str, runs: Runs, used: CpuMeter) -> Row:
    latencies = [latency for run, _ in runs for latency in run]
    return Row(
        row_title(kind, clients),
        system,
        "/s",
        [len(run) / took for run, took in runs],
        {
            "p50 ms": round(1e3 * quantile(latencies, 0.5), 2),
            "p99 ms": round(1e3 * quantile(latencies, 0.99), 2),
            "writes": len(latencies),
            "servers CPU ms/write": round(1e3 * used.servers_s() / len(latencies), 2),
            "client CPU ms/write": round(1e3 * used.own_s() / len(latencies), 2),
        },
    )


async def measure_ours(counts: list[int], seconds: float, rounds: int, report: Report) -> None:
    async with Cluster(
        managers=3, leader_program="benchmarks.proposing_daemon", environment=GRPC_SETTINGS
    ) as cluster:
        leader = await cluster.leader()
        await _measure_idle(cluster, leader, report)
        pids = [pid for node in cluster.nodes for pid in node.pids()]
        for clients in counts:
            channels = [channel_to(leader.socket) for _ in range(clients)]
            for channel in channels:
                await channel.channel_ready()
            for system, stubs in _stubs_by_transport(channels).items():
                create = [_create_action(stubs) for _ in range(rounds)]
                used = CpuMeter(pids)
                runs = [await closed_loop(clients, seconds, act) for act in create]
                report.add(row_of(CREATIONS, clients, system, runs, used))
                update = await _update_action(stubs)
                used = CpuMeter(pids)
                runs = [await closed_loop(clients, seconds, update) for _ in range(rounds)]
                report.add(row_of(UPDATES, clients, system, runs, used))
            for channel in channels:
                await channel.close()
            used = CpuMeter(pids)
            runs = [await _run_proposals(leader, clients, seconds) for _ in range(rounds)]
            report.add(row_of(PROPOSALS, clients, OURS, runs, used))


def _stubs_by_transport(channels: list[grpc.aio.Channel]) -> dict[str, list[ControlAsyncStub]]:
    """Return client stubs for unary calls, for a stream per client and for a shared stream."""
    streams = [_stream_stub(CallStream(channel)) for channel in channels]
    return {
        OURS: [ControlStub(channel) for channel in channels],
        f"{OURS}, a stream each": streams,
        f"{OURS}, one stream": [streams[0]] * len(channels),
    }


def _stream_stub(calls: CallStream) -> ControlAsyncStub:
    return ControlStub(cast("grpc.aio.Channel", calls))


async def empty_calls(counts: list[int], seconds: float, rounds: int, report: Report) -> None:
    """Measure empty gRPC calls, which give a lower bound for the cost of a write."""
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as folder:
        socket = Path(folder) / "sock"
        command = [sys.executable, "-m", "benchmarks.empty_calls", socket]
        server = processes.start(command, Path(folder) / "log")
        try:
            for clients in counts:
                channels = [channel_to(socket) for _ in range(clients)]
                for channel in channels:
                    await channel.channel_ready()
                create = _create_action([ControlStub(channel) for channel in channels])
                used = CpuMeter([server.pid])
                runs = [await closed_loop(clients, seconds, create) for _ in range(rounds)]
                report.add(row_of(EMPTY, clients, OURS, runs, used))
                for channel in channels:
                    await channel.close()
        finally:
            processes.stop_process(server)


def _create_action(stubs: list[ControlAsyncStub]) -> Act:
    run = secrets.token_hex(4)

    async def create(client: int, number: int) -> None:
        await _create_service(stubs[client], f"{run}-{client}-{number}")

    return create


async def _create_service(stub: ControlAsyncStub, name: str) -> api.ServiceView:
    request = api.CreateServiceRequest(
        request_id=secrets.token_hex(16), spec=sleeping_service(name, 0)
    )
    return (await stub.CreateService(request, timeout=30)).service


async def _update_action(stubs: list[ControlAsyncStub]) -> Act:
    """Return a function that updates a label on the calling client's own service."""
    run = secrets.token_hex(4)
    views = [await _create_service(stub, f"{run}-{number}") for number, stub in enumerate(stubs)]

    async def update(client: int, number: int) -> None:
        view = views[client]
        view.spec.annotations.labels["x"] = str(number)
        request = api.UpdateServiceRequest(
            request_id=secrets.token_hex(16),
            service_id=view.service.id,
            version=view.service.meta.version,
            spec=view.spec,
        )
        views[client] = (await stubs[client].UpdateService(request, timeout=30)).service

    return update


async def _run_proposals(
    leader: NodeProcess, clients: int, seconds: float
) -> tuple[list[float], float]:
    from benchmarks.proposing_daemon import SOCKET

    reader, writer = await asyncio.open_unix_connection(
        leader.socket.with_name(SOCKET), limit=1 << 26
    )
    writer.write(f"{clients} {seconds}\n".encode())
    latencies, took = json.loads(await reader.readline())
    writer.close()
    return latencies, took


async def _measure_idle(cluster: Cluster, leader: NodeProcess, report: Report) -> None:
    for node in cluster.nodes:
        used = CpuMeter(node.pids())
        await asyncio.sleep(_IDLE_S)
        daemon, *agents = node.pids()
        report.add(
            Row(
                f"idle, {'leader' if node is leader else 'follower'}",
                OURS,
                "% CPU",
                [100 * used.servers_s() / _IDLE_S],
                {
                    "daemon MiB": round(processes.resident_mib(daemon)),
                    "agent MiB": round(sum(map(processes.resident_mib, agents))),
                },
            )
        )


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    if arguments.etcd:
        from benchmarks import etcd

        await etcd.measure_writes(arguments.clients, arguments.seconds, arguments.rounds, report)
    if arguments.swarm:
        from benchmarks import docker_swarm

        await docker_swarm.measure_writes(
            arguments.clients, arguments.seconds, arguments.rounds, report
        )
    await empty_calls(arguments.clients, arguments.seconds, arguments.rounds, report)
    await measure_ours(arguments.clients, arguments.seconds, arguments.rounds, report)
    for clients in arguments.clients:
        for kind in (CREATIONS, UPDATES):
            for peer in (SWARM, ETCD):
                report.compare(row_title(kind, clients), OURS, peer, more_is_better=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.writes", description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16, 64, 256])
    parser.add_argument("--seconds", type=float, default=5.0, help="of each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--etcd", action="store_true", help="etcd beside it")
    parser.add_argument("--swarm", action="store_true", help="Docker Swarm beside it; needs root")
    parser.add_argument("--json", type=Path, metavar="FILE")
    arguments = parser.parse_args()
    report = Report("Writes through three managers")
    processes.run(measure(arguments, report))
    finish(report, arguments.json)


if __name__ == "__main__":
    main()
