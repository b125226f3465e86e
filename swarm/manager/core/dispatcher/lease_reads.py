"""Answer agents' requests for leases, each after a linearizable read (docs/design/failover.md).

A manager that is cut off, or that lags behind, could otherwise grant a lease during a failover.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.datasets.standbys import grant_leases
from swarm.manager.core.store import View


class _Request(NamedTuple):
    session_id: str
    node_id: str
    leases: api.Leases


class LeaseReads:
    """The requests that wait for a read. Their tokens are negative, unlike those of clients."""

    def __init__(self) -> None:
        self.waiting: dict[int, _Request] = {}
        self._node_ids: set[str] = set()
        self._token = 0

    def add_request(self, session_id: str, node_id: str, leases: api.Leases) -> int | None:
        """Return the token of a new read, or None if the node has a request waiting already."""
        if node_id in self._node_ids:
            return None
        self._token -= 1
        self._node_ids.add(node_id)
        self.waiting[self._token] = _Request(session_id, node_id, leases)
        return self._token

    def answer_ready(self, effects: Iterable[fx.Effect], view: View) -> Iterator[fx.Effect]:
        """Yield the effects, with an answer in place of each ReadReady of a request."""
        for effect in effects:
            if not isinstance(effect, fx.ReadReady) or effect.token not in self.waiting:
                yield effect
                continue
            session_id, node_id, leases = self.waiting.pop(effect.token)
            self._node_ids.remove(node_id)
            answer = api.ManagerMessage(leases=grant_leases(view, node_id, leases))
            yield fx.SessionSend(session_id, answer)
