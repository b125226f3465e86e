"""What time a node believes it is."""

from __future__ import annotations

# The Unix time at which every simulation starts.
EPOCH_NS = 1_800_000_000_000_000_000


class Clock:
    """A node's monotonic and wall clocks, derived from the true simulation time.

    Both run at `rate` times the true speed. The monotonic clock starts at `offset_s`, and the wall
    clock is off by `skew_s`.
    """

    def __init__(self, rate: float = 1.0, offset_s: float = 0.0, skew_s: float = 0.0) -> None:
        self.rate = rate
        self.offset_s = offset_s
        self.skew_s = skew_s

    def monotonic(self, true: float) -> float:
        return self.offset_s + true * self.rate

    def unix_ns(self, true: float) -> int:
        return EPOCH_NS + int((self.skew_s + true * self.rate) * 1e9)

    def true_time(self, monotonic: float) -> float:
        """Convert a reading of this node's monotonic clock to simulation time."""
        return (monotonic - self.offset_s) / self.rate
