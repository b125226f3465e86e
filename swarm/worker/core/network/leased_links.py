"""Track the links of tasks that may send only while their node holds a lease.

The router's set `own` has no element for such a link. Its element in the set `leased` has a
timeout, and is no part of the plan, so a repair never renews it (docs/design/failover.md).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from swarm import api
from swarm.model.networks.networks import ip_of
from swarm.worker.core import effects
from swarm.worker.core.network.facts import Element, link_device
from swarm.worker.core.network.router_sync import RouterSync
from swarm.worker.core.tasks.task import TaskStateMachine


class _Task(NamedTuple):
    generation_ids: frozenset[str]
    # The device and the address of each link.
    links: tuple[tuple[str, str], ...]
    # The router's update with this number removes the links from `own`.
    round_number: int


class LeasedLinks:
    def __init__(self, sync: RouterSync) -> None:
        self._sync = sync
        self._end_by_generation: Mapping[str, float] = {}
        self._task_by_id: dict[str, _Task] = {}
        self._has_news = False
        self._error = ""

    @property
    def fault(self) -> str:
        """The error of the latest renewal, for as long as a task needs one."""
        return self._error if self._task_by_id else ""

    def end_renewal(self, error: str) -> None:
        self._error = error

    def set_leases(self, end_by_generation: Mapping[str, float]) -> bool:
        """Replace the leases. Return True if `track_task` must be called again for all tasks."""
        known, self._end_by_generation = self._end_by_generation, dict(end_by_generation)
        self._has_news |= known != end_by_generation
        return known.keys() != end_by_generation.keys()

    def track_task(self, task: api.Task, addresses: Sequence[api.NetworkAddress]) -> bool:
        """Return True if the task needs a lease."""
        keys = frozenset(one.generation_id for one in task.volumes) & self._end_by_generation.keys()
        if not keys:
            self.remove_task(task.id)
            return False
        links = tuple((link_device(task.id, one.network_id), ip_of(one)) for one in addresses)
        known = self._task_by_id.get(task.id)
        has_same_data = known is not None and known.generation_ids == keys
        if known is None or not has_same_data or known.links != links:
            # A link that is added later has never been in `own`, so it needs no round.
            round_number = known.round_number if known and has_same_data else self._sync.next_round
            self._task_by_id[task.id] = _Task(frozenset(keys), links, round_number)
            self._has_news = True
        return True

    def remove_task(self, task_id: str) -> None:
        self._task_by_id.pop(task_id, None)

    def is_enforced(self, machine: TaskStateMachine) -> bool:
        """Return True if the router is known to silence the task without a lease."""
        task, sync = self._task_by_id.get(machine.id), self._sync
        if task is None or not machine.is_routed or task.round_number > sync.ended_round:
            return False
        return not any(sync.is_doubtful(Element("own", link)) for link in task.links)

    def take_renewals(self, now: float) -> list[effects.RenewLinks]:
        if not self._has_news:
            return []
        self._has_news = False
        end_by_link: dict[tuple[str, str], float] = {}
        for task in self._task_by_id.values():
            end = min(self._end_by_generation.get(key, -inf) for key in task.generation_ids)
            end_by_link |= dict.fromkeys(task.links if end > now else (), end)
        return [effects.RenewLinks(end_by_link)] if end_by_link else []
