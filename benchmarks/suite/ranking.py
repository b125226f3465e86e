"""Sort a run's results by their ratio to Docker's, and print them."""

from __future__ import annotations

import statistics
from typing import NamedTuple

from benchmarks.report import SWARM, Report, Row, format_value


class Result(NamedTuple):
    ours: Row
    peer: Row

    @property
    def ratio(self) -> float:
        """Return how many times better we are. Only a rate is better if it is higher."""
        ratio = self.peer.median / self.ours.median
        return 1 / ratio if self.ours.unit.endswith("/s") else ratio


def rank_results(report: Report) -> list[Result]:
    """Return our rows that have a peer, the worst first."""
    pairs = ((row, report.find_row(row.what, SWARM)) for row in report.rows if row.system != SWARM)
    results = [Result(row, peer) for row, peer in pairs if peer and peer.median and row.median]
    return sorted(results, key=lambda result: result.ratio)


def print_ranking(report: Report) -> None:
    results = rank_results(report)
    print(f"\n{report.title}\n\n| ratio | work | through | ours | Docker |\n|---|---|---|---|---|")
    for result in results:
        figures = (f"{format_value(row.median)} {row.unit}" for row in result)
        cells = (f"{result.ratio:.2f}", result.ours.what, result.ours.system, *figures)
        print(f"| {' | '.join(cells)} |")
    ratios = [result.ratio for result in results]
    print(
        f"\n{sum(ratio >= 1 for ratio in ratios)} of {len(ratios)} are as fast as Docker's, "
        f"and the geometric mean is {statistics.geometric_mean(ratios):.2f}."
    )
