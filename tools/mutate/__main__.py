"""Breaks the code in small ways, and lists the mutations that no test notices."""

from __future__ import annotations

import gc
import math
import os
import random
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TextIO

import click
import pytest

from tools.mutate.mutations import KINDS, Mutation, list_mutations
from tools.mutate.switches import Switches
from tools.mutate.trials import Trials, Verdict

CORES = (Path("swarm/manager/core"), Path("swarm/worker/core"))
# A planted bug's test can fail just because a mutation sends its seed another way.
TESTS = "tests/unit tests/smoke/test_simulator.py tests/simulation -k 'not planted_bug'"


@click.command(context_settings={"show_default": True})
@click.argument("paths", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--count", default=100, type=click.IntRange(0), help="Sample size, or 0 for all.")
@click.option("--seed", default=0, help="The same seed and code give the same sample.")
@click.option("--since", metavar="BRANCH", help="Only lines changed since leaving this branch.")
@click.option("--again", type=click.File(), help="Only the mutations in this earlier output.")
@click.option("--kind", "kinds", multiple=True, default=KINDS, type=click.Choice(KINDS))
@click.option("--tests", default=TESTS, help="Arguments for pytest.")
@click.option("--seconds", default=math.inf, help="CPU time for the tests of one mutation.")
@click.option("--jobs", default=os.cpu_count(), type=click.IntRange(1), help="Parallel processes.")
@click.option("--verbose", is_flag=True, help="Also list the killed mutations.")
def main(
    paths: tuple[Path, ...],
    count: int,
    seed: int,
    since: str | None,
    again: TextIO | None,
    kinds: tuple[str, ...],
    tests: str,
    seconds: float,
    jobs: int,
    verbose: bool,
) -> None:
    """Mutate the files or folders in PATHS, or both cores. Exit with 1 if a mutation survives."""
    files = _list_files(paths or CORES)
    candidates = [one for one in _list_candidates(files, since, again) if one.kind in kinds]
    mutations = _draw(candidates, count, seed)
    if not mutations:
        raise click.UsageError("There is nothing to mutate. Choose other files or lines.")
    click.echo(f"Trying {len(mutations)} of {len(candidates)} mutations. First all tests run once.")
    verdicts: list[Verdict] = []

    def report(verdict: Verdict) -> None:
        verdicts.append(verdict)
        if verbose or not verdict.killer:
            click.echo(f"{verdict.mutation}  # {_describe(verdict)}")

    switches = Switches(mutations)
    sys.meta_path.insert(0, switches)
    trials = Trials(mutations, switches, report, jobs, seconds)
    with TemporaryDirectory() as folder:
        # The forks end abruptly, and don't remove their temporary folders.
        os.environ["PYTEST_DEBUG_TEMPROOT"] = folder
        # The forks have their own sessions, so only this process can end them.
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, signal.default_int_handler)
        gc.enable()
        options = ["-qq", "--capture=sys", "--tb=no", "--timeout=0"]
        pytest.main([*options, *shlex.split(tests)], plugins=[trials])
    if len(verdicts) < len(mutations):
        click.echo(
            f"The tests didn't finish. Unless you stopped them, try: pytest {tests}", err=True
        )
        sys.exit(2)
    killed = sum(bool(verdict.killer) for verdict in verdicts)
    click.echo(f"The tests killed {killed} of {len(mutations)} mutations.")
    sys.exit(int(killed < len(mutations)))


def _list_files(paths: tuple[Path, ...]) -> list[Path]:
    files = (file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path]))
    return sorted({Path(os.path.relpath(file)) for file in files if file.suffix == ".py"})


def _list_candidates(files: list[Path], since: str | None, again: TextIO | None) -> list[Mutation]:
    if since:
        changed = {file: _find_changed_lines(file, since) for file in files}
        files = [file for file in files if changed[file]]
    if again:
        listed = {_identify(line) for line in again.read().splitlines()}
        files = [file for file in files if any(line.startswith(f"{file} ") for line in listed)]
    return [
        mutation
        for file in files
        for mutation in list_mutations(file)
        if not since or changed[file].intersection(mutation.lines)
        if not again or _identify(str(mutation)) in listed
    ]


def _identify(line: str) -> str:
    """Remove the verdict, and the line number that an edit may change, from a line of output."""
    return re.sub(r":\d+", "", line, count=1).partition("  # ")[0]


def _find_changed_lines(file: Path, branch: str) -> set[int]:
    if not _run_git("ls-files", "--", file):
        return set(range(1, file.read_text().count("\n") + 2))
    diff = _run_git("diff", "--no-color", "--unified=0", "--merge-base", branch, "--", file)
    hunks = re.findall(r"^@@ \S+ \+(\d+),?(\d*)", diff, re.MULTILINE)
    return {int(first) + offset for first, length in hunks for offset in range(int(length or 1))}


def _run_git(*arguments: str | Path) -> str:
    done = subprocess.run(["git", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise click.BadParameter(done.stderr.strip(), param_hint="--since")
    return done.stdout


def _draw(candidates: list[Mutation], count: int, seed: int) -> list[Mutation]:
    if not 0 < count < len(candidates):
        return candidates
    indexes = random.Random(seed).sample(range(len(candidates)), count)
    return [candidates[index] for index in sorted(indexes)]


def _describe(verdict: Verdict) -> str:
    if verdict.killer:
        return f"killed by {verdict.killer}"
    if not verdict.reaching_tests:
        return "no test reaches it"
    return f"survives {verdict.chosen_tests} of {verdict.reaching_tests} tests"


if __name__ == "__main__":
    # Collections would walk the growing syntax trees again and again.
    gc.disable()
    main()
