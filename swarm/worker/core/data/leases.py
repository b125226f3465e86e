"""Ask for the leases of this node's datasets, and grant leases as a standby.

The numbers in the comments are the rules in docs/design/failover.md. See also Gray and Cheriton,
"Leases" (1989).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import NamedTuple

from swarm import api
from swarm.model.failover import LEASE_PERIOD_S, LEASE_S
from swarm.worker.core import effects
from swarm.worker.core.events import Row
from swarm.worker.core.journal import Journal
from swarm.worker.core.tasks.task import TaskStateMachine

# These rows of the agent's database hold a StandbyPair, and whether a lease is enforced.
PAIR, LEASE = "pair", "lease"


class _Request(NamedTuple):
    asked_at: float
    # The standby's id, or "" for a manager.
    node_id: str
    generation_ids: Collection[str]


class Leases:
    """Times are monotonic seconds. Callers must not modify the attributes."""

    def __init__(self, node_id: str, journal: Journal) -> None:
        # Maps a dataset's id to its pair. This node is one of the two.
        self.pairs: dict[str, api.StandbyPair] = {}
        # Maps each generation whose tasks need a lease to the lease's end. A restart forgets the
        # end, but the router doesn't.
        self.end_by_generation: dict[str, float] = {}
        self._node_id = node_id
        self._journal = journal
        # The router is known to silence all tasks of these generations without a lease.
        self._enforced_ids: set[str] = set()
        # Maps each generation for which the node asks to its standby.
        self._standby_by_generation: dict[str, api.VolumePeerAddress] = {}
        self._request_by_number: dict[int, _Request] = {}
        self._request_number = 0
        self._ask_at = 0.0

    def next_wakeup(self) -> float | None:
        return self._ask_at if self._standby_by_generation else None

    @property
    def is_needed(self) -> bool:
        """True if the agent's exit could silence tasks, on this node or on another one."""
        return bool(self._standby_by_generation) or self.is_granting

    @property
    def is_granting(self) -> bool:
        """True if another node may need this standby's grants."""
        theirs = (pair for pair in self.pairs.values() if pair.node_id != self._node_id)
        return any(pair.lease_id and not pair.is_failing_over for pair in theirs)

    def load_rows(self, rows: Iterable[Row]) -> None:
        for row in rows:
            if row.kind == PAIR:
                self.pairs[row.key] = api.StandbyPair.FromString(row.value)
            elif row.kind == LEASE:
                self.end_by_generation[row.key] = -inf
                self._enforced_ids.update([row.key] if row.value else [])
        self._choose_standbys()

    def assign(self, assigned: api.DataAssignments) -> None:
        pairs = {pair.dataset_id: pair for pair in assigned.pairs}
        for key in self.pairs:
            if key not in pairs:
                self._journal.delete(PAIR, key)
        for key, pair in pairs.items():
            if pair != self.pairs.get(key):
                self._journal.put(PAIR, key, pair.SerializeToString())
        self.pairs = pairs
        self._choose_standbys()
        # Only a row in force lifts a lease. A generation that is missing may run elsewhere by now.
        for row in assigned.datasets:
            if row.generation.id not in self._standby_by_generation:
                self._forget_lease(row.generation.id)

    def _choose_standbys(self) -> None:
        """Ask only the present standbys from now on (rule 4)."""
        own = (one for one in self.pairs.values() if one.node_id == self._node_id and one.lease_id)
        standbys = {pair.generation_id: pair.standby for pair in own}
        if standbys.keys() - self._standby_by_generation.keys():
            self._ask_at = 0.0  # New tasks wait for the first grant.
        self._standby_by_generation = standbys

    def _forget_lease(self, generation_id: str) -> None:
        if self.end_by_generation.pop(generation_id, None) is not None:
            self._enforced_ids.discard(generation_id)
            self._journal.delete(LEASE, generation_id)

    def ask_if_due(self, now: float) -> tuple[api.Leases | None, list[effects.AskStandby]]:
        """Return the request for a manager, and those for the standbys (rule 1)."""
        if now < self._ask_at or not self._standby_by_generation:
            return None, []
        self._ask_at = now + LEASE_PERIOD_S
        requests = self._request_by_number.items()
        self._request_by_number = {n: one for n, one in requests if now < one.asked_at + LEASE_S}
        standby_by_id = {one.node_id: one for one in self._standby_by_generation.values()}
        asks = [
            effects.AskStandby(standby, self._build_request(node_id, now))
            for node_id, standby in standby_by_id.items()
        ]
        return self._build_request("", now), asks

    def _build_request(self, node_id: str, now: float) -> api.Leases:
        standbys = self._standby_by_generation.items()
        keys = [key for key, standby in standbys if node_id in ("", standby.node_id)]
        self._request_number += 1
        self._request_by_number[self._request_number] = _Request(now, node_id, keys)
        return api.Leases(request_number=self._request_number, generation_ids=keys)

    def ingest_grant(self, node_id: str, granted: api.Leases) -> None:
        """Extend leases from the time of the request (rule 3). A manager has the `node_id` ""."""
        request = self._request_by_number.get(granted.request_number)
        if request is None or request.node_id != node_id:
            return
        for key in request.generation_ids:
            if key in granted.generation_ids and key in self._standby_by_generation:
                if key not in self.end_by_generation:
                    self._journal.put(LEASE, key, b"")
                end = max(self.end_by_generation.get(key, -inf), request.asked_at + LEASE_S)
                self.end_by_generation[key] = end

    def list_lacking(self, now: float) -> set[str]:
        """Return the generations on which no task may start before the next grant (rule 3)."""
        ends = self.end_by_generation
        return {key for key in self._standby_by_generation if ends.get(key, -inf) <= now}

    def drop_unused(self, machines: Collection[TaskStateMachine]) -> None:
        """Forget the leases of withdrawn generations once their tasks have ended."""
        for key in [
            key for key in self.end_by_generation if key not in self._standby_by_generation
        ]:
            if not any(one.needs_links and one.may_use({key}) for one in machines):
                self._forget_lease(key)

    def note_enforced(self, is_enforced: Callable[[str], bool]) -> None:
        """Record which leases the router enforces. Later tasks never run without them."""
        for key in self.end_by_generation:
            if key not in self._enforced_ids and is_enforced(key):
                self._enforced_ids.add(key)
                self._journal.put(LEASE, key, b"enforced")

    def label_copy(self, dataset_id: str, generation_id: str) -> api.CopyLabel:
        """Return a copy's label. It names the lease only if a restart can't undo that (rule 4)."""
        label = api.CopyLabel(dataset_id=dataset_id, generation_id=generation_id)
        pair, is_saved = self.pairs.get(dataset_id, api.StandbyPair()), self._journal.is_saved
        is_enforced = pair.generation_id == generation_id and generation_id in self._enforced_ids
        if is_enforced and is_saved(PAIR, dataset_id) and is_saved(LEASE, generation_id):
            label.lease_id = pair.lease_id
        return label

    def grant_leases(self, node_id: str, request: api.Leases) -> api.Leases:
        """Answer a node as its standby (rule 2)."""
        theirs = _list_for(self.pairs, node_id, self._node_id)
        allowed = {pair.generation_id for pair in theirs if not pair.is_failing_over}
        keys = [key for key in request.generation_ids if key in allowed]
        return api.Leases(request_number=request.request_number, generation_ids=keys)

    def accepts_copy(self, node_id: str, label: api.CopyLabel) -> bool:
        theirs = _list_for(self.pairs, node_id, self._node_id)
        wanted = (label.dataset_id, label.generation_id)
        return any((pair.dataset_id, pair.generation_id) == wanted for pair in theirs)


def _list_for(
    pairs: Mapping[str, api.StandbyPair], node_id: str, standby_id: str
) -> list[api.StandbyPair]:
    nodes = (node_id, standby_id)
    return [pair for pair in pairs.values() if (pair.node_id, pair.standby.node_id) == nodes]
