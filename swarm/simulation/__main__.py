"""The simulator's command-line interface, used by `make sim` and `make sim-replay`."""

from __future__ import annotations

import argparse
import logging
import sys
from typing import NoReturn

from swarm.simulation import runner
from swarm.simulation.mutants import MUTANTS
from swarm.simulation.scenario import EVERY_FAULT


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Print a one-line error without the usage text, and exit."""
        print(f"simulation: {message}; --help says more", file=sys.stderr)
        sys.exit(2)


def main() -> int:
    # The simulator causes failures on purpose, so log messages about them are only noise.
    logging.disable()
    options = _parse_options()
    if options.replay is not None:
        return runner.replay(options.replay, options.mutant, options.faults)
    return runner.run(options.first, options.seeds, options.mutant, options.faults, options.jobs)


def _parse_options() -> argparse.Namespace:
    parser = _Parser(
        prog="python -m swarm.simulation",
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
    parser.add_argument(
        "--faults",
        type=_parse_faults,
        default=list(EVERY_FAULT),
        help=f"only these, separated by commas; of {', '.join(EVERY_FAULT)}",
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


def _parse_faults(text: str) -> list[str]:
    names = [name for name in text.split(",") if name]
    unknown = [name for name in names if name not in EVERY_FAULT]
    if unknown:
        raise argparse.ArgumentTypeError(
            f"unknown fault {unknown[0]}: one of {', '.join(EVERY_FAULT)}"
        )
    return names


if __name__ == "__main__":
    sys.exit(main())
