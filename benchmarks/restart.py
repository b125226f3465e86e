"""Measure how long a manager takes to restart after writing 1,000,000 log entries.

A node is initialized and stopped, and `stopped_manager` fills its log. The last 10,000 entries get
one fsync each. Writing stops just before a snapshot is due, which is the worst case for replay. The
real daemon is then restarted repeatedly and timed until it serves a linearizable read. If strace is
installed, one more start records which log and snapshot files are opened.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import re
import secrets
import shutil
import signal
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import grpc.aio

from benchmarks import processes
from benchmarks.cluster import Cluster, NodeProcess, sleeping_service
from benchmarks.report import OURS, Report, Row, run_benchmark
from benchmarks.stopped_manager import stopped_manager, write_entries
from swarm import api
from swarm.manager.core.controlapi import service
from swarm.manager.core.store import RandomIds, View, revision_id
from swarm.manager.storage.wal_segments import list_segments

_BATCH = 200
_SINGLE = 10_000
_SERVICES = 1_000
_INTERVAL = 10_000
_SPARED = 100
_ANSWER_S = 60.0


def create_payloads(view: View, count: int) -> Iterator[api.LogPayload]:
    """Yield log entries that each create a service and remove the one from 1,000 entries ago."""
    ids = RandomIds(secrets.randbits)
    run = secrets.token_hex(4)
    spec = sleeping_service(run, 0)
    first = service.create(view, spec, ids, "benchmark")
    made: list[str] = []
    for number in range(count):
        payload = api.LogPayload(proposed_at_ns=time.time_ns(), transactions=[first])
        transaction = payload.transactions[0]
        transaction.request_id = secrets.token_hex(16)
        created = transaction.changes[0].create.service
        row = transaction.changes[1].create.service_revision
        created.id = row.service_id = ids.new()
        created.name = row.spec.annotations.name = f"{run}-{number}"
        row.id = revision_id(created.id, 1)
        made.append(created.id)
        if number >= _SERVICES:
            transaction.changes.extend(_removal_changes(made[number - _SERVICES]))
        yield payload


def _removal_changes(service_id: str) -> list[api.Change]:
    first = revision_id(service_id, 1)
    return [
        api.Change(delete=api.Deletion(table=api.TABLE_SERVICE, id=service_id)),
        api.Change(delete=api.Deletion(table=api.TABLE_SERVICE_REVISION, id=first)),
    ]


async def fill_log(node: NodeProcess, entries: int, report: Report) -> int:
    """Fill a stopped manager's log and return the index of the last entry."""
    started, cpu = time.perf_counter(), time.process_time()
    async with stopped_manager(node.folder / "state") as manager:
        consensus = manager.core.consensus
        # Stop short of the next snapshot, leaving room for the entries that each restart writes.
        last = (entries - 1) // _INTERVAL * _INTERVAL + _INTERVAL - _SPARED
        rest = last - consensus.applied_index
        single = min(_SINGLE, rest)
        payloads = create_payloads(manager.store, rest)
        await write_entries(manager, islice(payloads, rest - single), _BATCH)
        await write_entries(manager, payloads, 1)
        last = consensus.applied_index
        took, used = time.perf_counter() - started, time.process_time() - cpu
        row = Row("entries written", OURS, "/s", [rest / took])
        report.add(row)
        row.extra |= {"entries": last, "CPU µs/entry": round(1e6 * used / rest)}
    return last


def on_disk(node: NodeProcess) -> dict[str, float | int | str]:
    """Return the size and file counts of the node's Raft log and snapshots."""
    raft = node.folder / "state" / "raft"
    files = [path.stat() for path in raft.rglob("*") if path.is_file()]
    segments = list_segments(raft / "wal")
    return {
        "MiB on disk": round(sum(file.st_blocks * 512 for file in files) / (1 << 20), 1),
        "segments": len(segments),
        "first entry kept": segments[0].first_index,
        "snapshots": len(list((raft / "snapshots").glob("*.snap"))),
    }


async def start_and_read(cluster: Cluster, node: NodeProcess, *before: str) -> tuple[float, float]:
    """Start a daemon and return the wall and CPU seconds until it serves a read."""
    started = time.perf_counter()
    cluster.launch(node, *before)
    while True:
        with contextlib.suppress(grpc.aio.AioRpcError):
            await node.control.ListNodes(api.ListNodesRequest(), timeout=_ANSWER_S)
            break
        if not node.running:
            raise RuntimeError(f"{node.name}: {processes.last_lines(node.log)}")
        await asyncio.sleep(0.01)
    assert node.process is not None
    return time.perf_counter() - started, processes.cpu_seconds([node.process.pid])


async def stop_node(node: NodeProcess) -> None:
    assert node.process is not None
    await asyncio.to_thread(processes.stop_process, node.process)


async def time_restarts(
    cluster: Cluster, node: NodeProcess, rounds: int
) -> tuple[list[float], float]:
    """Restart a node repeatedly. Return each startup time and the mean CPU time in seconds."""
    took: list[float] = []
    cpu = 0.0
    for _ in range(rounds):
        await stop_node(node)
        seconds, used = await start_and_read(cluster, node)
        took.append(seconds)
        cpu += used / rounds
    return took, cpu


async def opened_files(cluster: Cluster, node: NodeProcess) -> list[str]:
    """Return the names of the log and snapshot files that the daemon opens at startup."""
    await stop_node(node)
    trace = cluster.folder / "trace"
    await start_and_read(
        cluster, node, "strace", "-f", "-qq", "-e", "trace=openat", "-o", str(trace)
    )
    for pid in node.pids()[1:]:
        os.kill(pid, signal.SIGTERM)
    await stop_node(node)
    paths = re.findall(r'openat\(.*?"([^"]*\.(?:wal|snap))"', trace.read_text(errors="replace"))
    return sorted({Path(path).name for path in paths})


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    async with Cluster(managers=1) as cluster:
        node = cluster.nodes[0]
        await stop_node(node)
        last = await fill_log(node, arguments.entries, report)
        kept = on_disk(node)
        await start_and_read(cluster, node)
        took, cpu = await time_restarts(cluster, node, arguments.rounds)
        row = Row(
            f"start after {last:,} entries", OURS, "s", took, {"CPU s": round(cpu, 2), **kept}
        )
        report.add(row)
        if shutil.which("strace") is not None:
            names = await opened_files(cluster, node)
            print(f"  opened at a start: {', '.join(names)}", flush=True)
            row.extra["files opened"] = len(names)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.restart", description=__doc__)
    parser.add_argument("--entries", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    run_benchmark("A manager's start after many log entries", parser, measure)


if __name__ == "__main__":
    main()
