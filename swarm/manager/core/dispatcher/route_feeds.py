"""Track which routes each connected agent holds, and give it the ones that it lacks."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from itertools import islice

from swarm import api
from swarm.manager.core.dispatcher.routes import RouteTable
from swarm.manager.core.dispatcher.topics import EVERYONE, serialize_routes
from swarm.manager.core.effects import SessionSend
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import View
from swarm.model.cluster.scale import Scale

# An agent leaves a manager that is silent for this long, even with 10,000 nodes. So if the queues
# stay full for longer, their agents have stopped reading, and the others don't wait for them.
QUEUES_FULL_MAX_S = 30.0

_COMPLETE = serialize_routes(api.Routes(complete=True))


@dataclass(slots=True)
class _Feed:
    node_id: str
    # The agent holds all rows of these topics, as they were at this version of this incarnation.
    incarnation: int
    version: int
    network_ids: dict[str, None]
    # The agent's word on its networks is checked once.
    is_new: bool = True
    large_message_sizes: deque[int] = field(default_factory=deque[int])


@dataclass(frozen=True, slots=True)
class RouteUpdate:
    """The serialized rows that bring one agent's routes to a store version."""

    session_id: str
    version: int
    rows: bytes
    # The agent's networks, if they have changed.
    network_ids: Collection[str] | None
    is_large: bool

    @property
    def has_news(self) -> bool:
        return bool(self.rows) or self.network_ids is not None

    def attach_to(self, message: api.ManagerMessage) -> SessionSend:
        message.routes_version = self.version
        if self.network_ids is not None:
            message.routed_networks.CopyFrom(api.RoutedNetworks(ids=self.network_ids))
        return SessionSend(self.session_id, message, self.rows, self.is_large)


class RouteFeeds:
    """One manager's routing table, and each session's position in it."""

    table: RouteTable
    _view: View

    def __init__(self, scale: Scale, quarantine: Quarantine) -> None:
        self._scale = scale
        self._quarantine = quarantine
        self._feed_by_session: dict[str, _Feed] = {}
        self._queued_bytes = 0
        self._had_room_at = 0.0
        # The sessions whose large message waits for room in the queues, oldest first.
        self._waiting_ids: dict[str, None] = {}

    def adopt_store(self, view: View, now: float) -> None:
        """Build the table from a store. This must be called before the table is used."""
        self._view = view
        self.table = RouteTable(view, self._scale, self._quarantine, now)

    def open_feed(self, session_id: str, node_id: str, hello: api.SessionHello) -> None:
        network_ids = dict.fromkeys(hello.routed_networks.ids)
        feed = _Feed(node_id, hello.incarnation, hello.routes_version, network_ids)
        self._feed_by_session[session_id] = feed

    def close_feed(self, session_id: str) -> None:
        self.start_over(session_id)
        self._waiting_ids.pop(session_id, None)
        del self._feed_by_session[session_id]

    def start_over(self, session_id: str) -> None:
        """Send all routes next time, because the last updates may never be sent."""
        feed = self._feed_by_session[session_id]
        self._queued_bytes -= sum(feed.large_message_sizes)
        feed.version, feed.large_message_sizes = 0, deque()

    def large_message_sent(self, session_id: str) -> None:
        feed = self._feed_by_session.get(session_id)
        if feed is not None and feed.large_message_sizes:
            self._queued_bytes -= feed.large_message_sizes.popleft()

    def pop_waiting(self, now: float) -> str | None:
        """Return the id of a session whose turn has come, if there is one."""
        if not self._has_room and now >= self._had_room_at + QUEUES_FULL_MAX_S:
            self._queued_bytes = 0
            for feed in self._feed_by_session.values():
                feed.large_message_sizes.clear()
        if self._has_room:
            self._had_room_at = now
        session_id = next(iter(self._waiting_ids), None) if self._has_room else None
        if session_id is not None:
            del self._waiting_ids[session_id]
        return session_id

    def take_update(self, session_id: str) -> RouteUpdate | None:
        """Return the routes that an agent lacks, or None if it must wait for its turn.

        The caller must send an update that has news.
        """
        feed, view = self._feed_by_session[session_id], self._view
        network_ids = dict.fromkeys(self.table.networks_of_node(feed.node_id))
        can_resume = self._can_resume(feed, network_ids)
        lacking = (
            self._list_changes(feed, network_ids) if can_resume else self._list_all(network_ids)
        )
        rows = list(islice(lacking, self._scale.large_message_rows))
        is_large = len(rows) == self._scale.large_message_rows
        if is_large and not self._has_room:
            self._waiting_ids[session_id] = None
            return None
        data = b"".join([*rows, *lacking])
        if is_large:
            feed.large_message_sizes.append(len(data))
            self._queued_bytes += len(data)
        changed_ids = None if can_resume and network_ids == feed.network_ids else network_ids
        feed.incarnation, feed.version = view.incarnation, view.store_version
        feed.network_ids, feed.is_new = network_ids, False
        return RouteUpdate(session_id, view.store_version, data, changed_ids, is_large)

    @property
    def _has_room(self) -> bool:
        return self._queued_bytes < self._scale.queued_bytes_max

    def _can_resume(self, feed: _Feed, network_ids: dict[str, None]) -> bool:
        # A node could claim any network, and the deletions would show it that network's ids.
        if feed.is_new and not feed.network_ids.keys() <= network_ids.keys():
            return False
        is_known = feed.version >= max(1, self.table.topics.oldest_version)
        return is_known and feed.incarnation == self._view.incarnation

    def _list_all(self, network_ids: Collection[str]) -> Iterator[bytes]:
        yield _COMPLETE
        for topic in (EVERYONE, *network_ids):
            yield from self.table.topics.all_rows(topic)

    def _list_changes(self, feed: _Feed, network_ids: dict[str, None]) -> Iterator[bytes]:
        topics = self.table.topics
        for topic in topics.list_changed((EVERYONE, *network_ids), feed.version):
            if topic == EVERYONE or topic in feed.network_ids:
                yield from topics.changes_since(topic, feed.version)
        if network_ids == feed.network_ids:
            return
        for topic in network_ids:
            if topic not in feed.network_ids:
                yield from topics.all_rows(topic)
        for topic in feed.network_ids:
            if topic not in network_ids:
                yield from topics.deletions_for_leaving(topic, {EVERYONE, *network_ids})
