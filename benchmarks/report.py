"""Collect benchmark results and output them as a table or as JSON."""

from __future__ import annotations

import argparse
import json
import os
import platform
import statistics
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks import processes

OURS, SWARM = "ours", "Docker Swarm"


def quantile(values: Sequence[float], part: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(part * len(ordered)))]


@dataclass(slots=True)
class Row:
    """The samples of one metric on one system, measured in `unit`."""

    what: str
    system: str
    unit: str
    values: list[float]
    # Additional figures, such as percentiles, ratios and counts.
    extra: dict[str, float | int | str] = field(default_factory=dict[str, "float | int | str"])

    @property
    def median(self) -> float:
        return statistics.median(self.values)


@dataclass(slots=True)
class Report:
    title: str
    rows: list[Row] = field(default_factory=list[Row])
    started: str = field(default_factory=lambda: time.strftime("%Y-%m-%d %H:%M:%S %Z"))
    load_at_start: float = field(default_factory=lambda: os.getloadavg()[0])

    def add(self, row: Row) -> None:
        """Add a row and print it immediately, so that long runs show progress."""
        self.rows.append(row)
        extra = ", ".join(f"{key} {format_value(value)}" for key, value in row.extra.items())
        print(
            f"  {row.what} · {row.system}: {format_value(row.median)} {row.unit}"
            + (f" (n={len(row.values)})" if len(row.values) > 1 else "")
            + (f"; {extra}" if extra else ""),
            flush=True,
        )

    def find_row(self, what: str, system: str) -> Row | None:
        found = [row for row in self.rows if row.what == what and row.system == system]
        return found[0] if found else None

    def compare(self, what: str, ours: str, theirs: str, *, more_is_better: bool = False) -> None:
        """Add our speedup over another system to our row for the metric `what`."""
        mine, other = self.find_row(what, ours), self.find_row(what, theirs)
        if mine is None or other is None or not mine.median or not other.median:
            return
        ratio = mine.median / other.median if more_is_better else other.median / mine.median
        mine.extra[f"times {theirs}"] = round(ratio, 2)

    def print_table(self) -> None:
        table = Table(title=self.title, title_justify="left")
        for column in ("what", "system", "median", "best", "worst", "n", "more"):
            table.add_column(column, justify="left" if column in ("what", "system") else "right")
        for row in self.rows:
            extra = ", ".join(f"{key} {format_value(value)}" for key, value in row.extra.items())
            table.add_row(
                row.what,
                row.system,
                f"{format_value(row.median)} {row.unit}",
                format_value(min(row.values)),
                format_value(max(row.values)),
                str(len(row.values)),
                extra,
            )
        console = Console(width=None if os.isatty(1) else 140)
        console.print(table)

    def describe_machine(self) -> str:
        load = os.getloadavg()[0]
        return (
            f"{self.started}, {os.cpu_count()} CPUs, Python {platform.python_version()}, "
            f"Linux {platform.release()}; load average {self.load_at_start:.1f} before, "
            f"{load:.1f} at the end"
        )

    def write_json(self, path: Path) -> None:
        content: dict[str, Any] = {
            "title": self.title,
            "machine": self.describe_machine(),
            "rows": [asdict(row) for row in self.rows],
        }
        path.write_text(json.dumps(content, indent=2, ensure_ascii=False) + "\n")


def run_benchmark(
    title: str,
    parser: argparse.ArgumentParser,
    measure: Callable[[argparse.Namespace, Report], Coroutine[None, None, None] | None],
    print_results: Callable[[Report], None] = Report.print_table,
) -> None:
    """Parse the command line, run `measure`, which may be async, and output the results."""
    parser.add_argument("--json", type=Path, metavar="FILE", help="also save the results as JSON")
    arguments, report = parser.parse_args(), Report(title)
    if coroutine := measure(arguments, report):
        processes.run(coroutine)
    print_results(report)
    print(report.describe_machine())
    if arguments.json is not None:
        report.write_json(arguments.json)


def format_value(value: float | int | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:.0f}" if abs(value) >= 100 or value == int(value) else f"{value:.3g}"
