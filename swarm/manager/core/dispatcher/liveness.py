"""The leader's failure detector, which marks nodes READY, RESTARTING or DOWN based on heartbeats.

Heartbeats are never stored. Only a change of a node's state is written to the store.

A large cluster has a longer heartbeat period. A dead machine is still noticed soon, because gRPC's
own pings fail and end its session.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

from swarm import api
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import StoreChange, View
from swarm.model.calls.rate_limit import TokenBucket
from swarm.model.cluster.scale import Scale
from swarm.model.limits import HANG_TIMEOUT_S, RESTARTS_PER_NODE
from swarm.model.services import defaults
from swarm.model.time.durations import NS_PER_SECOND

# A node times out after this many heartbeat periods of silence. The goal is to mark a dead node
# down within five periods, including half a period to commit its new state.
PERIODS = 4.5
# If most nodes go silent together, the leader's own network is probably at fault. Wait this many
# extra heartbeat periods before marking them down.
MASS_DOWN_PERIODS = 2
# The timeout of a node that has announced a restart. Its agent needs a few seconds to start on an
# idle machine, and several times as long on a busy one. A longer heartbeat period extends it.
RESTART_GRACE_S = 30.0
# If a session ends sooner, its agent had given up on a busy manager and now pauses for long.
_SESSION_MIN_S = 2.0

SILENT = "heartbeat failure"
DEREGISTERED = "the node has logged off"
RESTARTING = "swarmd is restarting"
NOT_RESTARTED = "swarmd was stopped and hasn't returned"


def heartbeat_period_ns(view: View, scale: Scale) -> int:
    """Return the agents' heartbeat period, which grows with the cluster."""
    return max(_configured_period_ns(view), period_for_size_ns(view, scale))


def period_for_size_ns(view: View, scale: Scale) -> int:
    """Return the time in which the managers can hear from every node, in whole seconds."""
    return len(view.nodes()) // scale.nodes_per_heartbeat_s * NS_PER_SECOND


def restart_grace_s(view: View) -> float:
    """Return how long a restarting node keeps its tasks."""
    slowdown = max(1.0, _configured_period_ns(view) / defaults.HEARTBEAT_PERIOD_NS)
    return min(RESTART_GRACE_S * slowdown, HANG_TIMEOUT_S)


def _configured_period_ns(view: View) -> int:
    cluster = view.cluster()
    period_ns = cluster.spec.heartbeat_period_ns if cluster is not None else 0
    return period_ns if period_ns > 0 else defaults.HEARTBEAT_PERIOD_NS


@dataclass(slots=True)
class Transition:
    """A node state change, such as READY to DOWN, that hasn't been written to the store yet."""

    node_id: str
    state: api.NodeState.ValueType
    message: str


@dataclass(slots=True)
class LivenessReport:
    transitions: list[Transition] = field(default_factory=list[Transition])
    # Messages for the manager's log.
    notices: list[str] = field(default_factory=list[str])


@dataclass(slots=True)
class _Watched:
    stored: api.NodeState.ValueType
    # The time of the last heartbeat, or the time at which monitoring began.
    last_seen: float
    # The leader's total stall time when this node's last heartbeat arrived. Any later stall of the
    # leader's event loop extends the node's timeout.
    shift: float
    # The state that the node should have in the store. UNKNOWN means that there is no news yet.
    observed: api.NodeState.ValueType = api.NODE_STATE_UNKNOWN
    message: str = ""
    # The time at which the node deregistered or announced a restart.
    gone_at: float | None = None
    # Extra seconds before this node times out, granted when most nodes stop responding at once.
    held: float = 0.0
    # The time of the node's entry in the heap of deadlines. Its other entries are outdated.
    queued_for: float = inf
    # The time of the last heartbeat in each session that may still be open.
    seen_by_session: dict[str, float] = field(default_factory=dict[str, float])
    # The time of the first heartbeat in the node's newest session.
    connected_at: float = -inf
    # The time at which the node's last session ended, less the leader's stall time until then.
    disconnected_at: float = inf
    restarts: TokenBucket = field(default_factory=lambda: TokenBucket(RESTARTS_PER_NODE))

    @property
    def down(self) -> bool:
        return self.observed == api.NODE_STATE_DOWN

    @property
    def restarting(self) -> bool:
        return self.observed == api.NODE_STATE_RESTARTING

    @property
    def starting(self) -> bool:
        """True if the node restarts, or has joined and not sent a heartbeat yet."""
        return self.restarting or self.stored == self.observed == api.NODE_STATE_UNKNOWN


