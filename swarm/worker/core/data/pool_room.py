"""Judge whether live data needs the space that snapshots take (docs/design/snapshots.md)."""

from __future__ import annotations

from collections import deque

from swarm.worker.core.events import Supply
from swarm.worker.core.machine.conditions import Limit

# Older snapshots go before the node warns of its disk. The last ones go before a write can fail.
_SHORT, _CRITICAL = Limit(4 << 30, 0.15), Limit(1 << 30, 0.05)
_NOTHING = Limit(0, 0)
# The kernel needs seconds to free a snapshot's blocks. So we expect a writer to keep its speed of
# the last seconds for some more of these windows.
_WINDOW_S = 3.0
# The managers store `is_full`, so it must not change with each write.
_RECOVERY_FACTOR = 1.5


class PoolRoom:
    """The bytes that tasks can still write to the pool, which includes its growth."""

    def __init__(self) -> None:
        # True while a new snapshot would have to give way immediately.
        self.is_full = False
        self._samples: deque[tuple[float, Supply]] = deque()

    def ingest_sample(self, room: Supply, now: float) -> None:
        self._samples.append((now, room))
        while self._samples[0][0] < now - _WINDOW_S:
            self._samples.popleft()
        factor = _RECOVERY_FACTOR if self.is_full else 1
        self.is_full = room.free < factor * _CRITICAL.amount_for(room)

    def is_short(self, now: float) -> bool:
        return self._is_below(_SHORT, 2 * self._measure_fall(now))

    def is_critical(self, now: float) -> bool:
        return self._is_below(_CRITICAL, self._measure_fall(now))

    def is_running_out(self, now: float) -> bool:
        """Return True if the writers could take the last byte before the kernel has freed any."""
        return self.is_critical(now) and self._is_below(_NOTHING, 4 * self._measure_fall(now))

    def _measure_fall(self, now: float) -> int:
        recent = [one.free for at, one in self._samples if at >= now - _WINDOW_S]
        return max(recent) - recent[-1] if recent else 0

    def _is_below(self, limit: Limit, expected_bytes: int) -> bool:
        if not self._samples:
            return False
        room = self._samples[-1][1]
        return room.free - expected_bytes < limit.amount_for(room)
