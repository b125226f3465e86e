"""Reads that wait for a quorum to confirm who leads."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.raft.config import ReadOnlyOption
from swarm.manager.core.raft.quorum import JointConfig

_ROUND_BYTES = 8


class ReadOnly:
    """The queue of read requests of one leadership (Raft dissertation, section 6.4).

    Requests are numbered. A heartbeat carries the number of the newest one; its echo says that
    the sender took us for the leader after all requests up to that number had come. So one round
    confirms any number of requests, and a lost echo is made good by any later one.
    """

    def __init__(self, option: ReadOnlyOption) -> None:
        self.option = option
        # Requests that came before the first commit of the leader's own term.
        self.held: list[api.Message] = []
        self._unconfirmed: list[tuple[api.Message, int]] = []
        self._confirmed = 0
        self._acked: dict[int, int] = {}

    def add_request(self, request: api.Message, index: int, own_id: int) -> None:
        """Queue a request that is to see everything up to `index`."""
        self._unconfirmed.append((request, index))
        self._acked[own_id] = self._last_number()

    def heartbeat_context(self) -> bytes:
        """What a heartbeat must carry to confirm all that waits, empty when nothing does."""
        return self._last_number().to_bytes(_ROUND_BYTES, "big") if self._unconfirmed else b""

    def record_ack(self, node: int, context: bytes) -> None:
        """Take an echoed context."""
        if len(context) == _ROUND_BYTES:
            number = min(int.from_bytes(context, "big"), self._last_number())
            self._acked[node] = max(self._acked.get(node, 0), number)

    def pop_confirmed(self, voters: JointConfig) -> list[tuple[api.Message, int]]:
        """Take out the requests that a quorum has confirmed, with their indexes."""
        count = min(voters.committed_index(self._acked), self._last_number()) - self._confirmed
        if count <= 0:
            return []
        done = self._unconfirmed[:count]
        del self._unconfirmed[:count]
        self._confirmed += count
        return done

    def _last_number(self) -> int:
        return self._confirmed + len(self._unconfirmed)
