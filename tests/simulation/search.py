"""How a deliberate bug is looked for."""

from __future__ import annotations

from dataclasses import dataclass

from swarm.simulation import runner
from swarm.simulation.simulation import Result


@dataclass(frozen=True)
class Search:
    """Within `seeds` from 0, with these faults alone, one of the invariants is violated. The search
    begins at `at`, a seed that found it when this was written, and goes round."""

    faults: tuple[str, ...]
    seeds: int
    invariants: tuple[str, ...]
    at: int = 0

    def find(self, mutant: str) -> Result | None:
        return runner.find_mutant(
            mutant, self.at, self.seeds - self.at, self.faults
        ) or runner.find_mutant(mutant, 0, self.at, self.faults)
