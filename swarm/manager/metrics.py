"""Measures a manager's Raft node and store for Prometheus.

The manager's core knows nothing of this module. Counters and histograms are filled from the core's
effects, and all other values are read when Prometheus asks. No scrape looks at single tasks.
"""

import time
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import contextmanager

from prometheus_client import Metric

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.host.metrics import MetricGroup
from swarm.manager.api.calls.request_metrics import RequestMetrics
from swarm.manager.core import effects as fx
from swarm.manager.core.store import StoreChange
from swarm.manager.errors import Unavailable
from swarm.manager.leader_metrics import LeaderMetrics
from swarm.manager.manager import Manager
from swarm.model.docker.enum_names import NODE_STATE, TASK_STATE
from swarm.model.services.tasks import has_failed
from swarm.model.time.durations import NS_PER_SECOND

# The alert about slow disks needs a bucket that ends at 0.1 s.
_WRITE_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5)

EVERY_MANAGER = MetricGroup("Every manager")
_IS_LEADER = EVERY_MANAGER.define(
    "swarm_manager_leader", "gauge", "1 if this manager is the leader, otherwise 0."
)
_HAS_LEADER = EVERY_MANAGER.define(
    "swarm_raft_has_leader", "gauge", "1 if this manager knows a leader, otherwise 0."
)
_TERM = EVERY_MANAGER.define(
    "swarm_raft_term", "gauge", "Raft's current term. It grows by one with each election."
)
_LEADER_CHANGES = EVERY_MANAGER.define(
    "swarm_raft_leader_changes_total",
    "counter",
    "Newly elected leaders that this manager has seen.",
)
_TRANSACTION_LATENCY = EVERY_MANAGER.define(
    "swarm_raft_transaction_latency_seconds",
    "histogram",
    "Time from proposing a requested change until it is applied. Only a leader proposes changes.",
    buckets=_WRITE_BUCKETS_S,
)
_FSYNC = EVERY_MANAGER.define(
    "swarm_raft_fsync_seconds",
    "histogram",
    "Time to write a batch of log entries and to sync it to the disk.",
    buckets=_WRITE_BUCKETS_S,
)
_SNAPSHOT_LATENCY = EVERY_MANAGER.define(
    "swarm_raft_snapshot_latency_seconds",
    "histogram",
    "Time to save a snapshot of the cluster's state.",
    buckets=(0.01, 0.05, 0.25, 1, 5, 15, 60),
)
_COMMIT_INDEX = EVERY_MANAGER.define(
    "swarm_raft_commit_index", "gauge", "The last log entry that is known to be committed."
)
_APPLIED_INDEX = EVERY_MANAGER.define(
    "swarm_raft_applied_index", "gauge", "The last log entry that this manager has applied."
)
_SNAPSHOT_INDEX = EVERY_MANAGER.define(
    "swarm_raft_snapshot_index", "gauge", "The last log entry in this manager's newest snapshot."
)
_LOG_BYTES = EVERY_MANAGER.define(
    "swarm_raft_log_bytes", "gauge", "Size of the log entries that this manager keeps in memory."
)
_PROPOSALS_PENDING = EVERY_MANAGER.define(
    "swarm_raft_proposals_pending", "gauge", "Requested changes that wait to be committed."
)
_PROPOSALS_FAILED = EVERY_MANAGER.define(
    "swarm_raft_proposals_failed_total",
    "counter",
    "Requested changes that had to be retried or given up, such as after a lost leadership.",
)
_SESSIONS = EVERY_MANAGER.define(
    "swarm_dispatcher_sessions", "gauge", "Nodes that are connected to this manager."
)
_SCHEDULING_DELAY = EVERY_MANAGER.define(
    "swarm_dispatcher_scheduling_delay_seconds",
    "histogram",
    "Time from a task's creation until it runs, including pulls, health checks and restart delays. "
    "A manager counts tasks only while it is the leader.",
    buckets=(0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300),
)
_NODES = EVERY_MANAGER.define(
    "swarm_manager_nodes", "gauge", "Nodes of the cluster in each state.", ("state",)
)
# SwarmKit's names for these gauges end with `_total`, which promtool accepts only without a type.
_TASKS = EVERY_MANAGER.define(
    "swarm_manager_tasks_total",
    "untyped",
    "Tasks of the cluster in each state, including ended tasks that are kept as history.",
    ("state",),
)
_TOTAL_BY_ROW_TYPE = {
    row_type: EVERY_MANAGER.define(
        f"swarm_manager_{noun}_total", "untyped", f"Number of {noun} in the cluster."
    )
    for row_type, noun in (
        (api.Service, "services"),
        (api.Network, "networks"),
        (api.Secret, "secrets"),
        (api.Config, "configs"),
    )
}


