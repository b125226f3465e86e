"""Settings for finding a planted bug with the simulator."""

from __future__ import annotations

from dataclasses import dataclass

from swarm.simulation import runner
from swarm.simulation.simulation import Result


@dataclass(frozen=True)
class Search:
    """The faults and number of seeds with which a bug must violate one of `invariants`.

    The search starts at `first + at`, a seed known to find the bug, and wraps around to `first`.
    """

    faults: tuple[str, ...]
    seeds: int
    invariants: tuple[str, ...]
    at: int = 0
    first: int = 0

    def find(self, mutant: str) -> Result | None:
        return runner.find_mutant(
            mutant, self.first + self.at, self.seeds - self.at, self.faults
        ) or runner.find_mutant(mutant, self.first, self.at, self.faults)
