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
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, cast

import grpc.aio

from benchmarks import docker_swarm, etcd, processes
from benchmarks.closed_loop import CREATIONS, UPDATES, Act, Workload, closed_loop, row_title
from benchmarks.cluster import Cluster, NodeProcess, channel_to, create_request
from benchmarks.report import ETCD, OURS, SWARM, Report, Row, run_benchmark
from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.manager.api.calls import CallStream
from swarm.node.main import GRPC_SETTINGS

if TYPE_CHECKING:
    from swarm.api.v1.control_pb2_grpc import ControlAsyncStub

PROPOSALS = "raw proposals"
EMPTY = "empty calls"

_IDLE_S = 3.0


async def measure_ours(workload: Workload) -> None:
    async with Cluster(
        managers=3, leader_program="benchmarks.proposing_daemon", environment=GRPC_SETTINGS
    ) as cluster:
        leader = await cluster.leader()
        await _measure_idle(cluster, leader, workload.report)
        pids = [pid for node in cluster.nodes for pid in node.pids()]
        for clients in workload.client_counts:
            async with _open_channels(leader.socket, clients) as channels:
                for system, stubs in _stubs_by_transport(channels).items():
                    create = partial(_run_creations, stubs)
                    await workload.measure(CREATIONS, clients, system, pids, create)
                    update = partial(closed_loop, act=await update_action(stubs))
                    await workload.measure(UPDATES, clients, system, pids, update)
            await workload.measure(PROPOSALS, clients, OURS, pids, partial(_run_proposals, leader))


@asynccontextmanager
async def _open_channels(socket: Path, count: int) -> AsyncGenerator[list[grpc.aio.Channel]]:
    async with AsyncExitStack() as stack:
        channels = [await stack.enter_async_context(channel_to(socket)) for _ in range(count)]
        for channel in channels:
            await channel.channel_ready()
        yield channels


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


async def empty_calls(workload: Workload) -> None:
    """Measure empty gRPC calls, which give a lower bound for the cost of a write."""
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as folder:
        socket = Path(folder) / "sock"
        command = [sys.executable, "-m", "benchmarks.empty_calls", socket]
        server = processes.start(command, Path(folder) / "log")
        try:
            for clients in workload.client_counts:
                async with _open_channels(socket, clients) as channels:
                    create = partial(_run_creations, [ControlStub(channel) for channel in channels])
                    await workload.measure(EMPTY, clients, OURS, [server.pid], create)
        finally:
            processes.stop_process(server)


async def _run_creations(
    stubs: list[ControlAsyncStub], clients: int, seconds: float
) -> tuple[list[float], float]:
    run = secrets.token_hex(4)

    async def create(client: int, number: int) -> None:
        await _create_service(stubs[client], f"{run}-{client}-{number}")

    return await closed_loop(clients, seconds, create)


async def _create_service(stub: ControlAsyncStub, name: str) -> api.ServiceView:
    request = create_request(name)
    return (await stub.CreateService(request, timeout=30)).service


async def update_action(stubs: list[ControlAsyncStub]) -> Act:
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
        before_s = processes.cpu_seconds(node.pids())
        await asyncio.sleep(_IDLE_S)
        daemon, *agents = node.pids()
        report.add(
            Row(
                f"idle, {'leader' if node is leader else 'follower'}",
                OURS,
                "% CPU",
                [100 * (processes.cpu_seconds(node.pids()) - before_s) / _IDLE_S],
                {
                    "daemon MiB": round(processes.resident_mib(daemon)),
                    "agent MiB": round(sum(map(processes.resident_mib, agents))),
                },
            )
        )


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    workload = Workload(arguments.clients, arguments.seconds, arguments.rounds, report)
    if arguments.etcd:
        await etcd.measure_writes(workload)
    if arguments.swarm:
        await docker_swarm.measure_writes(workload)
    await empty_calls(workload)
    await measure_ours(workload)
    for clients in arguments.clients:
        for kind in (CREATIONS, UPDATES):
            for peer in (SWARM, ETCD):
                report.compare(row_title(kind, clients), OURS, peer, more_is_better=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.writes", description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16, 64, 256])
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--etcd", action="store_true", help="also measure etcd")
    parser.add_argument("--swarm", action="store_true", help="also measure Docker Swarm (as root)")
    run_benchmark("Writes through three managers", parser, measure)


if __name__ == "__main__":
    main()