class ManagerMetrics:
    """All metrics of one manager. Use it only on the manager's event loop."""

    def __init__(self, manager: Manager) -> None:
        self.requests = RequestMetrics()
        self._fsync = _FSYNC.new_histogram()
        self._snapshot_latency = _SNAPSHOT_LATENCY.new_histogram()
        self._manager = manager
        self._transaction_latency = _TRANSACTION_LATENCY.new_histogram()
        self._scheduling_delay = _SCHEDULING_DELAY.new_histogram()
        self._proposals_pending = 0
        self._proposals_failed = 0
        self._leader_changes = 0
        self._last_term_with_leader = 0
        # This is set only while the manager leads. Log entries that are applied again after a
        # restart are therefore not counted a second time.
        self._leader: LeaderMetrics | None = None

    @contextmanager
    def measure_proposal(self) -> Generator[None]:
        """Measure a block that waits for a commit. Count a failure if it raises Unavailable."""
        started = time.monotonic()
        self._proposals_pending += 1
        try:
            yield
            self._transaction_latency.observe(time.monotonic() - started)
        except Unavailable:
            self._proposals_failed += 1
            raise
        finally:
            self._proposals_pending -= 1

    def record_fsync(self, took_s: float) -> None:
        self._fsync.observe(took_s)

    def record_snapshot(self, took_s: float) -> None:
        self._snapshot_latency.observe(took_s)

    def record_role(self, role: fx.RoleChanged) -> None:
        """Count a new leader, and start or stop the metrics that only the leader has."""
        if role.leader and role.term != self._last_term_with_leader:
            self._last_term_with_leader = role.term
            self._leader_changes += 1
        self._leader = LeaderMetrics(self._manager) if role.leading else None

    def record_changes(self, changes: Sequence[StoreChange]) -> None:
        """Count the tasks that have started or failed, if this manager is the leader."""
        if self._leader is None:
            return
        for change in changes:
            old, new = change.old, change.new
            if isinstance(old, api.Task) and isinstance(new, api.Task):
                if new.running_at_ns and not old.running_at_ns:
                    delay_ns = max(0, new.running_at_ns - new.meta.created_at_ns)
                    self._scheduling_delay.observe(delay_ns / NS_PER_SECOND)
                elif has_failed(new) and not has_failed(old):
                    self._leader.count_failure(new.service_id)
            elif new is None and isinstance(old, api.Service):
                self._leader.forget_service(old.id)

    async def collect(self) -> list[Metric]:
        """Return the current values. Other coroutines can run every few milliseconds."""
        metrics = [
            *self._describe_raft(),
            *self._transaction_latency.collect(),
            *self._fsync.collect(),
            *self._snapshot_latency.collect(),
            *self._scheduling_delay.collect(),
            *self.requests.collect(),
            _SESSIONS.with_value(self._manager.connected_nodes),
            *await self._count_objects(),
        ]
        if self._leader is not None:
            metrics += await self._leader.collect()
        return metrics

    def _describe_raft(self) -> list[Metric]:
        consensus = self._manager.core.consensus
        log = consensus.storage
        return [
            _IS_LEADER.with_value(consensus.leading),
            _HAS_LEADER.with_value(bool(consensus.leader)),
            _TERM.with_value(consensus.term),
            _LEADER_CHANGES.with_value(self._leader_changes),
            _COMMIT_INDEX.with_value(consensus.node.status().commit),
            _APPLIED_INDEX.with_value(consensus.applied_index),
            _SNAPSHOT_INDEX.with_value(log.snapshot().index),
            _LOG_BYTES.with_value(log.size_between(0, log.last_index())),
            _PROPOSALS_PENDING.with_value(self._proposals_pending),
            _PROPOSALS_FAILED.with_value(self._proposals_failed),
        ]

    async def _count_objects(self) -> list[Metric]:
        store = self._manager.store
        nodes = Counter([node.status.state async for node in cooperative_iter(store.nodes())])
        return [
            _NODES.with_series(
                ([name], nodes[state]) for name, state in NODE_STATE.by_name.items()
            ),
            _TASKS.with_series(
                ([name], store.count_tasks_in(state)) for name, state in TASK_STATE.by_name.items()
            ),
            *(total.with_value(len(store.rows(row))) for row, total in _TOTAL_BY_ROW_TYPE.items()),
        ]
