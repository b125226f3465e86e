"""Flow control for the appends that are sent to one follower."""

from __future__ import annotations

from collections import deque


class Inflights:
    """Limits the number and size of unacknowledged appends to one follower.

    A `max_bytes` of 0 means no limit. One message may exceed the limit, so that a large entry never
    gets stuck.
    """

    __slots__ = ("_bytes", "_window", "max_bytes", "size")

    def __init__(self, size: int, max_bytes: int = 0) -> None:
        self.size = size
        self.max_bytes = max_bytes
        self._bytes = 0
        self._window: deque[tuple[int, int]] = deque()

    def add(self, last_index: int, size_bytes: int) -> None:
        """Count a message whose last entry is `last_index`. The window must not be full."""
        assert not self.full(), "an append was sent into a full window"
        self._window.append((last_index, size_bytes))
        self._bytes += size_bytes

    def free_le(self, index: int) -> None:
        """Forget the messages whose last entry is at or below `index`."""
        window = self._window
        while window and window[0][0] <= index:
            self._bytes -= window.popleft()[1]

    def full(self) -> bool:
        """Return True if no more appends may be sent until one is acknowledged."""
        return len(self._window) >= self.size or 0 < self.max_bytes <= self._bytes

    def count(self) -> int:
        """Return the number of unacknowledged appends."""
        return len(self._window)

    def clone(self) -> Inflights:
        """Return an independent copy of the window."""
        copied = Inflights(self.size, self.max_bytes)
        copied._window.extend(self._window)
        copied._bytes = self._bytes
        return copied

    def reset(self) -> None:
        self._window.clear()
        self._bytes = 0


def default_inflights() -> Inflights:
    """Return an empty window of etcd's default size."""
    return Inflights(256)
