"""Measure what copies to a standby and snapshots cost.

Both nodes run in this process, and share one disk. This needs root, btrfs and PostgreSQL. Set
TMPDIR to choose the file system.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import tempfile
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from benchmarks.postgres import measure_rate, run_postgres, run_program
from benchmarks.report import OURS, Report, Row, run_benchmark
from swarm.host.background import cancel_and_wait
from swarm.host.trees import tree_bytes
from tests.support.volumes.nodes import StepNode, StepNodes
from tests.support.volumes.snapshots import measure_kept, take_snapshot
from tests.support.volumes.standbys import pair_up, send_copy

_FILES, _FILE_BYTES = 50_000, 40_000
_PERIOD_S = 10
# Two days have this many snapshots, and we put this many transactions between two of them.
_HOURS, _PER_HOUR = 48, 2000
_POOL_FREE_BYTES = 1 << 30


async def _time_copy(node: StepNode) -> float:
    started = time.perf_counter()
    if error := await send_copy(node):
        raise RuntimeError(error)
    return time.perf_counter() - started


def _read_cpu_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def _read_loopback_bytes() -> int:
    return int(Path("/sys/class/net/lo/statistics/rx_bytes").read_text())


async def _measure_small(node: StepNode, data: Path, rounds: int, report: Report) -> None:
    await _time_copy(node)
    for what in ("an idle copy", "a small copy"):
        row = Row(f"CPU time of both nodes for {what}", OURS, "ms", [])
        for number in range(5 * rounds):
            if what == "a small copy":
                (data / "file").write_text(str(number))
            before_s = _read_cpu_s()
            await _time_copy(node)
            row.values.append(1000 * (_read_cpu_s() - before_s))
        report.add(row)


async def _measure_files(node: StepNode, data: Path, rounds: int, report: Report) -> None:
    def write_files(numbers: range) -> None:
        for number in numbers:
            (folder := data / str(number // 500)).mkdir(exist_ok=True)
            (folder / str(number)).write_bytes(os.urandom(_FILE_BYTES))

    await asyncio.to_thread(write_files, range(_FILES))
    report.add(Row("first copy of 2 GB in 50,000 files", OURS, "s", [await _time_copy(node)]))
    row = Row("copy after 1 % of them have changed", OURS, "s", [])
    for number in range(rounds):
        await asyncio.to_thread(write_files, range(number, _FILES, 100))
        row.values.append(await _time_copy(node))
    report.add(row)


async def _measure_snapshots(node: StepNode, data: Path, rounds: int, report: Report) -> None:
    await node.store.put_in_pool("other")
    (other := node.store.data_of("other", "data")).mkdir(parents=True)
    async with run_postgres(data) as kept, run_postgres(other) as bare:
        times = Row("one snapshot", OURS, "s", [])
        for _ in range(_HOURS):
            for home in (kept, bare):
                await run_program(home, "pgbench", "--client=4", f"--transactions={_PER_HOUR // 4}")
                await run_program(home, "psql", "--command=CHECKPOINT")
            started = time.perf_counter()
            await take_snapshot(node)
            times.values.append(time.perf_counter() - started)
        report.add(times)
        started = time.perf_counter()
        space = Row(f"space of {_HOURS} snapshots", OURS, "MB", [measure_kept(node) / 1e6])
        space.extra = {"measured in s": time.perf_counter() - started}
        space.extra["MB of live data"] = tree_bytes(data) / 1e6
        report.add(space)
        for clients in (1, 8):
            what = f"pgbench with {clients} clients and snapshots"
            rows = [Row(what, system, "transactions/s", []) for system in (OURS, "pool")]
            for _ in range(rounds):
                await take_snapshot(node)
                for row, home in zip(rows, (kept, bare), strict=True):
                    row.values.append(await measure_rate(home, clients, 8))
            for row in rows:
                report.add(row)
            report.compare(what, OURS, "pool", more_is_better=True)


async def _measure_database(node: StepNode, data: Path, rounds: int, report: Report) -> None:
    async with run_postgres(data) as pooled:
        await _time_copy(node)
        flags = ("--client=4", "--rate=200", f"--time={rounds * _PERIOD_S + 3}", "--log")
        load = asyncio.create_task(run_program(pooled, "pgbench", *flags))
        times, sizes = Row("copy at 200 transactions a second", OURS, "s", []), list[int]()
        for _ in range(rounds):
            await asyncio.sleep(_PERIOD_S - sum(times.values[-1:]))
            before_bytes = _read_loopback_bytes()
            times.values.append(await _time_copy(node))
            sizes.append(_read_loopback_bytes() - before_bytes)
        await load
        # A line has the microseconds since a transaction was due, and last those until it began.
        lines = [
            line.split() for line in next(pooled.glob("pgbench_log.*")).read_text().splitlines()
        ]
        worst_s = max(int(line[2]) - int(line[-1]) for line in lines) / 1e6
        times.extra = {"MB": max(sizes) / 1e6, "slowest transaction in s": worst_s}
        report.add(times)


_PARTS = {
    "small": _measure_small,
    "database": _measure_database,
    "files": _measure_files,
    "snapshots": _measure_snapshots,
}


@asynccontextmanager
async def start_pair() -> AsyncGenerator[tuple[StepNode, Path]]:
    """Yield a node that has a standby, and the folder of its data in the pool."""
    with tempfile.TemporaryDirectory() as folder:
        nodes, watchers = StepNodes(Path(folder)), list[asyncio.Task[None]]()
        try:
            node, standby = await nodes.add("node"), await nodes.add("standby")
            for pool in (node.store.pool, standby.store.pool):
                pool.free_bytes_max = _POOL_FREE_BYTES
                watchers.append(asyncio.create_task(pool.watch(lambda _: None)))
            yield node, await pair_up(node, standby)
        finally:
            await cancel_and_wait(*watchers)
            await nodes.close()


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    for part in arguments.part or _PARTS:
        async with start_pair() as (node, data):
            await _PARTS[part](node, data, arguments.rounds, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.standby", description=__doc__)
    parser.add_argument("--part", action="append", choices=_PARTS)
    parser.add_argument("--rounds", type=int, default=3)
    run_benchmark("Copies to a standby", parser, measure)


if __name__ == "__main__":
    main()
