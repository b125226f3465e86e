"""Compare the pause for a volume's snapshot with a pass of `rsync --inplace --no-whole-file`.

A container writes to every file of the volume all the time, as a busy database does. This needs
root and runc. Set TMPDIR to choose the file system.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from benchmarks.report import Report, Row, run_benchmark
from swarm import api
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import Identity, TaskRun
from swarm.worker.runtime.mounts import file_system_type
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.volumes.passes import RSYNC_FLAGS
from swarm.worker.volumes.snapshot import take_snapshot

_OURS, _RSYNC = "swarm", "rsync --inplace"
_FILE_MIB = 128
_MAX_PAUSE_S = 600
_WRITER = f"""
while sleep 0.05; do for file in /data/*; do
    dd if=/dev/urandom of=$file bs=8k count=1 seek=$((RANDOM % {_FILE_MIB * 128})) conv=notrunc
done; done 2>/dev/null
"""


async def _time_rsync(runtime: OciRuntime, volume: Path, copy: Path) -> float:
    flags = (*RSYNC_FLAGS, "--inplace", "--no-whole-file")
    command = ["rsync", *flags, f"{volume}/", f"{copy}/"]
    await asyncio.sleep(1)  # The container changes every file in this time.
    async with runtime.pauses.pause_writers([volume.name], _MAX_PAUSE_S):
        started = time.perf_counter()
        await asyncio.to_thread(subprocess.run, command, check=True)
        return time.perf_counter() - started


async def measure(arguments: argparse.Namespace, report: Report) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        runtime = OciRuntime(Identity(f"bench{os.getpid()}", "n1"), folder / "oci")
        volume = runtime.volumes.directory / "data"
        mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source=volume.name, target="/data")
        spec = api.ContainerSpec(image=DEMO_REFERENCE, args=["sh", "-c", _WRITER], mounts=[mount])
        what = f"pause with {arguments.mib} MiB on {file_system_type(folder)}"
        ours, theirs = Row(what, _OURS, "s", []), Row(what, _RSYNC, "s", [])
        try:
            await runtime.prepare(TaskRun("writer", "writer", spec))
            for number in range(arguments.mib // _FILE_MIB):
                (volume / str(number)).write_bytes(os.urandom(_FILE_MIB << 20))
            await runtime.start("writer")
            for _ in range(arguments.rounds):
                into = folder / "snapshot"
                taken = await take_snapshot({"data": volume}, into, runtime.pauses, _MAX_PAUSE_S)
                ours.values.append(taken.paused_ns / 1e9)
                copy = taken.folder_by_volume["data"]
                theirs.values.append(await _time_rsync(runtime, volume, copy))
                shutil.rmtree(into)
        finally:
            await runtime.remove("writer")
            await runtime.close()
    report.add(ours)
    report.add(theirs)
    report.compare(what, _OURS, _RSYNC)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.volume_pause", description=__doc__)
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--rounds", type=int, default=3)
    run_benchmark("The pause for a volume's snapshot", parser, measure)


if __name__ == "__main__":
    main()
