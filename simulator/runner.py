"""Runs many seeds in parallel, or replays one seed with a full trace."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from itertools import chain
from multiprocessing import active_children, get_context
from typing import NoReturn

import click

from simulator.mutants import MUTANTS
from simulator.patching import patched
from simulator.scenario import FAULTS, WORKLOADS, draw_scenario
from simulator.simulation import Result, simulate

# The number of seeds to queue in advance for each worker process.
_AHEAD = 8
# Only this many failures are printed with a trace. Later ones can be replayed from their seed.
_TRACES_MAX = 5


@dataclass(frozen=True)
class Setup:
    """A planted bug, and the faults and workloads to use. None lets each seed draw its own."""

    mutant: str = ""
    faults: tuple[str, ...] | None = None
    workloads: tuple[str, ...] | None = None

    @classmethod
    def from_recipe(cls, mutant: str, recipe: Sequence[str]) -> Setup:
        """Return the setup that has only the faults and workloads that `recipe` names."""
        faults = tuple(name for name in recipe if name in FAULTS)
        return cls(mutant, faults, tuple(name for name in recipe if name not in FAULTS))

    def run_seed(self, seed: int, sink: Callable[[str], None] | None = None) -> Result:
        with patched(MUTANTS[self.mutant] if self.mutant else ()):
            return simulate(draw_scenario(seed, self.faults, self.workloads), sink)

    def replay_command(self, seed: int) -> str:
        command = f"make sim-replay SEED={seed}" + (f" MUTANT={self.mutant}" if self.mutant else "")
        for variable, names in (("FAULTS", self.faults), ("WORKLOADS", self.workloads)):
            if names is not None:
                command += f" {variable}={','.join(names) or 'none'}"
        return command


def run(setup: Setup, seeds: range, jobs: int = 0) -> int:
    """Run the seeds, print any failures and a JSON summary, and return the exit code.

    With a planted bug, stop at the first failure.
    """
    summary = _Summary(seeds.start, setup.mutant)
    results = run_seeds(setup.run_seed, seeds, jobs)
    try:
        for result in _with_progress(results, len(seeds)):
            summary.add(result)
            if result.failed:
                report_failure(result, setup, with_trace=len(summary.failed) <= _TRACES_MAX)
                if setup.mutant:
                    break
    except KeyboardInterrupt:
        _exit_interrupted(summary)
    finally:
        results.close()
    if summary.failed and not setup.mutant:
        print(f"failed: {' '.join(map(str, summary.failed))}")
    print(json.dumps(summary.to_json()))
    return int(bool(summary.failed))


def replay(setup: Setup, seed: int) -> int:
    """Print the full trace of one seed and its SHA-256, and return the exit code."""
    scenario = draw_scenario(seed, setup.faults, setup.workloads)
    print(f"faults: {', '.join(sorted(scenario.faults))}")
    print(f"workloads: {', '.join(sorted(scenario.workloads))}")
    result = setup.run_seed(seed, sink=print)
    if result.failed:
        print(f"seed {seed} violates: {result.invariant}: {result.detail}")
    print(f"sha256 {result.sha256}")
    return int(result.failed)


def run_seeds(run_seed: Callable[[int], Result], seeds: range, jobs: int) -> Generator[Result]:
    """Yield results in seed order, so that the output is reproducible. Exit if a process dies."""
    jobs = jobs or os.cpu_count() or 1
    if jobs == 1:
        yield from map(run_seed, seeds)
        return
    # Don't use the process pool in a `with` block, which would wait for its jobs after Ctrl-C.
    pool = ProcessPoolExecutor(jobs, mp_context=get_context("fork"))
    waiting: list[Future[Result]] = []
    finished = 0
    try:
        for seed in seeds:
            waiting.append(pool.submit(run_seed, seed))
            while waiting and (len(waiting) >= jobs * _AHEAD or seed == seeds[-1]):
                yield waiting.pop(0).result()
                finished += 1
    except BrokenProcessPool:
        # Both `submit` and `result` raise this, whichever comes first after the death.
        print(
            f"a process of the simulator died, at seed {seeds[finished]} or a few after it. It may "
            f"have run out of memory. To find the seed, use JOBS=1 SEED_START={seeds[finished]}",
            file=sys.stderr,
        )
        sys.exit(3)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _with_progress(results: Iterable[Result], count: int) -> Generator[Result]:
    """Yield the results, showing a progress bar if stderr is a terminal."""
    hidden = not sys.stderr.isatty()
    with click.progressbar(
        results, length=count, show_pos=True, hidden=hidden, file=sys.stderr
    ) as shown:
        for result in shown:
            if result.failed and not hidden:
                print(file=sys.stderr)
            yield result


def report_failure(result: Result, setup: Setup, *, with_trace: bool) -> None:
    name = f" mutant {setup.mutant}" if setup.mutant else ""
    print(f"seed {result.seed}{name} violates: {result.invariant}")
    print(f"  {result.detail}")
    for line in result.trace if with_trace and not setup.mutant else ():
        print(f"  {line}")
    print(f"  replay it: {setup.replay_command(result.seed)}")
    sys.stdout.flush()


def describe_goals(results: Sequence[Result]) -> Generator[str]:
    """Yield a line for each workload that says how often its goal was reached."""
    for name in WORKLOADS:
        missed = [one.missed_steps[name] for one in results if name in one.missed_steps]
        line = f"{name}: the goal was reached in {missed.count([])} of {len(missed)} seeds"
        for step, count in Counter(chain(*missed)).most_common(1):
            line += f', and {count} missed "{step}"'
        if missed:
            yield line


def _exit_interrupted(summary: _Summary) -> NoReturn:
    print(f"interrupted after {summary.seeds} seeds", file=sys.stderr)
    print(json.dumps(summary.to_json()), flush=True)
    # Avoid sys.exit, which would wait for the running simulations to finish.
    for process in active_children():
        process.terminate()
        process.join()
    os._exit(130)


class _Summary:
    """Totals over the results of all seeds."""

    def __init__(self, first: int, mutant: str) -> None:
        self.first, self.mutant = first, mutant
        self.seeds = 0
        self.failed: list[int] = []
        self._virtual_s = 0.0
        self._events = 0
        self._cpu_s: list[float] = []
        self._states: set[int] = set()
        self._operations: Counter[str] = Counter()
        self._faults: Counter[str] = Counter()

    def add(self, result: Result) -> None:
        self.seeds += 1
        if result.failed:
            self.failed.append(result.seed)
        self._virtual_s += result.virtual_s
        self._events += result.events
        self._cpu_s.append(result.cpu_s)
        self._states |= result.states
        self._operations.update(result.operations)
        self._faults.update(result.faults)

    def to_json(self) -> dict[str, object]:
        cpu = sorted(self._cpu_s)
        summary: dict[str, object] = {
            "seeds": self.seeds,
            "first": self.first,
            "failed": len(self.failed),
            "virtual_hours": round(self._virtual_s / 3600, 3),
            "faults": {name: count for name, count in sorted(self._faults.items()) if count},
            "states": len(self._states),
            "events": self._events,
            "operations": dict(sorted(self._operations.items())),
            "cpu_s": round(sum(cpu), 1),
            "median_cpu_s": round(cpu[len(cpu) // 2], 3) if cpu else 0,
        }
        if self.failed:
            summary["failed_seeds"] = self.failed
        if self.mutant:
            summary["mutant"] = self.mutant
        return summary
