"""Measure how quickly a cluster recovers from losing its leader or a worker.

The benchmark times how long it takes until writes succeed, the node is marked down and its tasks
run elsewhere. It also checks that no acknowledged write is lost.

The cluster has three managers and two workers, which run containers with runc. A node's daemon,
agent and tasks are killed with SIGKILL. With `--silent`, its packets are dropped instead, so no
connection is reset. Only `--on process` without `--silent` and `--swarm` works without root.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field

import grpc
import grpc.aio

from benchmarks import docker_swarm
from benchmarks.cluster import (
    Cluster,
    NodeProcess,
    channel_to,
    create_request,
    create_with_retry,
    sleeping_service,
    wait_until,
)
from benchmarks.network import Network
from benchmarks.report import OURS, SWARM, Report, Row, run_benchmark
from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub

FIRST_WRITE = "first write accepted"
REPLACED = "its tasks run elsewhere"
_REPLICAS = 10
_ATTEMPT_S = 1.0
_LOST_S = 60.0


@dataclass(frozen=True, slots=True)
class Options:
    """The command's flags."""

    rounds: int = 20
    worker_rounds: int = 5
    writers: int = 4
    swarm: int = 0
    silent: bool = False
    on: str = "oci"


@dataclass(slots=True)
class Writers:
    """Clients that keep creating services.

    A failed request is retried on the next manager with the same request ID.
    """

    cluster: Cluster
    acknowledged: list[str] = field(default_factory=list[str])
    # The longest wait for an acknowledgement in the current round.
    longest_s: float = 0.0
    _tasks: list[asyncio.Task[None]] = field(default_factory=list[asyncio.Task[None]])
    _stopping: bool = False

    def start(self, count: int, pause_s: float) -> None:
        self._tasks = [asyncio.create_task(self._write_loop(n, pause_s)) for n in range(count)]

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def _write_loop(self, number: int, pause_s: float) -> None:
        managers = self.cluster.nodes[: self.cluster.managers]
        turn = number
        while not self._stopping:
            name = f"w-{secrets.token_hex(8)}"
            request = create_request(name)
            started = time.perf_counter()
            while True:
                try:
                    node = managers[turn % len(managers)]
                    await node.control.CreateService(request, timeout=_ATTEMPT_S)
                    break
                except grpc.aio.AioRpcError:
                    turn += 1
                    await asyncio.sleep(0.01)
            self.acknowledged.append(name)
            self.longest_s = max(self.longest_s, time.perf_counter() - started)
            await asyncio.sleep(pause_s)

    async def lost_writes(self) -> list[str]:
        """Return the names of services that were acknowledged but don't exist."""
        leader = await self.cluster.leader()
        listed = await leader.control.ListServices(api.ListServicesRequest(), timeout=30)
        there = {view.service.name for view in listed.services}
        return [name for name in self.acknowledged if name not in there]


async def write_accepted(node: NodeProcess) -> float:
    """Retry a write on one manager, and return the time at which it succeeded."""
    async with channel_to(node.socket) as channel:
        request = create_request(f"p-{secrets.token_hex(8)}")
        await create_with_retry(ControlStub(channel), request, _ATTEMPT_S)
        return time.perf_counter()


async def is_down(node: NodeProcess, lost: NodeProcess) -> bool:
    with contextlib.suppress(grpc.aio.AioRpcError):
        answer = await node.control.GetNode(api.GetNodeRequest(reference=lost.node_id), timeout=1)
        return answer.node.node.status.state == api.NODE_STATE_DOWN
    return False


@dataclass(slots=True)
class Times:
    """Recovery times in seconds after a node was lost, with one value per round."""

    first_write: list[float] = field(default_factory=list[float])
    every_survivor: list[float] = field(default_factory=list[float])
    longest_write: list[float] = field(default_factory=list[float])
    down: list[float] = field(default_factory=list[float])
    replaced: list[float] = field(default_factory=list[float])


