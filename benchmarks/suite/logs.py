"""Printing, searching and reading the log of one service."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial

from benchmarks.suite.comparison import API, DASHBOARD, SDK, Comparison
from benchmarks.suite.inputs import BASE
from benchmarks.suite.systems import DOCKER, SWARMCTL, System
from swarm.sdk import follow_logs, log_options

_LOGS = "$CLI service logs --raw printer"
_LINE = "192.0.2.7 - - [08/Jan/2027:10:15:32 +0000] GET /cart?{} HTTP/1.1 200 512"
_TAIL, _MANY_LINES = 100, 200_000


def measure(comparison: Comparison) -> None:
    comparison.load_base()
    for lines in (2_000, _MANY_LINES):
        size, needle = f"{lines} lines", comparison.inputs.make_word()
        line = _LINE.format(comparison.inputs.make_word())
        turns = {
            name: partial(_print_log, system, f'yes "{line}" | head -n {lines}; echo {needle}')
            for name, system, _ in comparison.list_ways([SWARMCTL], DOCKER)
        }
        reads = comparison
        if lines == _MANY_LINES:
            reads = replace(comparison, rounds=1)
            reads.take_turns(f"printing {size}", "s", turns)
        else:  # A container's clock is too coarse for so few.
            for print_log in turns.values():
                print_log()
        reads.time_command(f"service logs of {size}", f"{_LOGS} | wc -l", lines + 2)
        reads.time_systems(f"search in {size}", partial(_search_log, needle))
        comparison.time_command(f"--tail of {size}", f"{_LOGS} --tail {_TAIL} | wc -l", _TAIL)
        works = {SDK: _tail_with_sdk, API: _tail_with_api, DASHBOARD: _tail_with_dashboard}
        comparison.time_calls(f"reading the tail of {size}", works, _TAIL)
        comparison.run_everywhere("$CLI service rm printer")


def _print_log(system: System, script: str) -> float:
    """Create a service that prints a log. Return the seconds that its container has measured."""
    script = f"read began _ </proc/uptime; {script}; read ended _ </proc/uptime; echo $began $ended"
    os.sync()
    system.run(
        f"$CLI service create -d --name printer --restart-condition none {BASE} sh -c '{script}'; "
        "until docker service ps printer | grep -q Complete; do sleep 1; done"
    )
    began, ended = system.run(f"{_LOGS} --tail 1").split()
    return float(ended) - float(began)


def _search_log(needle: str, system: System) -> None:
    if system.run(f"{_LOGS} {'| grep' if system.is_peer else '--grep'} {needle}") != needle:
        raise RuntimeError(f"The search {system.name} has missed its line.")


def _tail_with_sdk(system: System) -> int:
    options = log_options()
    options.tail = _TAIL
    return sum(len(answer.lines) for answer in follow_logs(system.client, ["printer"], options))


def _tail_with_api(system: System) -> int:
    log = b"".join(system.api.stream(f"/services/printer/logs?stdout=1&tail={_TAIL}"))
    # Each line is a frame, which begins with the number of its stream.
    return log.count(b"\x01\0\0\0")


def _tail_with_dashboard(system: System) -> int:
    options = {"tail": _TAIL, "stdout": True, "stderr": True}
    answers = system.tab.call("ServiceLogs", references=["printer"], options=options)
    return sum(len(answer["lines"]) for answer in answers)