class Liveness:
    """Tracks the heartbeat deadlines of all nodes, in monotonic seconds.

    Recording a heartbeat is O(1), because it doesn't update the heap. When a heap entry expires, it
    is requeued if the node has sent a heartbeat since.
    """

    def __init__(self, quarantine: Quarantine | None = None, scale: Scale | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        self._scale = scale or Scale()
        self._period = self._configured_period = defaults.HEARTBEAT_PERIOD_NS / 1e9
        self._restart_grace_s = RESTART_GRACE_S
        self._shift = 0.0
        self._nodes: dict[str, _Watched] = {}
        self._heap: list[tuple[float, str]] = []
        # The ids of nodes whose stored state differs from their observed state.
        self._dirty: dict[str, None] = {}

    def start(self, view: View, now: float) -> None:
        """Start monitoring heartbeats on a new leader. Every node's timeout starts from now."""
        self.__init__(self._quarantine, self._scale)
        self._set_period(view, now)
        for node in view.nodes():
            with self._quarantine.guard(api.TABLE_NODE, node.id):
                self._watch_node(node, now)

    def apply_changes(self, changes: Sequence[StoreChange], view: View, now: float) -> None:
        """Process changes to nodes and to the cluster's heartbeat period."""
        for change in changes:
            row = change.row
            if isinstance(row, api.Node):
                self._node_changed(row.id, change.new, now)
            if isinstance(row, api.Node | api.Cluster):
                self._set_period(view, now)

    def record_heartbeat(self, node_id: str, at: float, session_id: str = "") -> None:
        """Record a heartbeat that a manager received at time `at`."""
        node = self._nodes.get(node_id)
        if node is None or (node.gone_at is not None and at < node.gone_at):
            return
        if at > node.last_seen or node.observed != api.NODE_STATE_READY:
            node.last_seen = max(at, node.last_seen)
            node.shift = self._shift
        node.gone_at, node.held, node.disconnected_at = None, 0.0, inf
        if session_id not in node.seen_by_session:
            node.connected_at = at
            self._forget_silent_sessions(node, at)
        node.seen_by_session[session_id] = at
        self._set_state(node_id, node, api.NODE_STATE_READY, "")
        self._queue_deadline(node_id, node, at)

    def record_session_end(self, node_id: str, at: float, session_id: str) -> None:
        """Shorten a node's timeout to that of a small cluster if it has no session left.

        A manager may notice the end of a session long after the agent has opened the next one.
        """
        node = self._nodes.get(node_id)
        if node is None or node.seen_by_session.pop(session_id, None) is None:
            return
        self._forget_silent_sessions(node, at)
        if not node.seen_by_session and at >= node.connected_at + _SESSION_MIN_S:
            node.disconnected_at = at - self._shift
            self._queue_deadline(node_id, node, at)

    def _forget_silent_sessions(self, node: _Watched, now: float) -> None:
        """Drop the sessions whose end nobody will report, because their manager has died."""
        sessions = node.seen_by_session.items()
        node.seen_by_session = {key: at for key, at in sessions if at > now - self.timeout}

    def record_restart(self, node_id: str, at: float, session_id: str = "") -> None:
        """Start a node's grace period. Repeating the announcement doesn't extend the period."""
        node = self._nodes.get(node_id)
        if node is None or node.down or node.restarting:
            return
        self.record_heartbeat(node_id, at, session_id)
        if node.restarts.try_acquire(node.last_seen):
            node.gone_at = at
            self._set_state(node_id, node, api.NODE_STATE_RESTARTING, RESTARTING)

    def deregister_node(self, node_id: str, at: float) -> None:
        """Mark a node down because its agent shut down. Earlier heartbeats are then ignored."""
        node = self._nodes.get(node_id)
        if node is not None and at >= node.last_seen:
            node.gone_at = at
            self._set_state(node_id, node, api.NODE_STATE_DOWN, DEREGISTERED)

    def was_alive_since(self, node_id: str, at: float) -> bool:
        """Return True if the node has sent a heartbeat since `at`, or has announced a restart."""
        node = self._nodes.get(node_id)
        if node is None:
            return False
        return node.restarting or (node.observed == api.NODE_STATE_READY and node.last_seen >= at)

    def forget_node(self, node_id: str) -> None:
        """Stop monitoring a node's heartbeats until the node is next updated in the store."""
        self._nodes.pop(node_id, None)
        self._dirty.pop(node_id, None)

    def extend_deadlines(self, seconds: float) -> None:
        """Extend all heartbeat deadlines, so that a stalled leader doesn't mark nodes down."""
        self._shift += seconds

    def due_transitions(self, now: float) -> LivenessReport:
        """Mark timed-out nodes as down, and return the state changes that need to be stored."""
        report = LivenessReport()
        self._expire_nodes(now, report)
        for node_id in list(self._dirty):
            with self._isolate_failure(node_id):
                report.transitions.append(self._transition_of(node_id, self._nodes[node_id]))
        return report

    def next_deadline(self) -> float | None:
        """Return the earliest time at which a node may time out."""
        return self._heap[0][0] if self._heap else None

    @property
    def has_news(self) -> bool:
        """True if a change of a node's state is waiting to be stored."""
        return bool(self._dirty)

    @property
    def timeout(self) -> float:
        """The number of seconds without a heartbeat after which a node is considered down."""
        return self._period * PERIODS

    def _set_period(self, view: View, now: float) -> None:
        self._configured_period = _configured_period_ns(view) / 1e9
        self._restart_grace_s = restart_grace_s(view)
        period = heartbeat_period_ns(view, self._scale) / 1e9
        if period == self._period:
            return
        self._period = period
        # Restart every node's timeout, because agents have been using the old heartbeat period.
        self._heap.clear()
        for node_id, node in self._nodes.items():
            node.queued_for = inf
            if not node.down:
                node.last_seen, node.shift = now, self._shift
                self._queue_deadline(node_id, node, now)

    def _watch_node(self, node: api.Node, now: float) -> None:
        watched = _Watched(node.status.state, now, self._shift)
        self._nodes[node.id] = watched
        if node.status.state != api.NODE_STATE_READY:
            watched.observed, watched.message = node.status.state, node.status.message
        if not watched.down:
            self._queue_deadline(node.id, watched, now)

    def _queue_deadline(self, node_id: str, node: _Watched, now: float) -> None:
        at = self._deadline_of(node)
        if node.starting:
            # Check early, because the usual timeout applies again as soon as the node returns.
            at = min(at, now + self.timeout)
        if at < node.queued_for:
            node.queued_for = at
            heapq.heappush(self._heap, (at, node_id))

    def _node_changed(self, node_id: str, new: object, now: float) -> None:
        if not isinstance(new, api.Node):
            self.forget_node(node_id)
            return
        watched = self._nodes.get(node_id)
        if watched is None:
            self._watch_node(new, now)
            return
        watched.stored = new.status.state
        self._set_state(node_id, watched, watched.observed, watched.message)

    def _deadline_of(self, node: _Watched) -> float:
        if node.starting:
            # A new node has no tasks that would wait, so it gets all the time that it may need.
            grace_s = self._restart_grace_s if node.restarting else HANG_TIMEOUT_S
            deadline = node.last_seen - node.shift + max(self.timeout, grace_s)
        else:
            after_session = node.disconnected_at + self._configured_period * PERIODS
            deadline = min(node.last_seen - node.shift + self.timeout, after_session)
        return deadline + node.held + self._shift

    def _set_state(
        self, node_id: str, node: _Watched, state: api.NodeState.ValueType, message: str
    ) -> None:
        node.observed, node.message = state, message
        if state in (node.stored, api.NODE_STATE_UNKNOWN):
            self._dirty.pop(node_id, None)
        else:
            self._dirty[node_id] = None

    def _mark_down(self, node_id: str, node: _Watched) -> None:
        message = NOT_RESTARTED if node.restarting else SILENT
        self._set_state(node_id, node, api.NODE_STATE_DOWN, message)

    def _transition_of(self, node_id: str, node: _Watched) -> Transition:
        return Transition(node_id, node.observed, node.message)

    def _expire_nodes(self, now: float, report: LivenessReport) -> None:
        overdue = self._pop_overdue(now)
        held = [i for i in overdue if self._nodes[i].held]
        fresh = [i for i in overdue if not self._nodes[i].held]
        if fresh and self._most_are_silent(now):
            # A new node that is slow to start has never answered, so the network isn't to blame.
            if any(self._nodes[i].stored == api.NODE_STATE_READY for i in fresh):
                report.notices.append(self._mass_notice(now))
            for node_id in fresh:
                node = self._nodes[node_id]
                # Start the grace period now, as the heartbeat deadline may have passed long ago.
                node.held = now - self._deadline_of(node) + MASS_DOWN_PERIODS * self._period
                self._queue_deadline(node_id, node, now)
            fresh = []
        for node_id in held + fresh:
            with self._isolate_failure(node_id):
                self._mark_down(node_id, self._nodes[node_id])

    def _pop_overdue(self, now: float) -> list[str]:
        """Pop and return the nodes that timed out. Requeue those with a newer heartbeat."""
        overdue: list[str] = []
        while self._heap and self._heap[0][0] <= now:
            at, node_id = heapq.heappop(self._heap)
            node = self._nodes.get(node_id)
            if node is None or node.queued_for != at:
                continue
            node.queued_for = inf
            if node.down:
                continue
            if self._deadline_of(node) <= now:
                overdue.append(node_id)
                continue
            with self._isolate_failure(node_id):
                self._queue_deadline(node_id, node, now)
        return overdue

    @contextmanager
    def _isolate_failure(self, node_id: str) -> Generator[None]:
        """Stop monitoring the node if the `with` block raises, to avoid repeating the error."""
        with self._quarantine.guard(api.TABLE_NODE, node_id) as attempt:
            yield
        if attempt.failed:
            self.forget_node(node_id)

    def _most_are_silent(self, now: float) -> bool:
        silent, up = self._count_silent(now)
        return up > 1 and silent * 2 > up

    def _count_silent(self, now: float) -> tuple[int, int]:
        """Return how many live nodes will time out within one period, and how many are live."""
        up = silent = 0
        for node in self._nodes.values():
            if node.down:
                continue
            up += 1
            silent += node.held > 0 or self._deadline_of(node) <= now + self._period
        return silent, up

    def _mass_notice(self, now: float) -> str:
        wait = MASS_DOWN_PERIODS * self._period
        silent, up = self._count_silent(now)
        return (
            f"{silent} of {up} nodes stopped answering at the same time. They will be marked "
            f"down in {wait:g} s. Check this manager's network."
        )
