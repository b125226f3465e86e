"""Checks that the simulator's tests share, and the share of them that each tier runs."""

from __future__ import annotations

import functools
import os
import subprocess
import sys

from simulator.runner import Setup
from simulator.scenario import draw_scenario
from simulator.simulation import Result, simulate
from tests.support.simulation.planted_bugs import BUGS

# Each block of ten seeds switches on every fault and workload. The gate runs the first block.
SMOKE_SEEDS = range(1)
GATE_SEEDS = range(1, 10)
EXTENDED_SEEDS = range(10, 40)
# These bugs come from different parts of the code. tests/extended/mutants has many more.
SMOKE_BUGS = ("ack-before-fsync", "stale-reads", "request-twice", "acknowledged-when-relayed")
# A recipe should need at most 10 seeds. The others allow for changes that shift what a seed does.
_SEARCHED_SEEDS = range(30)
_DRAWN = Setup()


@functools.cache  # Many planted bugs share a recipe and a seed.
def check_seed_passes(seed: int, setup: Setup = _DRAWN) -> None:
    result = setup.run_seed(seed)
    assert not result.failed, (
        f"{result.invariant}: {result.detail}. Replay it: {setup.replay_command(seed)}"
    )


def run_without_faults(seed: int) -> Result:
    """Run the seed's workloads, and check that each request gets an answer."""
    workloads = draw_scenario(seed).workloads | {"updates"}
    result = simulate(draw_scenario(seed, faults=(), workloads=workloads))
    assert not result.failed, f"seed {seed}: {result.invariant}: {result.detail}"
    assert result.operations["writes"] > 5
    assert result.operations["unknown"] == 0
    return result


def find_bug(name: str) -> tuple[int, Setup]:
    """Return the first seed that finds the planted bug, and its setup. Fail if there is none."""
    bug = BUGS[name]
    setup = Setup.from_recipe(name, bug.recipe) if bug.recipe else Setup(name)
    for seed in _SEARCHED_SEEDS:
        if setup.run_seed(seed).invariant in bug.invariants:
            return seed, setup
    raise AssertionError(
        f"None of {len(_SEARCHED_SEEDS)} seeds finds {name}. If its patch and its invariant still "
        f"work, it needs a better recipe. Replay the first seed: {setup.replay_command(0)}"
    )


def run_simulator(*arguments: str, hash_seed: str = "0") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "simulator", *arguments],
        # Without a buffer, each line of a trace would cost two system calls.
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONUNBUFFERED": ""},
        capture_output=True,
        text=True,
        check=False,
    )
