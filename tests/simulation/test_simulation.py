"""Tests that the simulator passes on fixed seeds and is deterministic across processes."""

from __future__ import annotations

import pytest

from simulator import runner
from simulator.scenario import FAULTS, WORKLOADS, Scenario, draw_scenario
from simulator.simulation import Result, simulate
from tests.support.simulation.seeds import (
    GATE_SEEDS,
    check_seed_passes,
    run_simulator,
    run_without_faults,
)
from tests.support.sweeps import sample

ALL_WORKLOADS = (
    "1",
    "--faults",
    "agent_crash,leader_kill,drop",
    "--workloads",
    ",".join(WORKLOADS),
)


@pytest.mark.parametrize("seed", GATE_SEEDS)
def test_seed_passes(seed: int) -> None:
    check_seed_passes(seed)


def test_cluster_without_faults_answers_every_request() -> None:
    run_without_faults(5)


def test_report_names_the_step_that_is_missed_most() -> None:
    missed = ([], ["moved", "imported"], ["imported"])
    results = [Result(0, missed_steps={"transfers": steps}) for steps in missed]
    assert list(runner.describe_goals(results)) == [
        'transfers: the goal was reached in 1 of 3 seeds, and 2 missed "imported"'
    ]


@pytest.mark.parametrize("fault", ["bridge", "deaf_leader", "leader_disk_stall"])
def test_cluster_keeps_a_working_leader_under_one_fault(fault: str) -> None:
    # These faults check the leader only if no other fault can explain a bad one.
    scenario = Scenario(0, managers=5, faults=frozenset({fault}), fault_rate=3, fault_period_s=30)
    result = simulate(scenario)
    assert not result.failed, f"{result.invariant}: {result.detail}"
    assert result.faults[fault] > 1


@pytest.mark.parametrize("first", [0, 10, 1_000_000])
def test_ten_seeds_switch_everything_on_and_off(first: int) -> None:
    scenarios = [draw_scenario(seed) for seed in range(first, first + 10)]
    for name, count in (FAULTS | WORKLOADS).items():
        assert 0 < sum(name in one.faults | one.workloads for one in scenarios) == count < 10, name


def test_named_faults_and_workloads_replace_the_drawn_ones() -> None:
    scenario = draw_scenario(5, ["pause"], ["jobs"])
    assert (scenario.faults, scenario.workloads) == ({"pause"}, {"jobs"})
    command = runner.Setup(faults=(), workloads=("jobs", "runs")).replay_command(5)
    assert command == "make sim-replay SEED=5 FAULTS=none WORKLOADS=jobs,runs"


@pytest.mark.parametrize(
    "arguments",
    sample([pytest.param(("5",), id="drawn"), pytest.param(ALL_WORKLOADS, id="all workloads")]),
)
def test_a_trace_is_the_same_in_every_process(arguments: tuple[str, ...]) -> None:
    first = run_simulator("--replay", *arguments, hash_seed="1")
    second = run_simulator("--replay", *arguments, hash_seed="2")
    assert first.returncode == 0, first.stderr
    assert first.stdout.splitlines()[-1].startswith("sha256 ")
    assert first.stdout == second.stdout
