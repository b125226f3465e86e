"""Rank all nodes for a service revision that has spread preferences (docs/design/scheduling.md).

The tasks are first balanced across label values, and then placed in the order of `sample.py`.
Rankings are cached as heaps, so placing one more task only revisits the nodes that have changed.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.scheduler.demand import Demand, spread_value
from swarm.manager.core.scheduler.filters import has_room, is_eligible
from swarm.manager.core.scheduler.nodes import Claim, NodeInfo, NodeSet, Rank, RevisionKey
from swarm.manager.core.scheduler.sample import place_on_sample

# The cached rankings hold at most this many nodes in total, which takes about 80 MB.
_KEPT_NODES = 500_000

_Path = tuple[str, ...]


class Rankings:
    """Places tasks, and keeps an LRU cache of the rankings that spread preferences need."""

    def __init__(self, nodes: NodeSet) -> None:
        self._nodes = nodes
        self._rankings: OrderedDict[RevisionKey, Ranking] = OrderedDict()
        # The number of nodes in each ranking when it was last used.
        self._sizes: dict[RevisionKey, int] = {}
        self._size = 0

    def place_tasks(self, tasks: Sequence[api.Task], claim: Claim, now_ns: int) -> list[str]:
        """Reserve a node for as many of a revision's tasks as fit, and return the node ids."""
        if not claim.demand.preferences:
            return place_on_sample(self._nodes, tasks, claim, now_ns)
        ranking = self._ranking_for((claim.service_id, tasks[0].revision), claim.demand, now_ns)
        return ranking.place_tasks([task.id for task in tasks], claim)

    def _ranking_for(self, key: RevisionKey, demand: Demand, now_ns: int) -> Ranking:
        """Return an up-to-date node ranking for a service revision."""
        ranking = self._rankings.get(key)
        self.forget_revision(key)
        if ranking is None or not ranking.catch_up(now_ns):
            ranking = Ranking(self._nodes, key, demand, now_ns)
        # Don't cache a ranking that penalizes a node for recent failures, as the penalty expires.
        if not ranking.has_failing:
            self._cache_ranking(key, ranking)
        return ranking

    def forget_revision(self, key: RevisionKey) -> None:
        if self._rankings.pop(key, None) is not None:
            self._size -= self._sizes.pop(key)

    def _cache_ranking(self, key: RevisionKey, ranking: Ranking) -> None:
        self._rankings[key] = ranking
        self._sizes[key] = ranking.size
        self._size += ranking.size
        while self._size > _KEPT_NODES and len(self._rankings) > 1:
            self.forget_revision(next(iter(self._rankings)))


class Ranking:
    """The nodes that have room for a service revision, ordered from best to worst."""

    def __init__(self, nodes: NodeSet, key: RevisionKey, demand: Demand, now_ns: int) -> None:
        self.has_failing = False
        self._nodes = nodes
        self._key = key
        self._demand = demand
        self._now_ns = now_ns
        self._mark = nodes.journal_position
        self._root = _Level()
        # The numbers of the eligible nodes, including those that are currently full.
        self._suitable: set[int] = set()
        # For each node, the values of its `--placement-pref` labels and its number of replicas.
        self._counted: dict[int, tuple[_Path, int]] = {}
        for info in nodes:
            self._refresh_node(info.number)

    @property
    def size(self) -> int:
        return len(self._counted)

    def catch_up(self, now_ns: int) -> bool:
        """Apply recent node changes. Return False if the ranking must be rebuilt instead."""
        self._now_ns = now_ns
        changed = self._nodes.changed_since(self._mark)
        if changed is None:
            return False
        for number in changed:
            if number < 0:
                self._refresh_node(~number)
            else:
                self._refresh_rank(number)
        self._mark = self._nodes.journal_position
        return True

    def place_tasks(self, task_ids: Iterable[str], claim: Claim) -> list[str]:
        """Choose a node for as many of the tasks as fit, and return the node ids."""
        service_id, demand, nodes = self._key[0], self._demand, self._nodes
        taken: list[str] = []
        for task_id in task_ids:
            leaf = self._root.best_leaf()
            if leaf is None:
                break
            penalty, of_service, total, number = leaf.heap[0]
            info = nodes.by_number(number)
            assert info is not None, "a node that is gone has no rank"
            info.add_claim(task_id, claim)
            taken.append(info.node.id)
            if has_room(info, service_id, demand):
                leaf.replace_first((penalty, of_service + 1, total + 1, number))
            else:
                leaf.drop_first()
            self._count_node(info, of_service + 1)
            nodes.mark_changed(number)
        self._mark = nodes.journal_position
        return taken

    def _refresh_node(self, number: int) -> None:
        """Recompute the eligibility and rank of a node that was added, changed or removed."""
        info = self._nodes.by_number(number)
        path, _ = self._counted.get(number, ((), 0))
        if info is None or _spread_path(info, self._demand) != path:
            self._uncount_node(number)
            self._leaf_at(path).drop_node(number)
        if info is not None and is_eligible(info, self._demand):
            self._suitable.add(number)
        else:
            self._suitable.discard(number)
        self._refresh_rank(number)

    def _refresh_rank(self, number: int) -> None:
        """Recompute a node's rank, or drop the node if it can't accept another task."""
        info = self._nodes.by_number(number)
        if info is None:
            return
        service_id, demand = self._key[0], self._demand
        self._count_node(info, info.tasks_of.get(service_id, 0))
        path = _spread_path(info, demand)
        if number in self._suitable and has_room(info, service_id, demand):
            self._leaf_at(path).put_rank(self._rank_of(info))
            self._add_tasks(path, 0)
        else:
            self._leaf_at(path).drop_node(number)

    def _rank_of(self, info: NodeInfo) -> Rank:
        self.has_failing |= info.is_failing(self._key, self._now_ns)
        return info.rank_for(self._key, self._now_ns)

    def _leaf_at(self, path: _Path) -> _Leaf:
        level = self._root
        for depth, value in enumerate(path, 1):
            assert isinstance(level, _Level)
            level = level.child_for(value, last=depth == len(self._demand.preferences))
        # A new node doesn't belong to a label group yet, so return an empty placeholder.
        return level if isinstance(level, _Leaf) else _Leaf()

    def _count_node(self, info: NodeInfo, of_service: int) -> None:
        """Add a node's tasks to the totals for its labels.

        As in Docker Swarm, this includes nodes that can't accept the service's tasks.
        """
        path, counted = self._counted.get(info.number, (_spread_path(info, self._demand), 0))
        self._counted[info.number] = path, of_service
        if of_service != counted:
            self._add_tasks(path, of_service - counted)

    def _uncount_node(self, number: int) -> None:
        path, counted = self._counted.pop(number, ((), 0))
        if counted:
            self._add_tasks(path, -counted)

    def _add_tasks(self, path: _Path, tasks: int) -> None:
        """Add `tasks` to the task count of each label group along `path`, and re-rank them."""
        level = self._root
        for depth, value in enumerate(path, 1):
            assert isinstance(level, _Level)
            child = level.child_for(value, last=depth == len(path))
            child.tasks += tasks
            level.queue_child(child)
            level = child


