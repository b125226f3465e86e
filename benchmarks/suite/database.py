"""pgbench in our pool, and in a plain folder, which is what a volume of Docker is.

The node runs in this process. Set TMPDIR to choose the file system.
"""

from __future__ import annotations

from benchmarks import processes
from benchmarks.postgres import measure_rate, run_postgres
from benchmarks.report import OURS, SWARM, Row
from benchmarks.standby import start_pair
from benchmarks.suite.comparison import Comparison

_TURN_S = 4


def measure(comparison: Comparison) -> None:
    processes.run(_measure_rates(comparison))


async def _measure_rates(comparison: Comparison) -> None:
    async with start_pair() as (node, data):
        (plain := node.store.root / "plain").mkdir()
        async with run_postgres(plain) as outside, run_postgres(data) as pooled:
            for clients in (1, 8):
                what = f"PostgreSQL in the pool, clients: {clients}"
                rows = [Row(what, system, "/s", []) for system in (SWARM, OURS)]
                for _ in range(comparison.rounds):
                    for row, home in zip(rows, (outside, pooled), strict=True):
                        row.values.append(await measure_rate(home, clients, _TURN_S))
                for row in rows:
                    comparison.report.add(row)
