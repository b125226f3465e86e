"""A deterministic event loop with virtual time and generator-based processes.

Callbacks due at the same time run in the order they were scheduled, so a run depends only on its
seed.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from simulator.violation import Violation

# More callbacks than this in one virtual second indicate a livelock.
_STEPS_A_SECOND_MAX = 50_000

# A process yields either a number of seconds to sleep or a `Wait` for a signal.
Process = Generator["float | Wait", Any, Any]

# The Unix time at which every simulation starts.
EPOCH_NS = 1_800_000_000_000_000_000


class Loop:
    """The event loop. `now` is the true simulation time in seconds, which nodes can't see."""

    def __init__(self) -> None:
        self.now = 0.0
        self.steps = 0
        self._sequence = 0
        self._second = 0
        self._steps_before = 0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []

    def at(self, time: float, callback: Callable[..., None], *args: Any) -> None:
        """Schedule a callback at `time`, or immediately if that time has passed."""
        self._sequence += 1
        heapq.heappush(self._heap, (max(time, self.now), self._sequence, callback, args))

    def after(self, delay: float, callback: Callable[..., None], *args: Any) -> None:
        self._sequence += 1
        heapq.heappush(self._heap, (self.now + delay, self._sequence, callback, args))

    def run_until(self, end: float) -> None:
        """Run all callbacks that are due by `end`, then advance the clock to `end`."""
        heap, pop = self._heap, heapq.heappop
        while heap and heap[0][0] <= end:
            self.now, _, callback, args = pop(heap)
            self.steps += 1
            if int(self.now) != self._second:
                self._second, self._steps_before = int(self.now), self.steps
            elif self.steps - self._steps_before > _STEPS_A_SECOND_MAX:
                raise Violation("there is no livelock", f"at {self.now:.3f} s")
            callback(*args)
        self.now = end


class Signal:
    """A one-shot event that carries a value, similar to a future."""

    __slots__ = ("_loop", "_waiting", "is_set", "value")

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: list[Callable[[], None]] = []
        self.is_set = False
        self.value: Any = None

    def set(self, value: Any = None) -> None:
        """Set the value and schedule the waiting callbacks. Later calls are ignored."""
        if self.is_set:
            return
        self.is_set, self.value = True, value
        for callback in self._waiting:
            self._loop.after(0.0, callback)
        self._waiting.clear()

    def when_set(self, callback: Callable[[], None]) -> None:
        if self.is_set:
            self._loop.after(0.0, callback)
        else:
            self._waiting.append(callback)


def first_of(loop: Loop, *signals: Signal) -> Signal:
    """Return a signal that is set as soon as any of `signals` is set."""
    first = Signal(loop)
    for signal in signals:
        signal.when_set(first.set)
    return first


@dataclass(slots=True)
class Wait:
    """Suspends a process until a signal is set.

    The process resumes with the signal's value, or with None after `timeout_s` seconds.
    """

    signal: Signal
    timeout_s: float | None = None


class Running:
    """A running process. The `done` signal receives its return value."""

    def __init__(self, loop: Loop, process: Process, alive: Callable[[], bool]) -> None:
        self.done = Signal(loop)
        self._loop = loop
        self._process = process
        self._alive = alive
        self._turn = 0
        loop.after(0.0, self._run_step, 0, None)

    def _run_step(self, turn: int, value: Any) -> None:
        """Resume the process, ignoring stale wake-ups such as the timeout of a finished wait."""
        if turn != self._turn:
            return
        self._turn += 1
        if not self._alive():
            self._process.close()
            return
        try:
            awaited = self._process.send(value)
        except StopIteration as end:
            self.done.set(end.value)
            return
        turn = self._turn
        if isinstance(awaited, Wait):
            signal = awaited.signal
            signal.when_set(lambda: self._run_step(turn, signal.value))
            if awaited.timeout_s is not None:
                self._loop.after(awaited.timeout_s, self._run_step, turn, None)
        else:
            self._loop.after(awaited, self._run_step, turn, None)


def spawn(loop: Loop, process: Process, alive: Callable[[], bool] = lambda: True) -> Running:
    """Start a process that runs until it returns or `alive()` becomes false."""
    return Running(loop, process, alive)


class Restartable:
    """A component whose pending timers are cancelled when it crashes or restarts.

    Subclasses increment `epoch` on each crash or restart.
    """

    def __init__(self, loop: Loop) -> None:
        self.epoch: int = 0
        self._loop = loop

    def call_later(self, delay: float, callback: Callable[..., None], *args: Any) -> None:
        """Schedule a callback that is dropped if this component crashes or restarts first."""
        self._loop.after(delay, self.call_in_epoch, self.epoch, callback, *args)

    def call_in_epoch(self, epoch: int, callback: Callable[..., None], *args: Any) -> None:
        if epoch == self.epoch:
            callback(*args)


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
