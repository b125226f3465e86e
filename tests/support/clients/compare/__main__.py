"""The command line of the comparison."""

from __future__ import annotations

import argparse
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from itertools import chain
from pathlib import Path

from tests.support.clients.compare.report import describe_differences
from tests.support.clients.compare.script import Part, Result, read_parts
from tests.support.clients.compare.sides import SIDES, machines_of


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.support.clients.compare")
    parser.add_argument("name", help="day, manual, or the path of another command file")
    parser.add_argument(
        "--transcripts", type=Path, default=Path("build"), help="save each side's results here"
    )
    parser.add_argument(
        "--run", nargs="*", choices=SIDES, default=SIDES, help="type these sides again"
    )
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("The test machines need root.")
    own = Path(__file__).parent / f"{arguments.name}.txt"
    path = own if own.exists() else Path(arguments.name)
    parts = read_parts(path)
    results: dict[str, list[Result]] = {}
    for side in SIDES:
        files = [arguments.transcripts / f"{path.stem}.{side}.{n}.json" for n in range(len(parts))]
        get_results = partial(_get_results, side, may_reuse=side not in arguments.run)
        with ThreadPoolExecutor(len(parts)) as threads:
            results[side] = list(chain.from_iterable(threads.map(get_results, parts, files)))
    print(*describe_differences(results["docker"], results["swarm"]), sep="\n")


def _get_results(side: str, part: Part, transcript: Path, *, may_reuse: bool) -> list[Result]:
    """Type a part and save its results, unless a transcript of its commands may be reused."""
    if may_reuse and transcript.exists():
        results = [Result(**fields) for fields in json.loads(transcript.read_text())]
        if [result.line for result in results] == part.compared_lines:
            return results
    print(f"Recording {transcript}. This takes a few minutes.", file=sys.stderr)
    with machines_of(side, part) as hosts:
        results = list(part.type_on(hosts))
    transcript.parent.mkdir(parents=True, exist_ok=True)
    transcript.write_text(json.dumps(list(map(asdict, results)), indent=1))
    return results


if __name__ == "__main__":
    main()
