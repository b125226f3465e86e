"""Timers for code that is told the time."""

import heapq
from collections.abc import Iterator
from typing import Generic, TypeVar

_Key = TypeVar("_Key")
# Unix nanoseconds, or seconds of the monotonic clock.
_Time = TypeVar("_Time", int, float)


class Wakeups(Generic[_Key, _Time]):
    """A priority queue of timers with at most one deadline per key. Keys break ties."""

    def __init__(self) -> None:
        self._heap: list[tuple[_Time, _Key]] = []
        self._times: dict[_Key, _Time] = {}

    def __iter__(self) -> Iterator[_Key]:
        return iter(self._times)

    def set(self, key: _Key, at: _Time | None) -> None:
        """Set the key's deadline, or cancel it if `at` is None."""
        if at is None:
            self._times.pop(key, None)
        elif self._times.get(key) != at:
            self._times[key] = at
            heapq.heappush(self._heap, (at, key))

    def set_if_earlier(self, key: _Key, at: _Time) -> None:
        self.set(key, min(at, self._times.get(key, at)))

    def shift(self, by: _Time) -> None:
        self._times = {key: at + by for key, at in self._times.items()}
        self._heap = [(at + by, key) for at, key in self._heap]

    def earliest(self) -> _Time | None:
        while self._heap and self._times.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)  # This deadline was changed or cancelled.
        return self._heap[0][0] if self._heap else None

    def pop_due(self, now: _Time) -> Iterator[_Key]:
        """Remove and yield the keys whose deadlines have passed, one at a time."""
        while (at := self.earliest()) is not None and at <= now:
            _, key = heapq.heappop(self._heap)
            del self._times[key]
            yield key
