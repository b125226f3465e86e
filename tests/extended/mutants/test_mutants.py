"""Tests that the simulator finds every planted bug through the expected invariant."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from simulator.hunt import choose_setup
from simulator.runner import Setup
from tests.support.simulation.planted_bugs import BUGS
from tests.support.simulation.seeds import check_seed_passes, find_bug, run_simulator


# Bugs with the same recipe get the same process, so that they share the run without a bug.
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.xdist_group("+".join(bug.recipe) or "drawn"))
        for name, bug in BUGS.items()
    ],
)
def test_seed_fails_only_with_its_planted_bug(name: str) -> None:
    seed, setup = find_bug(name)
    check_seed_passes(seed, replace(setup, mutant=""))


def test_failed_seed_is_listed_with_a_replay_command() -> None:
    name = "acknowledged-when-relayed"  # This bug needs no recipe.
    seed, _ = find_bug(name)
    failed = run_simulator("--mutant", name, "--seeds", "1", "--first", str(seed))
    assert failed.returncode == 1
    assert json.loads(failed.stdout.splitlines()[-1])["failed_seeds"] == [seed]
    assert f"seed {seed} mutant {name} violates: an acknowledged status is" in failed.stdout
    assert f"make sim-replay SEED={seed} MUTANT={name}\n" in failed.stdout


def test_hunt_reports_failed_seed_and_unreached_branches() -> None:
    setup_by_seed = {seed: choose_setup(Setup("double-slot"), seed) for seed in range(1, 30, 2)}
    seed = next(
        seed
        for seed, setup in setup_by_seed.items()
        if "force_new_cluster" not in (setup.faults or ()) and setup.run_seed(seed).failed
    )
    arguments = ("--mutant", "double-slot", "--seeds", "1", "--first", str(seed))
    failed = run_simulator("--hunt", "8", *arguments)
    assert failed.returncode == 1, failed.stderr
    assert f"{setup_by_seed[seed].replay_command(seed)}\n" in failed.stdout
    assert "swarm/manager/core/cluster/recovery.py new_cluster never called\n" in failed.stdout
    assert "the seeds reached " in failed.stdout
