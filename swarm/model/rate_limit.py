"""How often something may happen: token buckets. Pure: the caller gives the time in seconds."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm.model.limits import Rate


@dataclass(slots=True)
class TokenBucket:
    """It begins full, with `rate.burst` tokens."""

    rate: Rate
    _tokens: float = field(init=False)
    _at: float | None = None

    def __post_init__(self) -> None:
        self._tokens = self.rate.burst

    def try_acquire(self, now: float, tokens: float = 1) -> bool:
        """Take the tokens if there are as many, and say so."""
        if self.wait_s(now, tokens) > 0:
            return False
        self._tokens -= min(tokens, self.rate.burst)
        return True

    def wait_s(self, now: float, tokens: float = 1) -> float:
        """Return how long it takes until there are as many tokens. More than the burst: a full
        bucket is enough."""
        if self._at is not None:
            gained = max(0.0, now - self._at) * self.rate.per_s
            self._tokens = min(self.rate.burst, self._tokens + gained)
        self._at = now
        return max(0.0, (min(tokens, self.rate.burst) - self._tokens) / self.rate.per_s)


class RateLimit:
    """A bucket for each node."""

    def __init__(self, rate: Rate) -> None:
        self._rate = rate
        self._bucket_by_node_id: dict[str, TokenBucket] = {}

    def allows(self, node_id: str, now: float) -> bool:
        """Count it, unless it comes too often."""
        bucket = self._bucket_by_node_id.get(node_id)
        if bucket is None:
            bucket = self._bucket_by_node_id[node_id] = TokenBucket(self._rate)
        return bucket.try_acquire(now)

    def forget_node(self, node_id: str) -> None:
        self._bucket_by_node_id.pop(node_id, None)
