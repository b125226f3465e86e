"""Choose the few tasks and nodes with which a node deals in a large cluster.

See docs/design/networks.md.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence, Set
from typing import Generic, TypeVar

from swarm import api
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
        self._count_by_node: dict[str, int] = {}
        self._ranked: list[tuple[int, str]] = []

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._count_by_node

    def __iter__(self) -> Iterator[str]:
        return (node_id for _, node_id in self._ranked)

    def count_node(self, node_id: str, difference: int) -> None:
        """Adjust the reference count of a node by `difference`."""
        old = self._count_by_node.pop(node_id, 0)
        if new := old + difference:
            self._count_by_node[node_id] = new
        if new and not old:
            insort(self._ranked, self._rank_node(node_id))
        elif old and not new:
            del self._ranked[bisect_left(self._ranked, self._rank_node(node_id))]

    def _rank_node(self, node_id: str) -> tuple[int, str]:
        return compute_rank(self._own_node_id, node_id), node_id


class SpareTasks:
    """Tracks the tasks that have made room for others, but may still have connections.

    Such a task keeps its connections while `is_spare` returns True for it.
    """

    def __init__(self, is_spare: Callable[[TaskRoute], bool]) -> None:
        self._is_spare = is_spare
        self._task_by_address: dict[str, TaskRoute] = {}
        self._spare_addresses: set[str] = set()
        self._unchecked_addresses: set[str] = set()

    def replace_task(self, old: TaskRoute | None, new: TaskRoute | None) -> None:
        for link in old.links if old else ():
            # The address may already belong to another task.
            if self._task_by_address.get(link.ip) == old:
                del self._task_by_address[link.ip]
        if new is not None:
            self._task_by_address |= {link.ip: new for link in new.links}

    def recheck_task(self, task: TaskRoute) -> None:
        """Note that a task may have become unusable."""
        self._unchecked_addresses |= self._spare_addresses & {link.ip for link in task.links}

    def take_outdated_addresses(self, dropped: Set[str], added: Set[str]) -> set[str]:
        """Return the addresses whose connections must be balanced again.

        The arguments are the addresses that have just left and entered the router's balancing.
        """
        outdated = {*dropped, *self._unchecked_addresses} - added
        self._unchecked_addresses.clear()
        self._spare_addresses -= outdated | added
        for address in list(outdated):
            if (task := self._task_by_address.get(address)) and self._is_spare(task):
                outdated.remove(address)
                self._spare_addresses.add(address)
        return outdated


def list_preferred_tasks(
    service: api.IngressService, tasks: Iterable[TaskRoute], own_node_id: str
) -> list[TaskRoute]:
    """Return the tasks that get all clients of this node's published ports while they work."""
    if not service.prefers_same_node:
        return []
    return [task for task in tasks if task.node_id == own_node_id]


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
