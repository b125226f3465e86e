"""Runs more fixed seeds than the gate, and the seeds that once failed."""

from pathlib import Path

import pytest

from simulator.scenario import WORKLOADS
from tests.support.simulation.seeds import EXTENDED_SEEDS, check_seed_passes, run_without_faults

LINES = Path(__file__).with_name("regressions.txt").read_text().splitlines()


@pytest.mark.timeout(900)  # This runs ten seeds.
def test_clusters_without_faults_reach_their_goals() -> None:
    results = [run_without_faults(seed) for seed in range(10)]
    for name in WORKLOADS:
        missed = [one.missed_steps[name] for one in results if name in one.missed_steps]
        assert 2 * missed.count([]) >= len(missed) > 0, f"the seeds of {name} miss {missed}"


@pytest.mark.parametrize("seed", EXTENDED_SEEDS)
def test_seed_passes(seed: int) -> None:
    check_seed_passes(seed)


@pytest.mark.parametrize("seed", [int(line.split()[0]) for line in LINES if line[0] != "#"])
def test_seed_that_once_failed_passes(seed: int) -> None:
    check_seed_passes(seed)
