"""Results of recent requests, kept so that a retried request takes effect only once.

A client that gets no response retries with the same request id.
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from swarm import api

# Keep as many results as a busy cluster produces in 30 seconds, which is how long clients retry.
REMEMBERED_MAX = 50_000
REMEMBERED_NS = 15 * 60 * 1_000_000_000
# The clock that expires cached results advances by at most this much per request. Otherwise a new
# leader with a fast clock could expire them all, and retried requests would run twice.
STEP_NS_MAX = 1_000_000_000


class Remembered(NamedTuple):
    """A request's result. It is kept as bytes, because a parsed protobuf takes more memory."""

    at_ns: int
    request_id: str
    written: bytes

    @staticmethod
    def from_message(message: api.RememberedResult) -> "Remembered":
        return Remembered(message.at_ns, message.request_id, message.SerializeToString())


class RequestMemory:
    """The results of recent requests. Old results expire based on the log entries' timestamps."""

    def __init__(self, remembered: Iterable[Remembered] = ()) -> None:
        # Keep the results in a deque as well as a dict, since finding a dict's oldest key can be
        # slow.
        self._oldest_first = deque(remembered)
        self._by_id = {each.request_id: each for each in self._oldest_first}

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, request_id: str) -> api.Result | None:
        remembered = self._by_id.get(request_id)
        if remembered is None:
            return None
        return api.RememberedResult.FromString(remembered.written).result

    def remember_result(self, request_id: str, result: api.Result, at_ns: int) -> None:
        """Record the result of a new request. Requests without an id are ignored."""
        if not request_id:
            return
        # Keep the timestamps monotonic even if the leaders' clocks differ.
        at_ns = max(self._clamp_time(at_ns), self._newest_ns())
        remembered = Remembered.from_message(
            api.RememberedResult(request_id=request_id, result=result, at_ns=at_ns)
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
        return list(self._oldest_first)
