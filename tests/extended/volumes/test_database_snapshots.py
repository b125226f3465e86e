"""Snapshots of PostgreSQL under pgbench, in a real container and without a cluster."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from pathlib import Path

from swarm import api
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.volumes.copying.snapshot import take_snapshot
from tests.support.agent.runtimes import make_run
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.volumes import database
from tests.support.waiting import until

pytestmark = needs(*OCI, *TRANSFERS, "postgresql")


async def start_database(runtime: OciRuntime, folder: Path) -> str:
    """Start PostgreSQL with pgbench's tables, and return the place of its socket."""
    (sockets := folder / "sockets").mkdir()
    sockets.chmod(0o777)
    database._write_image(folder / "image.tar")
    (image,) = await runtime.images.load(folder / "image.tar")
    mounts = [
        api.Mount(type=api.MOUNT_TYPE_BIND, source="/usr", target="/usr", read_only=True),
        api.Mount(type=api.MOUNT_TYPE_BIND, source=str(sockets), target="/tmp"),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source="db_data", target="/data"),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source="db_wal", target="/wal"),
    ]
    await runtime.prepare(make_run("db", "db", image, mounts=mounts))
    await runtime.start("db")
    place = f"host={sockets}"
    until(lambda: database._answers(place))
    database._run(place, "pgbench", "--initialize", "--quiet", "--scale=6")
    database._query(place, "CREATE TABLE ledger (n int PRIMARY KEY)")
    return place


async def test_snapshots_of_a_busy_database_are_sound():
    # PostgreSQL's user can't enter pytest's folders.
    with tempfile.TemporaryDirectory() as name:
        (folder := Path(name)).chmod(0o755)
        runtime = OciRuntime(Identity(folder.name, "n1"), folder / "oci")
        volumes = {name: runtime.volumes.directory / name for name in database.VOLUMES}
        (folder / "checkpoint.sql").write_text("CHECKPOINT;")
        try:
            place = await start_database(runtime, folder)
            scripts = ("--builtin=tpcb-like@200", f"--file={folder}/checkpoint.sql@1")
            with database._start(place, "pgbench", "-n", "-c2", "-T3600", *scripts) as pgbench:
                try:
                    for number in range(10):
                        database._query(place, f"INSERT INTO ledger VALUES ({number})")
                        await take_snapshot(volumes, folder / "into", runtime.pauses, 60)
                        copies = (folder / "into/copies").rename(folder / "copies")
                        await asyncio.to_thread(
                            database.check_copy_sound, copies, range(number + 1)
                        )
                        shutil.rmtree(copies)
                        shutil.rmtree(folder / "into")
                    assert pgbench.poll() is None
                finally:
                    pgbench.kill()
        finally:
            await runtime.remove("db")
            await runtime.close()
