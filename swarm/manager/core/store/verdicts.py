"""What was answered to which request, so that a repeated one has no second effect.

A client that did not hear the answer asks again with the same id (DESIGN, law 3).
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from swarm import api

# Clients repeat a request for half a minute (`swarm.client.connection`). A busy cluster gets this
# many requests in that time.
REMEMBERED_MAX = 50_000
REMEMBERED_NS = 15 * 60 * 1_000_000_000
# From one request to the next, time goes on by so much at most. Else a new leader whose clock is
# a quarter of an hour ahead would forget what its predecessor answered a moment ago, and do it
# again. Where requests are rarer, more of them are remembered.
STEP_NS_MAX = 1_000_000_000


class Remembered(NamedTuple):
    """A RememberedVerdict as it is written: as a message it would take several times the memory,
    and few are ever asked for."""

    at_ns: int
    request_id: str
    written: bytes

    @staticmethod
    def from_message(message: api.RememberedVerdict) -> "Remembered":
        return Remembered(message.at_ns, message.request_id, message.SerializeToString())


class RequestMemory:
    """Bounded by number and by age. Deterministic: time is what the entries carry."""

    def __init__(self, remembered: Iterable[Remembered] = ()) -> None:
        # Beside the dict, which is slow to find its first key once many before it are gone.
        self._oldest_first = deque(remembered)
        self._by_id = {each.request_id: each for each in self._oldest_first}

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, request_id: str) -> api.Verdict | None:
        remembered = self._by_id.get(request_id)
        if remembered is None:
            return None
        return api.RememberedVerdict.FromString(remembered.written).verdict

    def remember_result(self, request_id: str, verdict: api.Verdict, at_ns: int) -> None:
        """Of a request that is not remembered yet. One without an id never is."""
        if not request_id:
            return
        # Never older than the one before it, though leaders' clocks differ.
        at_ns = max(self._clamp_time(at_ns), self._newest_ns())
        remembered = Remembered.from_message(
            api.RememberedVerdict(request_id=request_id, verdict=verdict, at_ns=at_ns)
        )
        self._by_id[request_id] = remembered
        self._oldest_first.append(remembered)
        if len(self._oldest_first) > REMEMBERED_MAX:
            self._forget_oldest()

    def forget_old(self, now_ns: int) -> None:
        oldest_kept = self._clamp_time(now_ns) - REMEMBERED_NS
        while self._oldest_first and self._oldest_first[0].at_ns < oldest_kept:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        del self._by_id[self._oldest_first.popleft().request_id]

    def _newest_ns(self) -> int:
        return self._oldest_first[-1].at_ns if self._oldest_first else 0

    def _clamp_time(self, now_ns: int) -> int:
        return min(now_ns, self._newest_ns() + STEP_NS_MAX) if self._oldest_first else now_ns

    def all_results(self) -> list[Remembered]:
        """Oldest first."""
        return list(self._oldest_first)
