"""The simulator's command-line interface, used by `make sim`, `sim-replay` and `hunt`."""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Collection
from functools import partial
from typing import NoReturn

from simulator import runner
from simulator.mutants import MUTANTS
from simulator.scenario import FAULTS, WORKLOADS


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Print a one-line error without the usage text, and exit."""
        print(f"simulation: {message}; --help says more", file=sys.stderr)
        sys.exit(2)


def main() -> int:
    # The simulator causes failures on purpose, so log messages about them are only noise.
    logging.disable()
    options = _parse_options()
    setup = runner.Setup(options.mutant, options.faults, options.workloads)
    if options.replay is not None:
        return runner.replay(setup, options.replay)
    seeds = range(options.first, options.first + options.seeds)
    if options.hunt is not None:
        # Only a hunt needs coverage.py, which `make sim` doesn't install.
        from simulator.hunt import hunt

        return hunt(setup, seeds, options.jobs, options.hunt)
    return runner.run(setup, seeds, options.jobs)


def _parse_options() -> argparse.Namespace:
    parser = _Parser(
        prog="python -m simulator",
        description="The whole cluster in one process and in virtual time, from a seed.",
    )
    parser.add_argument("--seeds", type=_parse_count, default=100, help="how many seeds (100)")
    parser.add_argument("--first", type=_parse_seed, default=0, help="the first of them (0)")
    parser.add_argument(
        "--jobs", type=_parse_count, default=0, help="processes; all cores unless set"
    )
    parser.add_argument(
        "--replay", type=_parse_seed, metavar="SEED", help="print the trace of one seed"
    )
    parser.add_argument(
        "--mutant", type=_parse_mutant, default="", help=f"one of {', '.join(MUTANTS)}"
    )
    for noun, known in (("fault", FAULTS), ("workload", WORKLOADS)):
        parser.add_argument(
            f"--{noun}s",
            type=partial(_parse_names, noun, known),
            help=f"use exactly these, separated by commas: none, {', '.join(known)}",
        )
    parser.add_argument(
        "--hunt",
        type=_parse_count,
        metavar="MINUTES",
        help="stop after this time, and list the branches that no seed reached",
    )
    return parser.parse_args()


def _parse_count(text: str) -> int:
    number = _parse_seed(text)
    if number == 0:
        raise argparse.ArgumentTypeError("at least 1 is needed")
    return number


def _parse_seed(text: str) -> int:
    if not text.isascii() or not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number")
    return int(text)


def _parse_mutant(text: str) -> str:
    if text and text not in MUTANTS:
        raise argparse.ArgumentTypeError(f"unknown mutant {text}: one of {', '.join(MUTANTS)}")
    return text


def _parse_names(noun: str, known: Collection[str], text: str) -> tuple[str, ...]:
    names = tuple(name for name in text.split(",") if name not in ("", "none"))
    for name in names:
        if name not in known:
            raise argparse.ArgumentTypeError(f"unknown {noun} {name}: one of {', '.join(known)}")
    return names


if __name__ == "__main__":
    sys.exit(main())
