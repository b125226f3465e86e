"""Tries seeds for a given time, and reports the branches of the cores that none of them reached."""

from __future__ import annotations

import json
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from coverage import Coverage

import swarm
from simulator.runner import Setup, describe_goals, report_failure, run_seeds
from simulator.scenario import draw_recipe
from simulator.simulation import Result

_CORES = [str(Path(swarm.__file__).parent / part / "core") for part in ("manager", "worker")]


def hunt(setup: Setup, seeds: range, jobs: int, minutes: int) -> int:
    """Run the seeds until the time is up, print a report, and return the exit code."""
    deadline = time.monotonic() + 60 * minutes
    finished: list[Result] = []
    last = seeds.start
    # Other processes may still be writing to the folder when the time is up.
    with TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        with closing(run_seeds(partial(_run_measured, setup, folder), seeds, jobs)) as results:
            for result in results:
                last = result.seed
                finished.append(result)
                if result.failed:
                    print(f"seed {last} fails", flush=True)
                if time.monotonic() > deadline:
                    break
        _print_unreached(folder, range(seeds.start, last + 1))
    print(*describe_goals(finished), sep="\n")
    failed = [result for result in finished if result.failed]
    for result in failed:
        report_failure(result, choose_setup(setup, result.seed), with_trace=False)
    print(f"{len(failed)} of the seeds {seeds.start} to {last} failed")
    return int(bool(failed))


def choose_setup(asked: Setup, seed: int) -> Setup:
    """Give each odd seed a random recipe, unless the user has named faults or workloads."""
    if seed % 2 and asked.faults is None and asked.workloads is None:
        return Setup.from_recipe(asked.mutant, draw_recipe(seed))
    return asked


def _new_coverage(data_file: Path) -> Coverage:
    return Coverage(data_file, branch=True, source=_CORES, config_file=False)


def _run_measured(setup: Setup, folder: Path, seed: int) -> Result:
    coverage = _new_coverage(folder / str(seed))
    with coverage.collect():
        result = choose_setup(setup, seed).run_seed(seed)
    coverage.save()
    return result


def _print_unreached(folder: Path, seeds: range) -> None:
    """Print each function's unreached branches as the line numbers that they jump from and to."""
    coverage = _new_coverage(folder / "all")
    coverage.combine([str(folder / str(seed)) for seed in seeds])
    coverage.json_report(outfile=str(folder / "report.json"))
    report = json.loads((folder / "report.json").read_text())
    for path, file in report["files"].items():
        for name, function in file["functions"].items():
            jumps = [f"{at}->{to if to > 0 else 'exit'}" for at, to in function["missing_branches"]]
            if jumps:
                print(path, name, " ".join(jumps) if function["executed_lines"] else "never called")
    reached, total = report["totals"]["covered_branches"], report["totals"]["num_branches"]
    print(f"the seeds reached {reached} of the cores' {total} branches ({reached / total:.1%})")
