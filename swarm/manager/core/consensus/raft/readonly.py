"""Hold read requests until a quorum confirms that this node is still the leader."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft.quorum import MajorityConfig

_ROUND_BYTES = 8


class ReadOnly:
    """A leader's queue of read requests (Raft dissertation, section 6.4).

    Requests are numbered, and each heartbeat carries the newest number. A follower's reply confirms
    all requests up to that number, so one round serves many reads and lost replies do no harm.
    """

    def __init__(self) -> None:
        # Read requests are held here until the leader has committed an entry in its own term.
        self.held: list[api.Message] = []
        self._unconfirmed: list[tuple[api.Message, int]] = []
        self._confirmed = 0
        self._acked: dict[int, int] = {}

    def add_request(self, request: api.Message, index: int, own_id: int) -> None:
        """Queue a read request that must see all entries up to `index`."""
        self._unconfirmed.append((request, index))
        self._acked[own_id] = self._last_number()

    def heartbeat_context(self) -> bytes:
        """Encode the latest read request's sequence number, or return b"" if no read is pending."""
        return self._last_number().to_bytes(_ROUND_BYTES, "big") if self._unconfirmed else b""

    def record_ack(self, node: int, context: bytes) -> None:
        """Record which read requests a follower has confirmed with its heartbeat response."""
        if len(context) == _ROUND_BYTES:
            number = min(int.from_bytes(context, "big"), self._last_number())
            self._acked[node] = max(self._acked.get(node, 0), number)

    def pop_confirmed(self, voters: MajorityConfig) -> list[tuple[api.Message, int]]:
        """Remove and return the requests that a quorum has confirmed, with their indexes."""
        count = min(voters.committed_index(self._acked), self._last_number()) - self._confirmed
        if count <= 0:
            return []
        done = self._unconfirmed[:count]
        del self._unconfirmed[:count]
        self._confirmed += count
        return done

    def _last_number(self) -> int:
        return self._confirmed + len(self._unconfirmed)
