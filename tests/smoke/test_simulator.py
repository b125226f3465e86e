"""A sample of the simulator's seeds and planted bugs. The other tiers have the rest."""

import pytest

from tests.support.simulation.seeds import SMOKE_BUGS, SMOKE_SEEDS, check_seed_passes, find_bug


@pytest.mark.parametrize("seed", SMOKE_SEEDS)
def test_seed_passes(seed: int) -> None:
    check_seed_passes(seed)


@pytest.mark.parametrize("name", SMOKE_BUGS)
def test_planted_bug_is_found(name: str) -> None:
    find_bug(name)
