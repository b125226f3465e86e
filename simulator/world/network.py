"""A simulated network that can drop, delay, duplicate and reorder messages."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from simulator.world.loop import Loop


@dataclass(slots=True)
class NetworkFaults:
    """Per-message fault probabilities that apply to all links."""

    drop: float = 0.0
    duplicate: float = 0.0
    delay: float = 0.0
    reorder: bool = False


class Network:
    """Directed links between named nodes. Each direction can be cut separately."""

    def __init__(self, loop: Loop, rng: random.Random) -> None:
        self.network_faults = NetworkFaults()
        self.counts = {"dropped": 0, "duplicated": 0, "delayed": 0}
        # A standby's answers to requests for leases are this many seconds late.
        self.grant_delay_s = 0.0
        self._loop = loop
        self._rng = rng
        self._cut: set[tuple[str, str]] = set()
        # The latest arrival time on each link, used to keep messages in order.
        self._arrival: dict[tuple[str, str], float] = {}

    def cut_link(self, source: str, target: str) -> None:
        self._cut.add((source, target))

    def heal_links(self) -> None:
        self._cut.clear()

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cut

    def connects(self, one: str, other: str) -> bool:
        return not (self.is_cut(one, other) or self.is_cut(other, one))

    def send_datagram(self, source: str, target: str, arrive: Callable[[], None]) -> None:
        """Send a message that may be lost, duplicated, delayed or reordered."""
        if source == target:
            self._loop.after(0.0, arrive)
            return
        network_faults, rng = self.network_faults, self._rng
        if (source, target) in self._cut:
            return
        if network_faults.drop and rng.random() < network_faults.drop:
            self.counts["dropped"] += 1
            return
        self._loop.at(
            self._time_of_arrival(source, target, ordered=not network_faults.reorder), arrive
        )
        if network_faults.duplicate and rng.random() < network_faults.duplicate:
            self.counts["duplicated"] += 1
            self._loop.after(rng.uniform(0.001, 0.5), arrive)

    def send_segment(self, source: str, target: str, arrive: Callable[[], None]) -> bool:
        """Send a message on an ordered stream.

        Return False if it is lost, which breaks the stream.
        """
        if source == target:
            self._loop.after(0.0, arrive)
            return True
        if (source, target) in self._cut:
            return False
        network_faults = self.network_faults
        if network_faults.drop and self._rng.random() < network_faults.drop / 4:
            self.counts["dropped"] += 1
            return False
        self._loop.at(self._time_of_arrival(source, target, ordered=True), arrive)
        return True

    def _time_of_arrival(self, source: str, target: str, *, ordered: bool) -> float:
        rng = self._rng
        delay = 0.0003 + 0.0015 * rng.random()
        if self.network_faults.delay and rng.random() < self.network_faults.delay:
            self.counts["delayed"] += 1
            delay += rng.uniform(0.01, 0.6)
        at = self._loop.now + delay
        if ordered:
            link = (source, target)
            at = max(at, self._arrival.get(link, 0.0))
            self._arrival[link] = at
        return at
