"""Buffer agents' heartbeats and task statuses, and forward them to the leader.

Heartbeats and the ends of sessions are sent once. Task statuses and node descriptions are resent
until they appear in the store. Only the latest status of each task is kept.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.dispatcher.reports import supersedes
from swarm.manager.core.store import View
from swarm.model.calls.rate_limit import RateLimit
from swarm.model.limits import DESCRIPTIONS_PER_NODE
from swarm.model.nodes.clones import is_displaced

# A status that hasn't reached the store is resent after this many seconds, because the message or
# the leader's proposal may have been lost.
REPEAT_S = 1.0


@dataclass(slots=True)
class _Heartbeat:
    at: float
    session_id: str
    goodbye: bool
    restarting: bool


@dataclass(slots=True)
class _Description:
    """A node description from an agent. `sent_at` is -inf until it is first forwarded."""

    description: api.NodeDescription
    address: str
    stored: bool = False
    sent_at: float = float("-inf")

    def compare_with(self, node: api.Node | None) -> None:
        # The leader never stores the description of a former machine.
        self.stored = is_displaced(self.description.resumed_at_ns, node) or (
            node is not None
            and node.description == self.description
            and self.address in ("", node.status.address)
        )


class StatusForwarder:
    def __init__(self) -> None:
        self._heartbeats: dict[str, _Heartbeat] = {}
        # Maps the id of each ended session to its node and the time of its end.
        self._ends: dict[str, tuple[str, float]] = {}
        self._described: dict[str, _Description] = {}
        self._statuses: dict[str, api.TaskStatusUpdate] = {}
        self._sent: dict[str, tuple[api.TaskStatusUpdate, float]] = {}
        self._descriptions = RateLimit(DESCRIPTIONS_PER_NODE)

    def add_heartbeat(
        self, node_id: str, session_id: str, message: api.AgentMessage, now: float
    ) -> None:
        """Record that an agent has sent a message, which shows that it is alive."""
        goodbye = message.HasField("goodbye")
        restarting = message.restarting and not goodbye
        self._heartbeats[node_id] = _Heartbeat(now, session_id, goodbye, restarting)

    def add_session_end(self, node_id: str, session_id: str, now: float) -> None:
        self._ends[session_id] = (node_id, now)

    def add_description(
        self,
        node_id: str,
        description: api.NodeDescription,
        address: str,
        stored: api.Node | None,
    ) -> None:
        """Queue a node description for the leader unless it matches the `stored` node.

        An empty `address` keeps the previously reported address.
        """
        earlier = self._described.get(node_id)
        address = address or (earlier.address if earlier is not None else "")
        described = self._described[node_id] = _Description(description, address)
        described.compare_with(stored)

    def node_stored(self, node_id: str, node: api.Node | None) -> None:
        """Stop forwarding a node's description to the leader once it appears in the store."""
        described = self._described.get(node_id)
        if node is None:
            self._described.pop(node_id, None)
            self._descriptions.forget_node(node_id)
        elif described is not None:
            described.compare_with(node)

    def add_statuses(self, updates: Iterable[api.TaskStatusUpdate]) -> None:
        for update in updates:
            self._statuses[update.task_id] = update
            self._sent.pop(update.task_id, None)

    def task_stored(self, task_id: str, task: api.Task | None) -> None:
        """Drop a task's pending status if the store now has that status or a newer one."""
        sent = self._sent.get(task_id)
        update = self._statuses.get(task_id) or (sent[0] if sent is not None else None)
        if update is not None and (task is None or supersedes(task, update.status)):
            self._statuses.pop(task_id, None)
            self._sent.pop(task_id, None)

    def store_replaced(self, view: View, connected_node_ids: Container[str]) -> None:
        """Recheck all pending reports after a snapshot has replaced the store.

        A connected node's description is kept even if the snapshot lacks the node, because the
        node may have joined later.
        """
        for task_id in [*self._statuses, *self._sent]:
            self.task_stored(task_id, view.task(task_id))
        for node_id in list(self._described):
            if (node := view.node(node_id)) is not None or node_id not in connected_node_ids:
                self.node_stored(node_id, node)

    def next_batch(self, now: float) -> api.RelayBatch | None:
        """Return the reports that are due to be sent to the leader, or None if there are none."""
        for task_id, (update, at) in list(self._sent.items()):
            if now - at < REPEAT_S:
                break
            del self._sent[task_id]
            self._statuses.setdefault(task_id, update)
        if not (self._heartbeats or self._statuses or self._ends):
            return None
        batch = api.RelayBatch(statuses=self._statuses.values())
        for node_id, heartbeat in self._heartbeats.items():
            batch.nodes.append(self._build_heartbeat(node_id, heartbeat, now))
        for session_id, (node_id, at) in self._ends.items():
            age_ns = int((now - at) * 1e9)
            batch.ended_sessions.add(node_id=node_id, session_id=session_id, age_ns=age_ns)
        self._sent |= {task_id: (update, now) for task_id, update in self._statuses.items()}
        self._statuses = {}
        self._heartbeats = {}
        self._ends = {}
        return batch

    def _build_heartbeat(
        self, node_id: str, heartbeat: _Heartbeat, now: float
    ) -> api.NodeHeartbeat:
        """Build a heartbeat, including the node's description if it isn't stored yet.

        Descriptions are rate-limited, so one may be deferred to a later heartbeat.
        """
        node = api.NodeHeartbeat(
            node_id=node_id,
            session_id=heartbeat.session_id,
            age_ns=int((now - heartbeat.at) * 1e9),
            goodbye=heartbeat.goodbye,
            restarting=heartbeat.restarting,
        )
        described = self._described.get(node_id)
        if (
            described is not None
            and not described.stored
            and now - described.sent_at >= REPEAT_S
            and self._descriptions.allows(node_id, now)
        ):
            described.sent_at = now
            node.description.CopyFrom(described.description)
            node.address = described.address
        return node

    def leader_changed(self) -> None:
        """Mark all pending reports as unsent, so that the new leader receives them."""
        for described in self._described.values():
            described.sent_at = float("-inf")
        for task_id, (update, _) in self._sent.items():
            self._statuses.setdefault(task_id, update)
        self._sent.clear()
        # The new leader has never heard of these sessions.
        self._ends.clear()
