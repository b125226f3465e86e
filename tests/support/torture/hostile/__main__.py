"""Command line of the hostile-caller test, described in docs/about/torture.md."""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import sys

from tests.support.torture.hostile.run import Settings, attack


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.torture.hostile",
        description="Send valid messages with extreme values to three real managers.",
    )
    parser.add_argument("--messages", type=int, default=100_000, help="how many (100,000)")
    parser.add_argument("--seed", type=int, help="of the values; by chance unless given")
    arguments = parser.parse_args()
    seed = random.SystemRandom().randrange(1 << 32) if arguments.seed is None else arguments.seed
    print(f"seed {seed}", flush=True)
    figures, wrong = asyncio.run(attack(Settings(arguments.messages, seed)))
    for violation in wrong:
        print(f"VIOLATION: {violation}")
    print(json.dumps(figures))
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
