"""The pytest plugin that tries each mutation on the tests that reach it.

The tests are collected once. Every run happens in a fork, so it leaves nothing for the next one.
"""

from __future__ import annotations

import os
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate, groupby, islice
from multiprocessing import connection, get_context
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import pytest

from tools.mutate.mutations import Mutation
from tools.mutate.switches import Switches

# A test counts as endless if it needs this many times its usual CPU time, plus the slack.
_SLOWDOWN_MAX = 5
_CPU_SLACK_S = 3
# A test that waits forever uses no CPU. This limit on its duration must allow for a busy machine.
_WAIT_SLACK_S = 20


@dataclass(frozen=True)
class Verdict:
    """A mutation's result. `killer` names the test that failed, and is empty for a survivor."""

    mutation: Mutation
    killer: str
    chosen_tests: int
    reaching_tests: int


@dataclass(frozen=True)
class _Test:
    item: pytest.Item
    cpu_s: float
    duration_s: float
    reached_by_path: Counter[Path]


class Trials:
    """Replaces pytest's loop over the tests, and passes each verdict to `report`."""

    def __init__(
        self,
        mutations: Sequence[Mutation],
        switches: Switches,
        report: Callable[[Verdict], None],
        jobs: int,
        budget_s: float,
    ) -> None:
        self._mutations = mutations
        self._switches = switches
        self._report = report
        self._jobs = jobs
        self._budget_s = budget_s
        self._reaching: dict[int, list[_Test]] = defaultdict(list)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            return True
        self._find_reaching_tests(session.items)
        for index, killer in _map_in_forks(self._try, range(len(self._mutations)), self._jobs):
            killer = "a hang or a crash" if killer is None else killer
            counts = len(self._choose_tests(index)), len(self._reaching[index])
            self._report(Verdict(self._mutations[index], killer, *counts))
        return True

    def _find_reaching_tests(self, items: list[pytest.Item]) -> None:
        files = [list(group) for _, group in groupby(items, lambda item: item.path)]
        for file, results in _map_in_forks(self._measure, files, self._jobs):
            if results is None:
                pytest.exit(f"{file[0].path} crashes without any mutation. Fix it first.")
            for item, (passed, cpu_s, duration_s, reached) in zip(file, results, strict=True):
                if not passed:
                    print(f"{item.nodeid} fails without any mutation, so it isn't used.")
                    continue
                paths = Counter(self._mutations[one].path for one in reached)
                test = _Test(item, cpu_s, duration_s, paths)
                for index in reached:
                    self._reaching[index].append(test)

    def _measure(self, items: list[pytest.Item]) -> list[tuple[bool, float, float, set[int]]]:
        """Return whether each test passes, its CPU time, its duration and its mutations."""
        results = []
        for item in items:
            self._switches.reset()
            cpu_start, start = time.process_time(), time.monotonic()
            passed = _passes(item)
            cpu_s, duration_s = time.process_time() - cpu_start, time.monotonic() - start
            results.append((passed, cpu_s, duration_s, self._switches.reached))
        return results

    def _choose_tests(self, index: int) -> list[_Test]:
        """Return the tests that fit the budget. Fast ones that cover much of the file go first."""
        path = self._mutations[index].path
        tests = sorted(
            self._reaching[index], key=lambda test: test.cpu_s / test.reached_by_path[path] ** 2
        )
        totals = accumulate(test.cpu_s for test in tests)
        return tests[: sum(total_s <= self._budget_s for total_s in totals)]

    def _try(self, index: int) -> str:
        """Return the first test that fails with this mutation, or an empty string."""
        self._switches.active = index
        self._switches.reset()
        for test in self._choose_tests(index):
            # Both signals kill this process.
            signal.setitimer(signal.ITIMER_PROF, _SLOWDOWN_MAX * test.cpu_s + _CPU_SLACK_S)
            signal.setitimer(signal.ITIMER_REAL, _SLOWDOWN_MAX * test.duration_s + _WAIT_SLACK_S)
            if not _passes(test.item):
                return test.item.nodeid
        return ""


def _passes(item: pytest.Item) -> bool:
    """Run a test with fresh fixtures. A shared one would count only for its first test."""
    failed_before = item.session.testsfailed
    item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
    return item.session.testsfailed == failed_before


def _map_in_forks(
    function: Callable[[Any], Any], arguments: Iterable[Any], jobs: int
) -> Iterator[tuple[Any, Any]]:
    """Yield each argument with its result, or with None if its process has died."""

    def run_silently(argument: object, sender: connection.Connection) -> None:
        os.setsid()
        for descriptor in (1, 2):
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        sender.send(function(argument))

    waiting, running = iter(arguments), {}
    try:
        while True:
            for argument in islice(waiting, jobs - len(running)):
                receiver, sender = connection.Pipe(duplex=False)
                process = get_context("fork").Process(target=run_silently, args=(argument, sender))
                process.start()
                sender.close()
                running[receiver] = argument, process
            if not running:
                return
            for receiver in connection.wait(running):
                argument, process = running.pop(receiver)
                try:
                    result = receiver.recv()
                except EOFError:
                    result = None
                _kill_group(process)
                yield argument, result
    finally:
        for _, process in running.values():
            _kill_group(process)


def _kill_group(process: BaseProcess) -> None:
    """Kill a fork, with the threads and processes that a failed test has left."""
    process.kill()
    # The group may not exist yet. On macOS, a group of zombies refuses signals.
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.join()
