"""Tests that the simulator passes on fixed seeds and is deterministic across processes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

import pytest
from simulation.sampling import mark_others_long

from swarm.simulation import runner
from swarm.simulation.scenario import EVERY_FAULT, FAULTS, WITHOUT_NETWORKS, draw_scenario
from swarm.simulation.simulation import Result, simulate

REGRESSIONS = Path(__file__).with_name("regressions.txt")


def regressions() -> dict[int, tuple[str, ...]]:
    """Return the seeds that failed once, each with the faults that it may draw from."""
    lines = REGRESSIONS.read_text().splitlines()
    return {
        int(line.split()[0]): EVERY_FAULT if line.endswith("(with networks)") else WITHOUT_NETWORKS
        for line in lines
        if line and not line.startswith("#")
    }


def why(result: Result) -> str:
    return f"seed {result.seed}: {result.invariant}: {result.detail}"


def run(*arguments: str, hash_seed: str = "0") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "swarm.simulation", *arguments],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


@pytest.mark.parametrize("seed", mark_others_long(regressions(), default=[*regressions()][::5]))
def test_regression_seeds_pass(seed: int) -> None:
    result, _ = simulate(seed, regressions()[seed])
    assert not result.failed, why(result)


@pytest.mark.parametrize("seed", mark_others_long(range(5000, 5010), default=range(5000, 5003)))
def test_cluster_without_faults_fulfills_requests(seed: int) -> None:
    result, _ = simulate(seed, allowed=())
    assert not result.failed, why(result)
    assert result.operations["writes"] > 5
    assert result.operations["unknown"] == 0


def test_every_fault_can_be_drawn_and_switched_off() -> None:
    drawn = set[str]().union(*(draw_scenario(seed).faults for seed in range(200)))
    assert drawn == set(EVERY_FAULT)
    assert draw_scenario(5, ["pause"]).faults <= {"pause"}


@pytest.mark.parametrize("seed", mark_others_long([3, 45], default=[45]))
def test_a_trace_is_the_same_in_every_process(seed: int) -> None:
    first = run("--replay", str(seed), hash_seed="1")
    second = run("--replay", str(seed), hash_seed="2")
    assert first.returncode == 0, first.stderr
    assert first.stdout.splitlines()[-1].startswith("sha256 ")
    assert first.stdout == second.stdout


def test_last_line_is_a_summary() -> None:
    done = run("--seeds", "4", "--first", "7", "--faults", "manager_crash,drop")
    assert done.returncode == 0, done.stdout
    summary = json.loads(done.stdout.splitlines()[-1])
    assert (summary["seeds"], summary["first"], summary["failed"]) == (4, 7, 0)
    assert summary["virtual_hours"] > 0
    assert set(summary["faults"]) <= {"manager_crash", "dropped"}
    assert summary["states"] > 50


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("--faults", "gremlins"), "unknown fault gremlins: one of manager_crash,"),
        (("--mutant", "gremlins"), "unknown mutant gremlins: one of missing-started-again,"),
        (("--seeds", "many"), "'many' is not a whole number"),
        (("--seeds", "0"), "at least 1 is needed"),
        (("--replay", "-1"), "'-1' is not a whole number"),
    ],
)
def test_unknown_arguments_get_a_one_line_error(arguments: tuple[str, str], why: str) -> None:
    refused = run(*arguments)
    assert refused.returncode == 2
    assert refused.stdout == ""
    assert why in refused.stderr
    assert refused.stderr.count("\n") == 1


@pytest.mark.long
def test_failed_seeds_are_listed_with_a_replay_command() -> None:
    failed = run("--mutant", "stale-reads", "--seeds", "8", "--first", "0")
    assert failed.returncode == 1
    seeds = json.loads(failed.stdout.splitlines()[-1])["failed_seeds"]
    assert seeds
    for seed in seeds:
        assert f"seed {seed} mutant stale-reads violates: operations are linear" in failed.stdout
        assert f"make sim-replay SEED={seed} MUTANT=stale-reads" in failed.stdout


def die(seed: int, mutant: str, faults: tuple[str, ...]) -> NoReturn:
    del seed, mutant, faults
    os._exit(9)


def test_crashed_simulator_process_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(runner, "_run_seed", die)
    with pytest.raises(SystemExit) as ended:
        runner.run(first=70, count=20, mutant="", faults=FAULTS, jobs=2)
    assert ended.value.code == 3
    assert "a process of the simulator died, at seed 70" in capsys.readouterr().err


def test_an_interrupted_run_leaves_no_process_behind() -> None:
    command = [sys.executable, "-m", "swarm.simulation", "--seeds", "1000", "--jobs", "2"]
    with subprocess.Popen(
        # Restore SIGINT, which is ignored if pytest runs as a background job of a shell.
        [sys.executable, "-c", RESTORE_SIGINT, *command],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    ) as process:
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        workers: list[str] = []
        while len(workers) < 2 or not all(map(is_at_work, workers)):
            assert process.poll() is None
            workers = children.read_text().split()
        process.send_signal(signal.SIGINT)
        summary, _ = process.communicate(timeout=30)
    assert process.returncode == 130
    assert json.loads(summary)["failed"] == 0
    assert not [pid for pid in workers if Path("/proc", pid).exists()]


def is_at_work(pid: str) -> bool:
    """Return True once the process has used CPU time, which means its fork has completed."""
    fields = Path("/proc", pid, "stat").read_text().rpartition(")")[2].split()
    return int(fields[11]) > 0


RESTORE_SIGINT = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
os.execv(sys.argv[1], sys.argv[1:])
"""
