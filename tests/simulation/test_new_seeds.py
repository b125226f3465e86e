"""Runs the simulator on a few hundred seeds that change with every commit."""

from __future__ import annotations

import pytest
from simulation.new_seeds import CHUNK, COUNT, DEFAULT_COUNT, first_new_seed
from simulation.sampling import mark_others_long

from swarm.simulation.simulation import simulate


@pytest.mark.parametrize(
    "chunk", mark_others_long(range(COUNT // CHUNK), default=range(DEFAULT_COUNT // CHUNK))
)
def test_new_seeds_are_clean(chunk: int) -> None:
    first = first_new_seed() + chunk * CHUNK
    for seed in range(first, first + CHUNK):
        result, _ = simulate(seed)
        assert not result.failed, (
            f"{result.invariant}: {result.detail}; replay it: make sim-replay SEED={seed}"
        )
