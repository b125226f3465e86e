"""The simulator's command reports its results, wrong arguments and its own failures."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

import pytest

from simulator import runner
from simulator.hunt import choose_setup
from simulator.scenario import FAULTS, WORKLOADS
from tests.support.simulation.seeds import run_simulator
from tests.support.waiting import WAIT_S


def test_last_line_is_a_summary() -> None:
    done = run_simulator("--seeds", "4", "--first", "7", "--faults", "manager_crash,drop")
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
        (("--workloads", "gremlins"), "unknown workload gremlins: one of scaling,"),
        (("--mutant", "gremlins"), "unknown mutant gremlins: one of "),
        (("--seeds", "many"), "'many' is not a whole number"),
        (("--seeds", "0"), "at least 1 is needed"),
        (("--replay", "-1"), "'-1' is not a whole number"),
    ],
)
def test_unknown_arguments_get_a_one_line_error(arguments: tuple[str, str], why: str) -> None:
    refused = run_simulator(*arguments)
    assert refused.returncode == 2
    assert refused.stdout == ""
    assert why in refused.stderr
    assert refused.stderr.count("\n") == 1


def test_half_of_the_hunts_seeds_get_a_short_recipe() -> None:
    setups = [choose_setup(runner.Setup(), seed) for seed in range(2000)]
    assert set(setups[::2]) == {runner.Setup()}
    recipes = [{*setup.faults, *setup.workloads} for setup in setups[1::2]]
    assert {len(recipe) for recipe in recipes} == {2, 3}
    assert set().union(*recipes) == {*FAULTS, *WORKLOADS}


@pytest.mark.parametrize("asked", [runner.Setup(faults=()), runner.Setup(workloads=("jobs",))])
def test_hunt_keeps_named_faults_and_workloads(asked: runner.Setup) -> None:
    assert choose_setup(asked, 1) == asked


class DyingSetup(runner.Setup):
    def run_seed(self, seed: int, sink: object = None) -> NoReturn:
        os._exit(9)


def test_crashed_simulator_process_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        runner.run(DyingSetup(), range(70, 90), jobs=2)
    assert ended.value.code == 3
    assert "a process of the simulator died, at seed 70" in capsys.readouterr().err


def test_an_interrupted_run_leaves_no_process_behind() -> None:
    command = [sys.executable, "-m", "simulator", "--seeds", "1000", "--jobs", "2"]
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
        summary, _ = process.communicate(timeout=WAIT_S)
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
