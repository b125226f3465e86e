"""Token bucket rate limits. The caller passes in the current time in seconds."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm.model.limits import Rate


@dataclass(slots=True)
class TokenBucket:
    """A token bucket that starts full, with `rate.burst` tokens."""

    rate: Rate
    _tokens: float = field(init=False)
    _at: float | None = None

    def __post_init__(self) -> None:
        self._tokens = self.rate.burst

    def try_acquire(self, now: float, tokens: float = 1) -> bool:
        """Consume `tokens` and return True, or return False if too few are available."""
        if self.wait_s(now, tokens) > 0:
            return False
        self._tokens -= min(tokens, self.rate.burst)
        return True

    def borrow(self, tokens: float) -> None:
        """Consume tokens for work that is already done, even if too few are left."""
        self._tokens -= tokens

    def wait_s(self, now: float, tokens: float = 1) -> float:
        """Return the number of seconds until `tokens` are available or the bucket is full."""
        if self._at is not None:
            gained = max(0.0, now - self._at) * self.rate.per_s
            self._tokens = min(self.rate.burst, self._tokens + gained)
        self._at = now
        return max(0.0, (min(tokens, self.rate.burst) - self._tokens) / self.rate.per_s)


class RateLimit:
    """A rate limit with a separate token bucket for each node."""

    def __init__(self, rate: Rate) -> None:
        self._rate = rate
        self._bucket_by_node_id: dict[str, TokenBucket] = {}

    def allows(self, node_id: str, now: float) -> bool:
        """Consume one of the node's tokens. Return False if the node is over its rate limit."""
        bucket = self._bucket_by_node_id.get(node_id)
        if bucket is None:
            bucket = self._bucket_by_node_id[node_id] = TokenBucket(self._rate)
        return bucket.try_acquire(now)

    def forget_node(self, node_id: str) -> None:
        self._bucket_by_node_id.pop(node_id, None)
