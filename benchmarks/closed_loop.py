"""Measure throughput with clients that send each request as soon as the last is answered."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from benchmarks import processes
from benchmarks.report import Report, Row, quantile

CREATIONS, UPDATES = "creations", "updates"

# Runs a number of clients for some seconds, and returns the latencies and the elapsed time.
Round = Callable[[int, float], Awaitable[tuple[list[float], float]]]

# Sends one request, given the client's index and the request's sequence number.
Act = Callable[[int, int], Awaitable[None]]


async def closed_loop(clients: int, seconds: float, act: Act) -> tuple[list[float], float]:
    """Run the clients for `seconds`. Return all latencies and the elapsed time, in seconds."""
    latencies: list[float] = []
    started = time.perf_counter()
    end = started + seconds

    async def client(number: int) -> None:
        count = 0
        while (begun := time.perf_counter()) < end:
            await act(number, count)
            latencies.append(time.perf_counter() - begun)
            count += 1

    await asyncio.gather(*(client(number) for number in range(clients)))
    return latencies, time.perf_counter() - started


def row_title(kind: str, clients: int) -> str:
    return f"{kind}, {clients} client{'s' if clients > 1 else ''}"


@dataclass(frozen=True, slots=True)
class Workload:
    """The client counts and durations with which every system is measured."""

    client_counts: list[int]
    seconds: float
    rounds: int
    report: Report

    async def measure(
        self, kind: str, clients: int, system: str, pids: list[int], run_round: Round
    ) -> None:
        """Run all rounds and report throughput, latency and the CPU time of the servers `pids`."""
        servers_s, own_s = processes.cpu_seconds(pids), time.process_time()
        runs = [await run_round(clients, self.seconds) for _ in range(self.rounds)]
        servers_s, own_s = processes.cpu_seconds(pids) - servers_s, time.process_time() - own_s
        latencies = [latency for run, _ in runs for latency in run]
        row = Row(row_title(kind, clients), system, "/s", [len(run) / took for run, took in runs])
        row.extra = {
            "p50 ms": round(1e3 * quantile(latencies, 0.5), 2),
            "p99 ms": round(1e3 * quantile(latencies, 0.99), 2),
            "writes": len(latencies),
            "servers CPU ms/write": round(1e3 * servers_s / len(latencies), 2),
            "client CPU ms/write": round(1e3 * own_s / len(latencies), 2),
        }
        self.report.add(row)
