"""The nodes as the scheduler sees them: kept from store changes, never rebuilt per decision."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import TypeVar

from swarm import api
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler.attributes import AttributeIndex
from swarm.manager.core.scheduler.demand import (
    NO_DEMAND,
    Demand,
    HostPort,
    amounts_of,
    demand_of,
    names_of,
)
from swarm.manager.core.scheduler.volumes import VolumeIndex
from swarm.manager.core.store import View

# A node where this many tasks of a service revision failed within this time goes last
# (moby/swarmkit#1552: otherwise one broken node attracts every retry).
FAILURES_MAX = 5
FAILURE_WINDOW_NS = 5 * 60 * 1_000_000_000

# The journal of changed nodes keeps four times their number, and at least so many.
_JOURNAL_MIN = 1_024

RevisionKey = tuple[str, int]

_K = TypeVar("_K", str, HostPort)


def is_available(node: api.Node) -> bool:
    """Return True if the node is ready and neither paused nor drained."""
    return (
        node.status.state == api.NODE_STATE_READY
        and node.spec.availability == api.NODE_AVAILABILITY_ACTIVE
    )


@dataclass(frozen=True, slots=True)
class Claim:
    """What one task holds of its node, from being assigned until it has ended."""

    service_id: str
    demand: Demand
    # Counts for spreading: it is meant to run, not only still stopping.
    active: bool


@dataclass(slots=True)
class NodeInfo:
    """One node and what is claimed of it."""

    node: api.Node
    # Order of arrival: the last tie-break, the same on every run.
    number: int
    # Of all nodes that are looked at together.
    volumes: VolumeIndex = field(default_factory=VolumeIndex)
    available: bool = False
    free_nano_cpus: int = 0
    free_memory_bytes: int = 0
    free_generic: dict[str, int] = field(default_factory=dict[str, int])
    ports: dict[HostPort, int] = field(default_factory=dict[HostPort, int])
    tasks_of: dict[str, int] = field(default_factory=dict[str, int])
    total: int = 0
    claims: dict[str, Claim] = field(default_factory=dict[str, Claim])
    # (kind, name) of the named generic resources that each task holds.
    names_of: dict[str, set[tuple[str, str]]] = field(
        default_factory=dict[str, "set[tuple[str, str]]"]
    )
    failures: dict[RevisionKey, deque[int]] = field(default_factory=dict[RevisionKey, deque[int]])

    def set_node(self, node: api.Node) -> None:
        """Take over a new row; claims stay."""
        old, new = self.node.description.resources, node.description.resources
        self.free_nano_cpus += new.nano_cpus - old.nano_cpus
        self.free_memory_bytes += new.memory_bytes - old.memory_bytes
        for kind, amount in amounts_of(old).items():
            _add_count(self.free_generic, kind, -amount)
        for kind, amount in amounts_of(new).items():
            _add_count(self.free_generic, kind, amount)
        self.node = node
        self.available = is_available(node)

    @property
    def is_overcommitted(self) -> bool:
        """Has the node less than what its tasks hold? Its row says less than it did, then."""
        return (
            self.free_nano_cpus < 0
            or self.free_memory_bytes < 0
            or any(amount < 0 for amount in self.free_generic.values())
            or self._names_are_gone()
        )

    def _names_are_gone(self) -> bool:
        if not self.names_of:
            return False
        there = names_of(self.node.description.resources.generic)
        return any(not names <= there for names in self.names_of.values())

    def add_claim(self, task_id: str, claim: Claim) -> None:
        """The task now holds `claim`."""
        self.claims[task_id] = claim
        self._count_claim(claim, 1)

    def release_claim(self, task_id: str) -> bool:
        """The task holds nothing any more. True if it did."""
        claim = self.claims.pop(task_id, None)
        if claim is None:
            return False
        self.names_of.pop(task_id, None)
        self._count_claim(claim, -1)
        return True

    def hold_generic(self, task_id: str, assigned: Iterable[api.GenericResource]) -> None:
        """The task was given these generic resources."""
        names = names_of(assigned)
        if names:
            self.names_of[task_id] = names

    def assign_generic(self, task_id: str, demand: Demand) -> list[api.GenericResource]:
        """Which generic resources the task is given: where a kind has names, the first free ones.

        It has been added; that there are enough is what the filters are for."""
        assigned: list[api.GenericResource] = []
        taken = {held for names in self.names_of.values() for held in names}
        for kind, amount in demand.generic:
            names = [
                name
                for generic in self.node.description.resources.generic
                if generic.kind == kind
                for name in generic.names
            ]
            if names:
                free = [name for name in names if (kind, name) not in taken][:amount]
                assigned.append(api.GenericResource(kind=kind, names=free))
            else:
                assigned.append(api.GenericResource(kind=kind, count=amount))
        self.hold_generic(task_id, assigned)
        return assigned

    def record_failure(self, key: RevisionKey, at_ns: int) -> None:
        """A task of that revision failed here."""
        times = self.failures.setdefault(key, deque(maxlen=FAILURES_MAX))
        times.append(at_ns)
        for other, their in list(self.failures.items()):
            if their[-1] < at_ns - FAILURE_WINDOW_NS:
                del self.failures[other]

    def is_failing(self, key: RevisionKey, now_ns: int) -> bool:
        """Did FAILURES_MAX tasks of that revision fail here within the window?"""
        times = self.failures.get(key)
        return (
            times is not None
            and len(times) == FAILURES_MAX
            and min(times) > now_ns - FAILURE_WINDOW_NS
        )

    def _count_claim(self, claim: Claim, sign: int) -> None:
        demand = claim.demand
        self.free_nano_cpus -= sign * demand.nano_cpus
        self.free_memory_bytes -= sign * demand.memory_bytes
        for kind, amount in demand.generic:
            _add_count(self.free_generic, kind, -sign * amount)
        for port in demand.host_ports:
            _add_count(self.ports, port, sign)
        if demand.volumes:
            self.volumes.count_mounts(self.node.id, claim.service_id, demand.volumes, sign)
        if claim.active:
            self.total += sign
            _add_count(self.tasks_of, claim.service_id, sign)


def _add_count(counts: dict[_K, int], key: _K, by: int) -> None:
    count = counts.get(key, 0) + by
    if count:
        counts[key] = count
    else:
        counts.pop(key, None)


class NodeSet:
    """All nodes, and the demands of the revisions that tasks name.

    `put` and `forget` are idempotent per task, so that a placement may be counted before it
    is committed, and put right if it is dropped.
    """

    def __init__(self, quarantine: Quarantine | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        self._infos: dict[str, NodeInfo] = {}
        self._by_number: dict[int, NodeInfo] = {}
        self.volumes = VolumeIndex()
        self._attributes = AttributeIndex()
        self._demands: dict[RevisionKey, Demand] = {}
        # The same claim object for all tasks of a revision: compared by identity.
        self._claims: dict[tuple[str, int, bool], Claim] = {}
        self._arrivals = 0
        self._journal: list[int] = []
        # How much of the journal has been cut off.
        self._journal_start = 0

    def __iter__(self) -> Iterator[NodeInfo]:
        return iter(self._infos.values())

    def __len__(self) -> int:
        return len(self._infos)

    def get(self, node_id: str) -> NodeInfo | None:
        return self._infos.get(node_id)

    def by_number(self, number: int) -> NodeInfo | None:
        """By the order of arrival."""
        return self._by_number.get(number)

    def find_matching(self, demand: Demand) -> Iterator[NodeInfo]:
        """Those on which the demand's constraints hold, in no order."""
        by_number = self._by_number
        return (by_number[number] for number in self._attributes.find_matching(demand.constraints))

    # What changed

    @property
    def journal_position(self) -> int:
        """The moment now, for `changed_since`."""
        return self._journal_start + len(self._journal)

    def changed_since(self, mark: int) -> Iterable[int] | None:
        """The numbers of nodes whose claims changed, and inverted (`~number`) those whose rows
        did; None: too many, look at all."""
        start = mark - self._journal_start
        return set(self._journal[start:]) if start >= 0 else None

    def mark_changed(self, number: int) -> None:
        """The node's claims changed; inverted: its row did."""
        journal = self._journal
        journal.append(number)
        if len(journal) > 4 * len(self._infos) + _JOURNAL_MIN:
            cut = len(journal) // 2
            del journal[:cut]
            self._journal_start += cut

    # Demands and claims

    def demand(self, view: View, service_id: str, revision: int) -> Demand:
        """Of a service revision. Revisions never change, so it is worked out once."""
        key = (service_id, revision)
        demand = self._demands.get(key)
        if demand is None:
            demand = NO_DEMAND
            with self._quarantine.guard(api.TABLE_SERVICE, service_id):
                demand = demand_of(view.spec(service_id, revision))
            self._demands[key] = demand
        return demand

    def known_demand(self, service_id: str, revision: int) -> Demand:
        """Of a revision that was asked for before."""
        return self._demands.get((service_id, revision), NO_DEMAND)

    def forget_revision(self, service_id: str, revision: int) -> None:
        """The revision's row is gone."""
        self._demands.pop((service_id, revision), None)
        self._claims.pop((service_id, revision, True), None)
        self._claims.pop((service_id, revision, False), None)

    def claim_for(self, view: View, service_id: str, revision: int, *, active: bool) -> Claim:
        """What any task of the revision holds of its node."""
        key = (service_id, revision, active)
        claim = self._claims.get(key)
        if claim is None:
            demand = self.demand(view, service_id, revision)
            claim = self._claims[key] = Claim(service_id, demand, active)
        return claim

    # Following the store

    def put_node(self, node: api.Node, tasks: Iterable[api.Task], view: View) -> None:
        """A new or changed row; `tasks` are those of the node, looked at where it is new."""
        self.volumes.put_node(node)
        info = self._infos.get(node.id)
        if info is None:
            self._arrivals += 1
            info = self._infos[node.id] = NodeInfo(
                api.Node(id=node.id), self._arrivals, self.volumes
            )
            self._by_number[info.number] = info
            for task in tasks:
                self.put_task(task, view)
        info.set_node(node)
        self._attributes.put_node(info.number, node)
        self.mark_changed(~info.number)

    def remove_node(self, node_id: str) -> None:
        """Forget a node that is gone from the cluster."""
        self.volumes.remove_node(node_id)
        self._remove_info(node_id)

    def exclude_node(self, node: api.Node) -> None:
        """Place no tasks on a node in quarantine. Tasks that need a volume there wait for it."""
        self.volumes.put_node(node)
        self._remove_info(node.id)

    def _remove_info(self, node_id: str) -> None:
        info = self._infos.pop(node_id, None)
        if info is not None:
            for task_id in list(info.claims):
                info.release_claim(task_id)
            info.set_node(api.Node(id=node_id))
            del self._by_number[info.number]
            self._attributes.remove_node(info.number)
            self.mark_changed(~info.number)

    def rebuild_without(self, node_id: str) -> None:
        """Remove a node that an exception may have left half indexed."""
        info = self._infos.pop(node_id, None)
        if info is None:
            return
        del self._by_number[info.number]
        self._attributes = AttributeIndex()
        for other in self:
            self._attributes.put_node(other.number, other.node)
        self.mark_changed(~info.number)

    def recount_service(self, service_id: str, tasks: Iterable[api.Task], view: View) -> list[str]:
        """Count a service's tasks again after an exception, which may have left claims of tasks
        that were never placed. Looks at every node. Returns the ids of those that had any."""
        recounted = [info for info in self if service_id in info.tasks_of]
        for info in recounted:
            for task_id in [i for i, c in info.claims.items() if c.service_id == service_id]:
                info.release_claim(task_id)
            self.mark_changed(info.number)
        for task in tasks:
            self.put_task(task, view)
        return [info.node.id for info in recounted]

    def put_task(self, task: api.Task, view: View) -> bool:
        """Count the task as it is now. True if it gave back something its node can use."""
        info = self._infos.get(task.node_id)
        if info is None:
            return False
        claim = self._claim_of(task, view)
        old = info.claims.get(task.id)
        if claim is old:
            return False
        info.release_claim(task.id)
        if claim is not None:
            info.add_claim(task.id, claim)
            info.hold_generic(task.id, task.assigned_generic)
        self.mark_changed(info.number)
        return old is not None

    def remove_task(self, task: api.Task) -> bool:
        """The task is deleted. True if it gave back something its node can use."""
        info = self._infos.get(task.node_id)
        if info is None or not info.release_claim(task.id):
            return False
        self.mark_changed(info.number)
        return True

    def record_failure(self, task: api.Task) -> None:
        """The task has just ended; remember where, if it failed."""
        if task.status.state in (api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED):
            info = self._infos.get(task.node_id)
            if info is not None:
                # Not as the node says: its clock may be off.
                info.record_failure((task.service_id, task.revision), task.meta.updated_at_ns)
                self.mark_changed(info.number)

    def _claim_of(self, task: api.Task, view: View) -> Claim | None:
        if not api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING:
            return None
        active = task.desired_state <= api.TASK_STATE_RUNNING
        return self.claim_for(view, task.service_id, task.revision, active=active)
