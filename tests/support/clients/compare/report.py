"""Compares two transcripts, after hiding what differs from run to run."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Sequence

from tests.support.clients.compare.script import Result

# Each row holds a regex and its replacement. They are applied in this order.
_MASKS = (
    # The client prints a line whenever it polls, so the number of these lines depends on timing.
    (
        r"(?m)^(overall progress|job progress|active tasks|verify: Waiting|\d+/\d+:|\w{12}: ).*\n",
        "",
    ),
    (r"SWM(TKN|KEY)-1-\S+", "KEY"),
    (r"(?s)-----BEGIN.*?-----END[ A-Z]*-----", "PEM"),
    (r"\b([0-9a-f]{64}|[0-9a-z]{25}|(?=[a-z]*\d)[0-9a-z]{12})\b", "ID"),
    (r"(?m)^[a-z]{12}(?=   |$)|(?<=\d\.)[a-z]{12}(?=@)", "ID"),  # Some short ids have no digit.
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:[\d.]+(Z| ?\+00:?00( utc| UTC)?)?", "TIME"),
    (r"(?i)(less than a|about an?|\d+) (second|minute|hour|day|week|month|year)s?\b", "A WHILE"),
    (r"\b(20\.10\.\d+|29\.0\.0)[\w+.]*", "VERSION"),
    (r'"Index": ?\d+', '"Index": N'),
    (r"\b(10\.(?!77\.)\d+|172\.\d+)\.\d+\.\d+", "ADDRESS"),
    (r"\b\d+(\.\d+)?[kKMG]i?B\b", "SIZE"),
    (r"[ \t]+", " "),
)


def mask_output(output: str) -> list[str]:
    for pattern, replacement in _MASKS:
        output = re.sub(pattern, replacement, output)
    return [line.strip() for line in output.splitlines()]


def describe_differences(dockers: Sequence[Result], ours: Sequence[Result]) -> Iterator[str]:
    """Yield the lines of a report: each command that differs or fails, and then the counts."""
    same_code = same_output = 0
    for docker, our in zip(dockers, ours, strict=True):
        outputs = mask_output(docker.output), mask_output(our.output)
        has_same_code = docker.exit_code == our.exit_code
        is_same = has_same_code and outputs[0] == outputs[1]
        same_code += has_same_code
        same_output += is_same
        if is_same and our.has_passed:
            continue
        yield f"$ {our.line}"
        if not (has_same_code and docker.has_passed and our.has_passed):
            yield f"  EXIT CODE {docker.exit_code} on Docker Swarm, {our.exit_code} here"
        changes = list(difflib.unified_diff(*outputs, n=0))[2:]
        yield from (f"  {line}" for line in changes if not line.startswith("@@"))
    passed = [sum(result.has_passed for result in side) for side in (dockers, ours)]
    yield "\nLines with - are Docker Swarm's, and lines with + are ours."
    yield f"{len(ours)} commands: {passed[0]} pass on Docker Swarm, and {passed[1]} pass here."
    yield f"{same_code} end with Docker's exit code, and {same_output} also print the same."
