"""One seed, many independent streams of randomness: a change in one concern (another message,
another fsync) does not reshuffle the others."""

from __future__ import annotations

import random


class Streams:
    def __init__(self, seed: int) -> None:
        self.seed = seed

    def of(self, concern: str) -> random.Random:
        """Return a new random generator determined by the seed and `concern`.

        Separate generators keep an extra draw in one component from affecting the others.
        """
        return random.Random(f"{self.seed}/{concern}")