async def lose_node(
    cluster: Cluster, lost: NodeProcess, cut: Callable[[], None], writers: Writers, times: Times
) -> None:
    """Run one round: start a service, fail a node and time the recovery.

    The service is removed afterwards so that it doesn't affect the next round.
    """
    asked = next(node for node in cluster.nodes[: cluster.managers] if node is not lost)
    service_id = await cluster.create_service(
        asked, sleeping_service(f"s-{secrets.token_hex(4)}", _REPLICAS)
    )
    await cluster.wait_running(asked, service_id, _REPLICAS)
    writers.longest_s = 0.0
    started = time.perf_counter()
    cut()
    was_leader = lost in cluster.nodes[: cluster.managers]
    if was_leader:
        survivors = cluster.other_managers(lost)
        accepted = await asyncio.gather(*(write_accepted(node) for node in survivors))
        times.first_write.append(min(accepted) - started)
        times.every_survivor.append(max(accepted) - started)
    await wait_until(lambda: is_down(asked, lost), _LOST_S, 0.02)
    times.down.append(time.perf_counter() - started)

    async def is_replaced() -> bool:
        with contextlib.suppress(grpc.aio.AioRpcError):
            tasks = await cluster.running_tasks(asked, service_id)
            return sum(task.node_id != lost.node_id for task in tasks) >= _REPLICAS
        return False

    await wait_until(is_replaced, _LOST_S, 0.02)
    times.replaced.append(time.perf_counter() - started)
    times.longest_write.append(writers.longest_s)
    await cluster.remove_service(asked, service_id)


async def run_rounds(cluster: Cluster, options: Options, report: Report, writers: Writers) -> None:
    network = cluster.network if options.silent else None
    how = "packets dropped" if network is not None else "SIGKILL"
    for what, count in (("leader", options.rounds), ("worker", options.worker_rounds)):
        times = Times()
        for number in range(count):
            lost = await cluster.leader() if what == "leader" else cluster.nodes[-1]
            if network is not None:
                await lose_node(cluster, lost, lambda: network.cut(lost.number), writers, times)  # noqa: B023
                network.heal(lost.number)
            else:
                await lose_node(cluster, lost, lambda: cluster.power_cut(lost), writers, times)  # noqa: B023
                await cluster.start(lost)
            await cluster.all_ready()
            print(f"  {what} {number + 1}/{count}: {_format_round(times)}", flush=True)
        _add_rows(report, f"{what} lost, {how}", times)


def _format_round(times: Times) -> str:
    shown = {
        "write": times.first_write,
        "all survivors": times.every_survivor,
        "down": times.down,
        "replaced": times.replaced,
    }
    return ", ".join(f"{name} {values[-1]:.2f} s" for name, values in shown.items() if values)


def _add_rows(report: Report, what: str, times: Times) -> None:
    for name, values in (
        (FIRST_WRITE, times.first_write),
        ("a write on every survivor", times.every_survivor),
        ("longest wait of a writer", times.longest_write),
        ("node down", times.down),
        (REPLACED, times.replaced),
    ):
        if values:
            report.add(Row(f"{what}: {name}", OURS, "s", values))


async def measure(options: Options, report: Report) -> None:
    network = Network() if options.silent or options.on == "oci" else None
    try:
        async with Cluster(managers=3, workers=2, runtime=options.on, network=network) as cluster:
            writers = Writers(cluster)
            writers.start(options.writers, 0.1)
            try:
                await run_rounds(cluster, options, report, writers)
            finally:
                await writers.stop()
            lost = await writers.lost_writes()
            extra: dict[str, float | int | str] = {"acknowledged": len(writers.acknowledged)}
            report.add(Row("acknowledged writes lost", OURS, "", [float(len(lost))], extra))
    finally:
        if network is not None:
            network.close()
    if options.swarm:
        await _measure_docker_swarm(options.swarm, report)


async def _measure_docker_swarm(count: int, report: Report) -> None:
    times = await docker_swarm.lose_leaders(count, _REPLICAS)
    for name, values in ((FIRST_WRITE, times.first_write), (REPLACED, times.replaced)):
        what = f"leader lost, SIGKILL: {name}"
        report.add(Row(what, SWARM, "s", values))
        report.compare(what, OURS, SWARM)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.failover", description=__doc__)
    parser.add_argument("--rounds", type=int, help="leaders lost")
    parser.add_argument("--worker-rounds", type=int, help="workers lost")
    parser.add_argument("--writers", type=int)
    parser.add_argument("--swarm", type=int, metavar="N", help="leaders of Docker Swarm lost")
    parser.add_argument("--silent", action="store_true", help="drop packets instead")
    parser.add_argument("--on", choices=("oci", "process"), help="our runtime")
    parser.set_defaults(**(defaults := asdict(Options())))
    run_benchmark(
        "A node lost, with writers at work",
        parser,
        lambda flags, report: measure(Options(*(getattr(flags, one) for one in defaults)), report),
    )


if __name__ == "__main__":
    main()
