"""Tests that the simulator finds every planted bug through the expected invariant."""

from __future__ import annotations

import json

import pytest

from swarm.simulation.runner import Setup
from swarm.simulation.scenario import draw_scenario
from tests.support.pins import find_seed, read_pins
from tests.support.planted_bugs import BUGS
from tests.support.simulator import SMOKE_BUGS, check_bug_is_found, run_simulator


@pytest.mark.parametrize("name", [name for name in BUGS if name not in SMOKE_BUGS])
def test_pinned_seed_finds_planted_bug(name: str) -> None:
    check_bug_is_found(name)


def test_planted_bug_is_gone_after_its_run() -> None:
    seed = read_pins()["double-slot"]
    assert Setup("double-slot").run_seed(seed).failed
    assert not Setup().run_seed(seed).failed


def test_search_replaces_a_pin_that_finds_nothing() -> None:
    name = "fsync-retried"
    useless = next(seed for seed in range(200) if "failed_sync" not in draw_scenario(seed).faults)
    seed = find_seed(name, useless)
    assert seed is not None
    assert Setup(name).run_seed(seed).failed


def test_failed_seed_is_listed_with_a_replay_command() -> None:
    seed = read_pins()["stale-reads"]
    failed = run_simulator("--mutant", "stale-reads", "--seeds", "1", "--first", str(seed))
    assert failed.returncode == 1
    assert json.loads(failed.stdout.splitlines()[-1])["failed_seeds"] == [seed]
    assert f"seed {seed} mutant stale-reads violates: operations are linear" in failed.stdout
    assert f"make sim-replay SEED={seed} MUTANT=stale-reads\n" in failed.stdout


def test_hunt_reports_failed_seed_and_unreached_branches() -> None:
    seed = read_pins()["double-slot"]
    arguments = ("--mutant", "double-slot", "--seeds", "1", "--first", str(seed))
    failed = run_simulator("--hunt", "8", *arguments)
    assert failed.returncode == 1, failed.stderr
    assert f"make sim-replay SEED={seed} MUTANT=double-slot\n" in failed.stdout
    assert "swarm/manager/core/recovery.py new_cluster never called\n" in failed.stdout
    assert "the seeds reached " in failed.stdout
