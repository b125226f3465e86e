"""Finds one seed for each planted bug, and pins it in pins.txt. `make sim-pin` runs this module."""

from __future__ import annotations

import functools
import logging
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from swarm.model.scale import Scale
from swarm.simulation.runner import Setup
from swarm.simulation.scenario import draw_scenario
from tests.support.planted_bugs import BUGS, LARGE

_FILE = Path(__file__).with_name("pins.txt")
_HEADER = (
    "# Each planted bug, and a seed that finds it. Don't edit this file. Run `make sim-pin`.\n"
)
# A bug that needs more seeds is found by luck, and the next search would take too long.
_SEEDS_MAX = 200
# The tests run every pinned seed. One with more events would take over ten seconds.
_EVENTS_MAX = 30_000


def read_pins() -> dict[str, int]:
    """Return the pinned seed of each planted bug."""
    lines = _FILE.read_text().splitlines()[1:] if _FILE.exists() else []
    return {name: int(seed) for name, seed in map(str.split, lines)}


def find_seed(name: str, pinned: int | None) -> int | None:
    """Return the pinned seed if it still finds the bug, or else the first seed that does."""
    bug = BUGS[name]
    others = [seed for seed in range(_SEEDS_MAX) if seed != pinned]
    for seed in others if pinned is None else [pinned, *others]:
        scenario = draw_scenario(seed)
        sizes = {LARGE} if scenario.scale != Scale() else set[str]()
        if not bug.needs <= scenario.faults | scenario.workloads | sizes:
            continue
        result = Setup(name).run_seed(seed)
        if result.invariant in bug.invariants and result.events <= _EVENTS_MAX:
            if _fails_without_bug(seed):
                sys.exit(f"Seed {seed} fails without a planted bug: make sim-replay SEED={seed}")
            return seed
    return None


@functools.cache
def _fails_without_bug(seed: int) -> bool:
    return Setup().run_seed(seed).failed


def _write_pins(pins: dict[str, int]) -> None:
    _FILE.write_text(_HEADER + "".join(f"{name} {pins[name]}\n" for name in sorted(pins)))


def main(jobs: int | None) -> int:
    pins = {name: seed for name, seed in read_pins().items() if name in BUGS}
    with ProcessPoolExecutor(jobs, initializer=logging.disable) as pool:
        found = pool.map(find_seed, BUGS, [pins.get(name) for name in BUGS])
        for name, seed in zip(BUGS, found, strict=True):
            if seed is None:
                pins.pop(name, None)
                print(
                    f"{name}: none of {_SEEDS_MAX} seeds finds it. Make its workload heavier, or "
                    "write a script for it in tests/simulation/test_scripted_bugs.py.",
                    flush=True,
                )
            elif seed != pins.get(name):
                pins[name] = seed
                print(f"{name}: seed {seed}", flush=True)
            _write_pins(pins)  # An interrupted search keeps its results.
    print(
        f"{len(pins)} of {len(BUGS)} bugs are pinned. The median seed is {median(pins.values())}."
    )
    return int(len(pins) < len(BUGS))


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]) if sys.argv[1:] else None))