class _Leaf:
    """A heap of nodes that have the same values for all `--placement-pref` labels.

    Stale entries are removed lazily when they reach the top.
    """

    __slots__ = ("_newest", "heap", "number", "tasks")

    def __init__(self, number: int = 0) -> None:
        self.number = number
        self.tasks = 0
        self.heap: list[Rank] = []
        self._newest: dict[int, Rank] = {}

    def put_rank(self, rank: Rank) -> None:
        if self._newest.get(rank[3]) != rank:
            self._newest[rank[3]] = rank
            heapq.heappush(self.heap, rank)
            if len(self.heap) > 2 * len(self._newest) + 16:
                self.heap = sorted(self._newest.values())

    def drop_node(self, number: int) -> None:
        self._newest.pop(number, None)

    def best_leaf(self) -> _Leaf | None:
        """Drop stale entries from the top of the heap. Return this leaf, or None if empty."""
        heap, newest = self.heap, self._newest
        while heap:
            rank = heap[0]
            if newest.get(rank[3]) is rank:
                return self
            heapq.heappop(heap)
        return None

    def replace_first(self, rank: Rank) -> None:
        self._newest[rank[3]] = rank
        heapq.heapreplace(self.heap, rank)

    def drop_first(self) -> None:
        del self._newest[heapq.heappop(self.heap)[3]]


@dataclass(slots=True)
class _Level:
    """Groups nodes by their value for one label, so that tasks can be spread over the groups."""

    number: int = 0
    tasks: int = 0
    _by_value: dict[str, _Level | _Leaf] = field(default_factory=dict[str, "_Level | _Leaf"])
    _children: list[_Level | _Leaf] = field(default_factory=list["_Level | _Leaf"])
    # A heap of (task count, child number) pairs. Stale entries are removed lazily.
    _heap: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])

    def child_for(self, value: str, *, last: bool) -> _Level | _Leaf:
        child = self._by_value.get(value)
        if child is None:
            number = len(self._children)
            child = self._by_value[value] = _Leaf(number) if last else _Level(number)
            self._children.append(child)
        return child

    def queue_child(self, child: _Level | _Leaf) -> None:
        """Re-rank a group of nodes after its task count changes or it gains room."""
        heapq.heappush(self._heap, (child.tasks, child.number))
        if len(self._heap) > 2 * len(self._children) + 16:
            self._heap = [(c.tasks, c.number) for c in self._children]
            heapq.heapify(self._heap)

    def best_leaf(self) -> _Leaf | None:
        """Return the least loaded group of nodes that has room, or None if all are full."""
        while self._heap:
            tasks, number = self._heap[0]
            child = self._children[number]
            if child.tasks == tasks:
                found = child.best_leaf()
                if found is not None:
                    return found
            heapq.heappop(self._heap)
        return None


def _spread_path(info: NodeInfo, demand: Demand) -> _Path:
    return tuple(spread_value(info.node, descriptor) for descriptor in demand.preferences)
