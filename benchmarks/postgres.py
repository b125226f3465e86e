"""Run the machine's PostgreSQL and pgbench on a folder. This needs root."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

_SCALE = 20  # pgbench's tables then take 300 MB.
_AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")


def _find_program(name: str) -> Path:
    return max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))


async def run_program(home: Path, program: str, *arguments: str | Path) -> str:
    command = [*_AS_NOBODY, _find_program(program), *arguments]
    env = {**os.environ, "PGHOST": str(home), "PGDATA": "data/db", "PGDATABASE": "postgres"}
    ended = await asyncio.to_thread(
        subprocess.run, command, cwd=home, env=env, capture_output=True, text=True, check=True
    )
    return ended.stdout


@asynccontextmanager
async def run_postgres(data: Path) -> AsyncGenerator[Path]:
    """Yield a folder with the server's socket. A mount lets its user reach `data`."""
    home = Path(tempfile.mkdtemp())
    (home / "data").mkdir()
    for folder in (home, data):
        os.chown(folder, 65534, 65534)
    await asyncio.to_thread(subprocess.run, ["mount", "--bind", data, home / "data"], check=True)
    try:
        await run_program(home, "initdb", "--no-sync")
        await run_program(home, "pg_ctl", "start", "--log=log", f"--options=-h '' -k {home}")
        try:
            await run_program(home, "pgbench", "--initialize", f"--scale={_SCALE}")
            await run_program(home, "psql", "--command=CHECKPOINT")
            yield home
        finally:
            await run_program(home, "pg_ctl", "stop", "--mode=immediate")
    finally:
        await asyncio.to_thread(subprocess.run, ["umount", home / "data"], check=True)
        shutil.rmtree(home)


async def measure_rate(home: Path, clients: int, seconds: int) -> float:
    output = await run_program(home, "pgbench", f"--client={clients}", f"--time={seconds}")
    return float(re.findall(r"tps = ([\d.]+)", output)[0])
