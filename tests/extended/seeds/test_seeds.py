"""Runs more fixed seeds than the gate, and the seeds that once failed."""

from pathlib import Path

import pytest

from tests.support.simulation.seeds import EXTENDED_SEEDS, check_seed_passes

LINES = Path(__file__).with_name("regressions.txt").read_text().splitlines()


@pytest.mark.parametrize("seed", EXTENDED_SEEDS)
def test_seed_passes(seed: int) -> None:
    check_seed_passes(seed)


@pytest.mark.parametrize("seed", [int(line.split()[0]) for line in LINES if line[0] != "#"])
def test_seed_that_once_failed_passes(seed: int) -> None:
    check_seed_passes(seed)
