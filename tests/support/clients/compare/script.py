"""Reads a command file and types its lines on test machines.

    docker node ls            a command that is compared, and that should succeed
    ! docker node rm nope     a command that is compared, and that should fail
    + echo hi >file           a preparation, which isn't compared
    ? docker node ls -q       a condition, which is repeated until it succeeds
    TOKEN = docker ...        sets a variable for all later lines to the command's output
    worker1: docker ps        any of the above on this machine instead of the first one
    machines: manager1 ...    begins a part, which runs on new machines with these names
    images: redis:7 ...       the names under which Docker Hub has a stand-in image

A backslash continues a line. Commands run in a copy of files/, and can use files/functions.sh.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.linux.machines import Machine

WORKING_FOLDER = "/root/files"
_TIMEOUT_S = 120  # the slowest command is an update of three tasks with 10 seconds between them
_LINE = re.compile(r"(?:(?P<machine>\w+): )?(?:(?P<mark>[!+?]) |(?P<variable>[A-Z_]+) = )?(.+)")


@dataclass(frozen=True)
class Result:
    line: str
    exit_code: int
    output: str

    @property
    def has_passed(self) -> bool:
        """Return True if the command succeeded, or failed by itself if it should fail."""
        should_fail = _parse_line(self.line)["mark"] == "!"
        return self.exit_code != 124 and (self.exit_code != 0) == should_fail


@dataclass
class Part:
    """A part of a command file. It has its own machines, so all parts can run at the same time."""

    machines: list[str]
    images: list[str] = field(default_factory=list[str])
    lines: list[str] = field(default_factory=list[str])

    @property
    def compared_lines(self) -> list[str]:
        return list(filter(_is_compared, self.lines))

    def type_on(self, machines: Sequence[Machine]) -> Iterator[Result]:
        """Type all lines, and yield the results of the compared ones. Report others that fail."""
        machine_by_name = {machine.name: machine for machine in machines}
        exports = ""
        for line in self.lines:
            found = _parse_line(line)
            machine, command = machine_by_name[found["machine"] or machines[0].name], found[4]
            if found["mark"] == "?":
                command = f"until {{ {command}; }} >/dev/null 2>&1; do sleep 0.3; done"
            result = Result(line, *_run(machine, exports + command))
            if found["variable"]:
                exports += f"{found['variable']}={shlex.quote(result.output.strip())}; "
            if _is_compared(line):
                yield result
            elif result.exit_code != 0:
                print(f"exit code {result.exit_code}: {line}\n{result.output}", file=sys.stderr)


def read_parts(path: Path) -> list[Part]:
    parts: list[Part] = []
    for line in re.sub(r"\\\n\s*", "", path.read_text()).splitlines():
        first, *names = line.split() or ["#"]
        if first == "machines:":
            parts.append(Part(names))
        elif first == "images:":
            parts[-1].images += names
        elif first != "#":
            parts[-1].lines.append(line)
    return parts


def _parse_line(line: str) -> re.Match[str]:
    found = _LINE.fullmatch(line)
    assert found is not None
    return found


def _is_compared(line: str) -> bool:
    found = _parse_line(line)
    return found["mark"] in (None, "!") and not found["variable"]


def _run(machine: Machine, command: str) -> tuple[int, str]:
    """Return the exit code, which is 124 after a timeout, and then stdout and stderr."""
    command = shlex.quote(f". ./functions.sh; set -o pipefail; {command}")
    answer = machine.shell(
        f"cd {WORKING_FOLDER}; timeout {_TIMEOUT_S} bash -c {command} >/run/out 2>/run/err "
        "&& echo 0 || echo $?; cat /run/out /run/err; rm /run/out /run/err"
    )
    exit_code, _, output = answer.partition("\n")
    return int(exit_code), output
