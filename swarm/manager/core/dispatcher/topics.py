"""Keep the rows of the routing table in topics, so that an agent gets only what it has missed.

Each network is a topic, and one more topic goes to every node. A topic keeps its rows in the order
of their last change, each with the store's version at that time (docs/design/networks.md).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store import RowKey

EVERYONE = ""  # The other topics are named by their network's id.

_DELETION_FIELDS = {
    api.TABLE_NODE: "removed_node_ids",
    api.TABLE_NETWORK: "removed_network_ids",
    api.TABLE_SERVICE: "removed_service_ids",
    api.TABLE_TASK: "removed_task_ids",
}


class _Row(NamedTuple):
    version: int
    # A serialized ManagerMessage. Rows can be concatenated, because protobuf merges them.
    data: bytes
    # The topics that have the row. A deletion has none.
    topics: tuple[str, ...]


_ABSENT = _Row(0, b"", ())


class Topics:
    """Serialized rows and their recent deletions. Times are monotonic seconds."""

    def __init__(self, version: int, deletions_kept_s: float) -> None:
        # All changes after this store version are known.
        self.oldest_version = version
        self._deletions_kept_s = deletions_kept_s
        self._rows: dict[RowKey, _Row] = {}
        self._rows_by_topic: dict[str, dict[RowKey, _Row]] = {}
        self._version_by_topic: dict[str, int] = {}
        # The time, topic and key of each deletion, oldest first.
        self._deletions: deque[tuple[float, str, RowKey, _Row]] = deque()

    def put_row(
        self, key: RowKey, data: bytes, topics: tuple[str, ...], version: int, now: float
    ) -> tuple[str, ...]:
        """Store a row, or delete it if `topics` is empty. Return the topics that have changed."""
        old, new = self._rows.get(key, _ABSENT), _Row(version, data, topics)
        if old.topics == topics and (old.data == data or not topics):
            return ()
        if topics:
            self._rows[key] = new
        else:
            del self._rows[key]
        # A listener of two topics may get the row and its deletion. It then keeps the row.
        left = [topic for topic in old.topics if topic not in topics]
        for topic in topics:
            self._append_row(topic, key, new)
        for topic in left:
            deletion = _Row(version, _serialize_deletion(key), ())
            self._append_row(topic, key, deletion)
            self._deletions.append((now, topic, key, deletion))
        return (*topics, *left)

    def forget_old_deletions(self, now: float) -> None:
        while self._deletions and self._deletions[0][0] <= now - self._deletions_kept_s:
            _, topic, key, deletion = self._deletions.popleft()
            self.oldest_version = deletion.version
            rows = self._rows_by_topic.get(topic, {})
            if rows.get(key) is deletion:
                del rows[key]
                if not rows:
                    del self._rows_by_topic[topic], self._version_by_topic[topic]

    def all_rows(self, topic: str) -> Iterator[bytes]:
        return (row.data for row in self._rows_by_topic.get(topic, {}).values() if row.topics)

    def list_changed(self, topics: Iterable[str], version: int) -> list[str]:
        """Return the topics that have changed after a store version."""
        return [topic for topic in topics if self._version_by_topic.get(topic, 0) > version]

    def changes_since(self, topic: str, version: int) -> Iterator[bytes]:
        """Yield the topic's rows and deletions that are newer than a store version."""
        for row in reversed(self._rows_by_topic.get(topic, {}).values()):
            if row.version <= version:
                return
            yield row.data

    def deletions_for_leaving(self, topic: str, listened: Collection[str]) -> Iterator[bytes]:
        """Yield a deletion for each row that a listener may hold only because of `topic`."""
        for key in self._rows_by_topic.get(topic, ()):
            if not any(other in listened for other in self._rows.get(key, _ABSENT).topics):
                yield _serialize_deletion(key)

    def _append_row(self, topic: str, key: RowKey, row: _Row) -> None:
        rows = self._rows_by_topic.setdefault(topic, {})
        rows.pop(key, None)
        rows[key] = row
        self._version_by_topic[topic] = row.version


def serialize_routes(routes: api.Routes) -> bytes:
    return api.ManagerMessage(assignments=api.Assignments(routes=routes)).SerializeToString()


def _serialize_deletion(key: RowKey) -> bytes:
    routes = api.Routes()
    getattr(routes, _DELETION_FIELDS[key[0]]).append(key[1])
    return serialize_routes(routes)
