"""The agent's timers for task wakeups and retries."""

from __future__ import annotations

import heapq


class Wakeups:
    """A priority queue of timers with at most one deadline per key."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, str]] = []
        self._times: dict[str, float] = {}

    def set(self, key: str, at: float | None) -> None:
        """Set the key's deadline, or cancel it if `at` is None."""
        if at is None:
            self._times.pop(key, None)
        elif self._times.get(key) != at:
            self._times[key] = at
            heapq.heappush(self._heap, (at, key))

    def earliest(self) -> float | None:
        self._skip_stale()
        return self._heap[0][0] if self._heap else None

    def pop_due(self, now: float) -> str | None:
        """Remove and return a key whose deadline has passed, or return None."""
        self._skip_stale()
        if not self._heap or self._heap[0][0] > now:
            return None
        _, key = heapq.heappop(self._heap)
        del self._times[key]
        return key

    def _skip_stale(self) -> None:
        while self._heap and self._times.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)


class Retries:
    """Exponential backoff for failed operations, tracked by name."""

    def __init__(self, pause_min_s: float, pause_max_s: float) -> None:
        self._pause_min_s = pause_min_s
        self._pause_max_s = pause_max_s
        self._times: dict[str, float] = {}
        self._failures: dict[str, int] = {}

    def note_failure(self, operation: str, now: float) -> int:
        """Schedule a retry and return the operation's number of consecutive failures."""
        failures = self._failures.get(operation, 0)
        self._failures[operation] = failures + 1
        pause = min(self._pause_min_s * 2 ** min(failures, 10), self._pause_max_s)
        self._times[operation] = now + pause
        return failures + 1

    def note_success(self, operation: str) -> None:
        self._failures.pop(operation, None)
        self._times.pop(operation, None)

    def is_failing(self, operation: str) -> bool:
        """Return True if the operation's last attempt has failed."""
        return operation in self._failures

    def is_paused(self, operation: str) -> bool:
        return operation in self._times

    def end_pauses(self, now: float) -> None:
        """Allow retries of the operations whose backoff has expired."""
        self._times = {operation: at for operation, at in self._times.items() if at > now}

    def next_wakeup(self) -> float | None:
        return min(self._times.values(), default=None)
