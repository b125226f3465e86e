"""pgbench in our pool, and in a plain folder, which is what a volume of Docker is.

The node runs in this process. Set TMPDIR to choose the file system.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from benchmarks import processes
from benchmarks.postgres import measure_rate, run_postgres, run_program
from benchmarks.report import OURS, SWARM, Row
from benchmarks.standby import start_pair
from benchmarks.suite.comparison import Comparison

_TURN_S = 3
# The first write to each block of a pool is slower (docs/design/data.md).
_WARMING_COMMITS = 15_000


def measure(comparison: Comparison) -> None:
    processes.run(_measure_rates(comparison))


async def _measure_rates(comparison: Comparison) -> None:
    async with start_pair() as (node, data):
        (plain := node.store.root / "plain").mkdir()
        async with run_postgres(plain) as outside, run_postgres(data) as pooled:
            homes = {SWARM: outside, OURS: pooled}
            await _take_turns(comparison, homes, "a new pool", clients=1)
            for home in homes.values():
                await run_program(home, "pgbench", f"--transactions={_WARMING_COMMITS}")
            for clients in (1, 8):
                await _take_turns(comparison, homes, "a used pool", clients)


async def _take_turns(
    comparison: Comparison, home_by_system: Mapping[str, Path], pool: str, clients: int
) -> None:
    rows = [
        Row(f"PostgreSQL in {pool}, clients: {clients}", one, "/s", []) for one in home_by_system
    ]
    for _ in range(comparison.rounds):
        for row in rows:
            row.values.append(await measure_rate(home_by_system[row.system], clients, _TURN_S))
    for row in rows:
        comparison.report.add(row)
