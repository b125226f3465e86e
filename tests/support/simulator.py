"""Checks that the simulator's tests share, and the share of them that each tier runs."""

from __future__ import annotations

import os
import subprocess
import sys

from swarm.simulation.runner import Setup
from tests.support.pins import read_pins
from tests.support.planted_bugs import BUGS

# Each block of ten seeds switches on every fault and workload.
SMOKE_SEEDS = range(10)
GATE_SEEDS = range(10, 20)
EXTENDED_SEEDS = range(20, 40)
# These bugs come from different parts of the code. tests/extended/mutants has all the others.
SMOKE_BUGS = (
    "ack-before-fsync",
    "stale-reads",
    "fsync-retried",
    "request-twice",
    "parallelism-off-by-one",
    "volumes-ignored",
    "secret-kept",
    "acknowledged-on-receipt",
    "host-access-ignored",
    "start-before-router",
)


def check_seed_passes(seed: int) -> None:
    result = Setup().run_seed(seed)
    assert not result.failed, (
        f"{result.invariant}: {result.detail}. Replay it: {Setup().replay_command(seed)}"
    )


def check_bug_is_found(name: str) -> None:
    seed = read_pins().get(name)
    assert seed is not None, f"{name} has no pinned seed. Run `make sim-pin`."
    result = Setup(name).run_seed(seed)
    assert result.invariant in BUGS[name].invariants, (
        f"Seed {seed} no longer finds {name}, probably because a change has shifted the "
        f"simulator's draws. Run `make sim-pin`. The seed violates: {result.invariant or 'nothing'}"
    )


def run_simulator(*arguments: str, hash_seed: str = "0") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "swarm.simulation", *arguments],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
    )
