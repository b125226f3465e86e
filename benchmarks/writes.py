"""Measure writes per second through three managers, as a program that uses the SDK gets them.

Docker Swarm can be measured on the same disk, also with three managers. Every system is called
through its public API, on its leader. The systems take turns, so that background load affects them
equally.

Each client is a thread with its own connection. All clients share one Python process, and compete
with the servers for CPU.
"""

from __future__ import annotations

import argparse
import itertools
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial

from benchmarks import docker_swarm, processes
from benchmarks.closed_loop import System, run_clients
from benchmarks.cluster import Cluster, sleeping_service
from benchmarks.report import OURS, SWARM, Report, Row, quantile, run_benchmark
from swarm import api
from swarm.client import Client

# A system may still work off its last writes, which must not slow down the next one.
_REST_S = 0.3
_BASELINE, _ADMIN, _DEPLOYER = "baseline", "admin", "deployer"


@dataclass(frozen=True, slots=True)
class _SdkWriter:
    """Writes services. With a `stack`, they belong to it and join its network."""

    client: Client
    stack: str

    def create(self, name: str) -> None:
        spec = sleeping_service(self._full_name(name), 0)
        if self.stack:
            spec.task.networks.add(network_name=self._full_name("net"))
            spec.endpoint.mode = api.ENDPOINT_MODE_DNSRR  # The network would run out of addresses.
        self.client.services.create(spec)

    def update(self, name: str, label: str) -> None:
        name = self._full_name(name)
        self.client.services.edit(name, lambda spec: spec.annotations.labels.update(x=label))

    def _full_name(self, name: str) -> str:
        return f"{self.stack}_{name}" if self.stack else name


@contextmanager
def _connect_sdk(environment: Mapping[str, str], stack: str = "") -> Generator[_SdkWriter]:
    with Client.from_env(environment) as client:
        yield _SdkWriter(client, stack)


async def describe_cluster(cluster: Cluster, name: str = OURS) -> System:
    pids = [pid for node in cluster.nodes for pid in node.pids()]
    environment = {"SWARM_HOST": f"unix://{(await cluster.leader()).socket}"}
    return System(name, pids, partial(_connect_sdk, environment))


async def _describe_users(cluster: Cluster) -> list[System]:
    """Return the cluster as an admin and a deployer reach its leader, with tokens over TLS."""
    pids, leader = (await describe_cluster(cluster)).pids, await cluster.leader()
    admin = api.UserSpec(role=api.USER_ROLE_ADMIN)
    deployer = api.UserSpec(role=api.USER_ROLE_DEPLOYER, stacks=["shop"])
    systems: list[System] = []
    with Client.from_env({}, hosts=[f"unix://{leader.socket}"]) as client:
        network = api.NetworkSpec(annotations=api.Annotations(name="shop_net"))
        client.networks.create(network)
        for name, spec in ((_ADMIN, admin), (_DEPLOYER, deployer)):
            spec.annotations.name = name
            environment = {"SWARM_TOKEN": client.users.create(spec), "SWARM_HOST": leader.address}
            systems.append(System(name, pids, partial(_connect_sdk, environment, "shop")))
    return systems


@dataclass(slots=True)
class _Turns:
    """The turns of one system with one workload."""

    system: System
    rates: list[float] = field(default_factory=list[float])
    latencies: list[float] = field(default_factory=list[float])
    servers_s: float = 0.0
    clients_s: float = 0.0

    def run_turn(self, clients: int, seconds: float, *, updates: bool) -> None:
        servers_s, clients_s = processes.cpu_seconds(self.system.pids), time.process_time()
        latencies, took = run_clients(self.system, clients, seconds, updates=updates)
        self.servers_s += processes.cpu_seconds(self.system.pids) - servers_s
        self.clients_s += time.process_time() - clients_s
        self.rates.append(len(latencies) / took)
        self.latencies += latencies

    def to_row(self, what: str) -> Row:
        row = Row(what, self.system.name, "/s", self.rates)
        row.extra = {
            "p50 ms": round(1e3 * quantile(self.latencies, 0.5), 2),
            "p99 ms": round(1e3 * quantile(self.latencies, 0.99), 2),
            "servers CPU ms/write": round(1e3 * self.servers_s / len(self.latencies), 2),
            "client CPU ms/write": round(1e3 * self.clients_s / len(self.latencies), 2),
        }
        return row


def _take_turns(systems: Sequence[System], arguments: argparse.Namespace, report: Report) -> None:
    for clients, updates in itertools.product(arguments.clients, (False, True)):
        all_turns = [_Turns(system) for system in systems]
        for _, turns in itertools.product(range(arguments.rounds), all_turns):
            turns.run_turn(clients, arguments.seconds, updates=updates)
            time.sleep(_REST_S)
        what = f"{'updates' if updates else 'creations'}, clients: {clients}"
        for turns in all_turns:
            report.add(turns.to_row(what))
        for ours, peer in ((OURS, SWARM), (OURS, _BASELINE), (_DEPLOYER, _ADMIN)):
            report.compare(what, ours, peer, more_is_better=True)


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with AsyncExitStack() as stack:
        systems = [await describe_cluster(await stack.enter_async_context(Cluster(managers=3)))]
        if arguments.baseline:
            other = Cluster(
                managers=3, environment={"PYTHONPATH": arguments.baseline, "PYTHONSAFEPATH": "1"}
            )
            systems.append(
                await describe_cluster(await stack.enter_async_context(other), _BASELINE)
            )
        if arguments.users:
            systems += await _describe_users(await stack.enter_async_context(Cluster(managers=3)))
        if arguments.swarm:
            systems.append(stack.enter_context(docker_swarm.serve_writes()))
        _take_turns(systems, arguments, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.writes", description=__doc__)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16, 64])
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each turn")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--swarm", action="store_true", help="also measure Docker Swarm (as root)")
    parser.add_argument("--users", action="store_true", help="also measure an admin and a deployer")
    parser.add_argument(
        "--baseline", help="also measure the managers of the checkout in this folder"
    )
    run_benchmark("Writes through three managers", parser, measure)


if __name__ == "__main__":
    main()
