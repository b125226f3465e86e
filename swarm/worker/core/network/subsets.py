"""Choose the few tasks and nodes with which a node deals in a large cluster (decision 68)."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Generic, TypeVar

from swarm.worker.core.network.routes import TaskRoute, compute_rank

_Key = TypeVar("_Key", bound=Hashable)
_Task = TypeVar("_Task")


class TaskIndex(Generic[_Key]):
    """Groups tasks by the keys that `list_keys` returns. Each group is sorted by rank."""

    def __init__(self, list_keys: Callable[[TaskRoute], Iterable[_Key]]) -> None:
        self._list_keys = list_keys
        self._tasks_by_key: dict[_Key, list[TaskRoute]] = {}

    def list_tasks(self, key: _Key) -> Sequence[TaskRoute]:
        """Return a group as a live view, not as a copy."""
        return self._tasks_by_key.get(key, ())

    def replace_task(self, old: TaskRoute | None, new: TaskRoute | None) -> None:
        if old is not None:
            for key in self._list_keys(old):
                group = self._tasks_by_key[key]
                del group[bisect_left(group, old)]
                if not group:
                    del self._tasks_by_key[key]
        if new is not None:
            for key in self._list_keys(new):
                insort(self._tasks_by_key.setdefault(key, []), new)


class NodeRanking:
    """A reference-counted set of nodes, which iterates in the order that this node prefers."""

    def __init__(self, own_node_id: str) -> None:
        self._own_node_id = own_node_id
        self._count_by_node: Counter[str] = Counter()
        self._ranked: list[tuple[int, str]] = []

    def __iter__(self) -> Iterator[str]:
        return (node_id for _, node_id in self._ranked)

    def replace_nodes(self, old: Counter[str], new: Counter[str]) -> None:
        """Drop the references in `old`, and add those in `new`."""
        for node_id, count in (old - new).items():
            self._count_by_node[node_id] -= count
            if not self._count_by_node[node_id]:
                del self._count_by_node[node_id]
                del self._ranked[bisect_left(self._ranked, self._rank_node(node_id))]
        for node_id, count in (new - old).items():
            if node_id not in self._count_by_node:
                insort(self._ranked, self._rank_node(node_id))
            self._count_by_node[node_id] += count

    def _rank_node(self, node_id: str) -> tuple[int, str]:
        return compute_rank(self._own_node_id, node_id), node_id


def take_first_tasks(
    tasks: Iterable[_Task], is_silent: Callable[[_Task], bool], limit: int
) -> tuple[list[_Task], list[_Task]]:
    """Return the first tasks on nodes that answer pings, and the first ones on silent nodes.

    Together, the lists have at most `limit` tasks. Those on silent nodes only fill up the rest.
    """
    answering: list[_Task] = []
    silent: list[_Task] = []
    for task in tasks:
        (silent if is_silent(task) else answering).append(task)
        if len(answering) == limit:
            break
    return answering, silent[: limit - len(answering)]
