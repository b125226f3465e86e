"""Checks Raft's state machine safety property.

All managers must apply the same entry at each index and end up with identical tables.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from simulator.invariants.conditions import is_clock_report
from simulator.violation import Violation
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.consensus.consensus import AppliedEntry
from swarm.manager.core.consensus.raft.tracker import TrackerConfig
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import Store, StoreChange
from swarm.manager.core.store.kinds import TABLES
from swarm.model.limits import NODE_DESCRIPTION_BYTES_MAX

# A (request ID, resulting store version) pair for each request that took effect.
TookEffect = list[tuple[str, int]]

# A log entry may be as large as two node descriptions plus a few smaller changes.
_ENTRY_BYTES_MAX = 2 * NODE_DESCRIPTION_BYTES_MAX + (128 << 10)


class CommittedLog:
    """The committed log, reconstructed from the entries that managers apply."""

    def __init__(self) -> None:
        # Committed entries are recorded from log index 2, because index 1 is the initial snapshot.
        self._entries: list[api.Entry] = []
        # The Raft term in which each log entry was first applied by any manager.
        self._terms: list[int] = []
        self._state_at: dict[int, tuple[int, ...]] = {}
        self._compared: dict[int, tuple[int, TrackerConfig]] = {}
        self._config_at: dict[int, TrackerConfig] = {}
        self._revision = 0
        # The index of the last entry, ignoring new leaders' empty entries and background changes.
        self.last_working_index = 1
        # The node updates in the latest log entry that the store rejected as stale.
        self.refused_nodes: list[api.Node] = []
        # The IDs of client requests that were rejected.
        self.refused_requests: dict[str, None] = {}
        # The IDs of the accepted requests in the log's order, even if they changed nothing.
        self.accepted_requests: dict[str, None] = {}

    def begin(self, revision: int) -> None:
        self._revision = revision

    @property
    def last_index(self) -> int:
        return len(self._entries) + 1

    def committed_before(self, term: int) -> api.Entry | None:
        """Return the last entry that is known to have been committed before `term`."""
        for position in range(len(self._terms) - 1, -1, -1):
            if self._terms[position] < term:
                return self._entries[position]
        return None

    def on_applied(self, host: ManagerHost, applied: AppliedEntry) -> TookEffect | None:
        """Record an applied entry and return the requests that took effect in it.

        Return None if the entry has been applied before.
        """
        core = host.live_core
        index = applied.index
        entry = core.consensus.storage.entries(index, index + 1, 1 << 60)[0]
        return self._record_entry(host.name, entry, applied, core.consensus.node.raft.term)

    def on_recovered(self, entry: api.Entry, applied: AppliedEntry) -> TookEffect | None:
        """Record a log entry that `init --force-new-cluster` has replayed."""
        return self._record_entry("the survivor", entry, applied, entry.term)

    def check_recovered(self, store: Store) -> None:
        """Check that the store contains every committed change after `init --force-new-cluster`."""
        index = self.last_index
        if store.applied_index < index:
            raise Violation(
                "a new cluster has all that was committed",
                f"it was made of the log up to {store.applied_index}, of {index} entries",
            )
        self._compare_tables("the survivor", index, store)

    def on_new_cluster(self, beginning: NewCluster) -> None:
        """Add empty entries for the log indexes that `init --force-new-cluster` skips."""
        index, term = beginning.index, beginning.term
        while self.last_index < index:
            self._entries.append(api.Entry(index=self.last_index + 1, term=term))
            self._terms.append(term)
        self.last_working_index, self._revision = index, beginning.image.header.store_version

    def _record_entry(
        self, who: str, entry: api.Entry, applied: AppliedEntry, term: int
    ) -> TookEffect | None:
        index = entry.index
        if index <= self.last_index:
            known = self._entries[index - 2]
            if known.term != entry.term or known.data != entry.data or known.type != entry.type:
                raise Violation(
                    "state machine safety",
                    f"{who} applies another entry at {index}: term {entry.term}, "
                    f"before {known.term}",
                )
            return None
        if index != self.last_index + 1:
            raise Violation(
                "state machine safety", f"{who} applies {index} after {self.last_index}"
            )
        self._entries.append(entry)
        self._terms.append(term)
        self.refused_nodes = []
        if entry.data and not (applied.changes and all(map(_is_background, applied.changes))):
            self.last_working_index = index
        if entry.type == api.ENTRY_CONF_CHANGE:
            self._revision = max([self._revision, *(c.store_version for c in applied.changes)])
            return []
        return self._effects_of(entry, applied)

    def _effects_of(self, entry: api.Entry, applied: AppliedEntry) -> TookEffect:
        """Return the requests that took effect in this log entry, leaving out duplicates."""
        effects: TookEffect = []
        if not entry.data:
            return effects
        made = {change.store_version for change in applied.changes}
        payload = api.LogPayload.FromString(entry.data)
        if made and payload.only_in_term not in (0, entry.term):
            raise Violation(
                "one leader acts",
                f"what was computed in term {payload.only_in_term} took effect in entry "
                f"{entry.index} of term {entry.term}",
            )
        for transaction, result in zip(payload.transactions, applied.results, strict=True):
            if payload.only_in_term and result.code == api.RESULT_VERSION:
                rows = (change.replace for change in transaction.changes)
                self.refused_nodes += [row.node for row in rows if row.HasField("node")]
            if result.code != api.RESULT_OK and transaction.request_id:
                self.refused_requests[transaction.request_id] = None
            elif transaction.request_id:
                self.accepted_requests[transaction.request_id.partition("#")[0]] = None
            fresh = result.code == api.RESULT_OK and result.store_version in made
            if fresh and result.store_version > self._revision:
                self._revision = result.store_version
                if transaction.request_id:
                    effects.append((transaction.request_id, result.store_version))
        return effects

    def compare_state(self, host: ManagerHost, core: ManagerCore) -> None:
        """Check that all managers have the same store and membership at the same log index."""
        index = core.consensus.applied_index
        config = core.consensus.node.raft.tracker.config
        compared = self._compared.get(host.raft_id)
        if compared is not None and compared[0] == index and compared[1] is config:
            return
        self._compared[host.raft_id] = (index, config)
        in_force = self._config_at.setdefault(index, config)
        if in_force != config:
            raise Violation(
                "equal members at an equal index",
                f"{host.name} at {index}: {config} instead of {in_force}",
            )
        self._compare_tables(host.name, index, core.store)

    def _compare_tables(self, who: str, index: int, store: Store) -> None:
        state = (store.store_version, store.remembered_requests, *map(store.digest, TABLES))
        state += (crc32(b"".join(record.written for record in store.audit.all_records())),)
        known = self._state_at.setdefault(index, state)
        if known != state:
            raise Violation(
                "equal tables at an equal index", f"{who} at {index}: {state} instead of {known}"
            )


def check_entries(name: str, effects: Sequence[fx.Effect]) -> None:
    """Check that the manager called `name` appends no oversized log entry."""
    for effect in effects:
        if isinstance(effect, fx.Persist):
            for entry in effect.entries:
                if entry.ByteSize() > _ENTRY_BYTES_MAX:
                    raise Violation(
                        "an entry is small enough for every manager",
                        f"{name} appends entry {entry.index} of {entry.ByteSize()} bytes",
                    )


def _is_background(change: StoreChange) -> bool:
    """Return True for a change that may come after the cluster has converged."""
    if isinstance(change.old, api.Release) and isinstance(change.new, api.Release):
        # A release gets its result once, when the trial of its running tasks ends.
        return not change.old.HasField("result") and change.new.HasField("result")
    return change.table == api.TABLE_CHANNEL or is_clock_report(change)
