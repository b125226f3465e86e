"""Compare a volume's next backup with plain restic, after 1 % of its files have changed.

Each side has its own repository behind sftp-server on this machine, and expires nothing. Our time
includes the manager's check of the repository. The disk space is the peak on the whole file system,
so nothing else should write to it. This needs root and runc. Set TMPDIR to choose the file system.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from benchmarks.report import Report, Row, run_benchmark
from swarm import api
from swarm.security.certificates import Role
from swarm.worker.volumes.programs import find_program
from tests.support.volumes.nodes import TRANSFER, StepNode, StepNodes, mount_volume

_PAUSED, _LIVE, _RESTIC = "swarm", "swarm, max-pause=0", "restic"
_TIME, _PAUSE, _SPACE = "next backup", "pause", "extra disk space"
_MAX_PAUSE_NS = 600 * 10**9
_FILES_PER_FOLDER = 250
# A change in the last 2 s before a backup would make the following one read all files.
_SETTLE_S = 2.5
_SAMPLE_S = 0.1


async def _back_up(node: StepNode, store: StepNode, max_pause_ns: int) -> float:
    """Run the steps of one backup, and return the seconds of its pause."""
    name = f"pause{max_pause_ns}"
    repository = api.Repository(target_name="t", name=name, password="user", node=store.address)
    prepare = {"repository": repository, "key": "key", "use": api.REPOSITORY_USE_BACKUP}
    error = await node.run(prepare_repository=prepare)
    repository.password = "key"
    back_up = api.BackUpStep(
        repository=repository, backup=api.VolumeBackup(series="one"), max_pause_ns=max_pause_ns
    )
    result = await node.wait(node.start(["data"], back_up=back_up))
    if error or result.error:
        raise SystemExit(error or result.error)
    await node.store.remove(TRANSFER)
    return result.paused_ns / 1e9


async def _run_restic(folder: Path, *arguments: str | Path) -> float:
    command = [
        "restic", "--quiet", f"--repo=sftp:node:{folder}/plain", f"--cache-dir={folder}/cache",
        f"--option=sftp.command={find_program('sftp-server')}", *arguments,
    ]  # fmt: skip
    env = os.environ | {"RESTIC_PASSWORD": "user"}
    await asyncio.to_thread(lambda: subprocess.run(command, env=env, check=True))
    return 0.0


async def _measure_one(folder: Path, back_up: Callable[[], Awaitable[float]]) -> list[float]:
    """Return a backup's seconds, the seconds of its pause, and its peak of disk space in MB."""
    before = peak = shutil.disk_usage(folder).used
    started, running = time.perf_counter(), asyncio.ensure_future(back_up())
    while not (await asyncio.wait([running], timeout=_SAMPLE_S))[0]:
        peak = max(peak, shutil.disk_usage(folder).used)
    return [time.perf_counter() - started, running.result(), (peak - before) / 1e6]


async def _write_files(paths: list[Path], size_bytes: int) -> None:
    for path in paths:
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(os.urandom(size_bytes))
    await asyncio.to_thread(os.sync)
    await asyncio.sleep(_SETTLE_S)


async def _compare(
    folder: Path, nodes: StepNodes, arguments: argparse.Namespace, report: Report
) -> None:
    node, store = await nodes.add("node", Role.MANAGER), await nodes.add("store")
    if arguments.pool:
        await node.use_pool()
        node.store.pool.free_bytes_max = 2 * arguments.mb * 10**6
        await node.store.pool.adjust_size()
    volume = node.create_volume("data")
    await node.prepare_task("writer", "sleep 86400", mount_volume())
    await node.runtime.start("writer")
    paths = [volume / f"{n // _FILES_PER_FOLDER}/{n}" for n in range(arguments.files)]
    size_bytes = arguments.mb * 10**6 // arguments.files
    await _write_files(paths, size_bytes)
    await _run_restic(folder, "init")
    systems = {
        _PAUSED: partial(_back_up, node, store, _MAX_PAUSE_NS),
        _LIVE: partial(_back_up, node, store, 0),
        _RESTIC: partial(_run_restic, folder, "backup", volume),
    }
    if arguments.pool:
        del systems[_LIVE]  # The label has no effect in the pool.
    for back_up in systems.values():
        await back_up()
    units = {_TIME: "s", _PAUSE: "s", _SPACE: "MB"}
    rows = {(what, name): Row(what, name, units[what], []) for what in units for name in systems}
    for _ in range(arguments.rounds):
        await _write_files(random.sample(paths, len(paths) // 100), size_bytes)
        for name, back_up in systems.items():
            for what, value in zip(units, await _measure_one(folder, back_up), strict=True):
                rows[what, name].values.append(value)
    for row in rows.values():
        report.add(row)
    for name in sorted(systems.keys() - {_RESTIC}):
        report.compare(_TIME, name, _RESTIC)


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    with tempfile.TemporaryDirectory() as name:
        nodes = StepNodes(Path(name))
        try:
            await _compare(Path(name), nodes, arguments, report)
        finally:
            await nodes.close()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backups", description=__doc__)
    parser.add_argument("--mb", type=int, default=2000)
    parser.add_argument("--files", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--pool", action="store_true", help="keep the volume in a btrfs pool")
    run_benchmark("The next backup of a volume", parser, measure)


if __name__ == "__main__":
    main()
