"""The command line of the comparison."""

from __future__ import annotations

import argparse
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from itertools import chain
from pathlib import Path

from tests.clients.compare.report import describe_differences
from tests.clients.compare.script import Part, Result, read_parts
from tests.clients.compare.sides import SIDES, machines_of


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.clients.compare")
    parser.add_argument("name", help="day, manual, or the path of another command file")
    parser.add_argument(
        "--transcripts", type=Path, default=Path("build"), help="save each side's results here"
    )
    parser.add_argument(
        "--run", nargs="*", choices=SIDES, default=SIDES, help="reuse the other sides' transcripts"
    )
    arguments = parser.parse_args()
    if arguments.run and os.geteuid() != 0:
        sys.exit("The test machines need root.")
    own = Path(__file__).parent / f"{arguments.name}.txt"
    path = own if own.exists() else Path(arguments.name)
    parts = read_parts(path)
    transcripts = {side: arguments.transcripts / f"{path.stem}.{side}.jsonl" for side in SIDES}
    for side in arguments.run:
        _record(side, parts, transcripts[side])
    dockers, ours = (_load(side, parts, transcripts[side]) for side in SIDES)
    print(*describe_differences(dockers, ours), sep="\n")


def _record(side: str, parts: list[Part], transcript: Path) -> None:
    def type_part(part: Part) -> list[Result]:
        with machines_of(side, part) as hosts:
            return list(part.type_on(hosts))

    print(f"Recording {transcript}. This takes a few minutes.", file=sys.stderr)
    with ThreadPoolExecutor(len(parts)) as threads:
        results = list(chain.from_iterable(threads.map(type_part, parts)))
    transcript.parent.mkdir(parents=True, exist_ok=True)
    transcript.write_text("".join(json.dumps(asdict(result)) + "\n" for result in results))


def _load(side: str, parts: list[Part], transcript: Path) -> list[Result]:
    lines = transcript.read_text().splitlines() if transcript.exists() else []
    results = [Result(**json.loads(line)) for line in lines]
    if [result.line for result in results] != [line for p in parts for line in p.compared_lines]:
        sys.exit(f"{transcript} doesn't hold these commands. Record it with --run {side}.")
    return results


if __name__ == "__main__":
    main()
