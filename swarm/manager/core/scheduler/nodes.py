"""The scheduler's view of nodes and their free resources, updated incrementally."""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.allocator.data_paths import why_no_networks
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler.constraint import AttributeIndex
from swarm.manager.core.scheduler.demand import (
    NO_DEMAND,
    Demand,
    HostPort,
    amounts_of,
    demand_with_image,
    names_of,
)
from swarm.manager.core.store import View
from swarm.manager.core.store.task_counts import add_count
from swarm.model.cluster.scale import Scale
from swarm.model.containers.isolation import confines_nothing, runs_only_demo
from swarm.model.networks.networks import addresses_overlap
from swarm.model.nodes.conditions import find_condition, is_blocked
from swarm.model.services import defaults
from swarm.model.services.tasks import has_failed
from swarm.model.time.durations import NS_PER_SECOND

# Only failures in this recent period count towards avoiding a node.
FAILURE_WINDOW_NS = 5 * 60 * NS_PER_SECOND

# The scheduler remembers this many recent node changes, plus four for each node in the cluster.
_JOURNAL_MIN = 1_024
# A batch of tasks chooses among at least this many nodes for each task.
NODES_PER_TASK = 2

RevisionKey = tuple[str, int]
# The sort key of a node: (penalty, tasks of this service, total tasks, node number).
Rank = tuple[int, int, int, int]


def is_available(node: api.Node) -> bool:
    """Return True if the node is ready and neither paused nor drained."""
    return (
        node.status.state == api.NODE_STATE_READY
        and node.spec.availability == api.NODE_AVAILABILITY_ACTIVE
    )


def is_active(task: api.Task) -> bool:
    """Return True if the task is assigned to a node and is neither stopping nor finished."""
    is_on_node = api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
    return is_on_node and task.desired_state <= api.TASK_STATE_RUNNING


@dataclass(frozen=True, slots=True)
class Claim:
    """The resources that a task reserves on its node from assignment until it ends."""

    service_id: str
    demand: Demand
    # False while the task is shutting down. Such tasks are ignored when balancing replicas.
    active: bool


@dataclass(slots=True)
class NodeInfo:
    """A node with its free resources and the reservations of its tasks."""

    node: api.Node
    # Nodes are numbered as they are added, which gives a deterministic tie-breaker.
    number: int
    available: bool = False
    # True if one of the node's conditions keeps new tasks away, or makes other nodes better.
    is_blocked: bool = False
    is_avoided: bool = False
    # True if the node has no router or no container runtime.
    is_limited: bool = False
    # True if the node can join overlay networks, at least those without encryption.
    has_networks: bool = False
    free_nano_cpus: int = 0
    free_memory_bytes: int = 0
    free_generic: dict[str, int] = field(default_factory=dict[str, int])
    # For each host-mode port, the number of tasks that publish it on each address.
    ports: dict[HostPort, dict[str, int]] = field(default_factory=dict[HostPort, "dict[str, int]"])
    tasks_of: dict[str, int] = field(default_factory=dict[str, int])
    total: int = 0
    claims: dict[str, Claim] = field(default_factory=dict[str, Claim])
    # The named resources, such as GPUs, assigned to each task, as (kind, name) pairs.
    names_of: dict[str, set[tuple[str, str]]] = field(
        default_factory=dict[str, "set[tuple[str, str]]"]
    )
    failures: dict[RevisionKey, deque[int]] = field(default_factory=dict[RevisionKey, deque[int]])

    def set_node(self, node: api.Node) -> None:
        """Update the node's capacity and availability, keeping existing reservations."""
        old, new = self.node.description.resources, node.description.resources
        self.free_nano_cpus += new.nano_cpus - old.nano_cpus
        self.free_memory_bytes += new.memory_bytes - old.memory_bytes
        for kind, amount in amounts_of(old).items():
            add_count(self.free_generic, kind, -amount)
        for kind, amount in amounts_of(new).items():
            add_count(self.free_generic, kind, amount)
        self.node = node
        self.available = is_available(node)
        self.is_blocked = is_blocked(node)
        self.is_avoided = find_condition(node, api.CONDITION_EFFECT_AVOID) is not None
        self.has_networks = not why_no_networks(node)
        self.is_limited = (
            bool(node.description.data_path.lacks) or runs_only_demo(node) or confines_nothing(node)
        )

    @property
    def is_manager(self) -> bool:
        return self.node.role == api.NODE_ROLE_MANAGER

    @property
    def is_overcommitted(self) -> bool:
        """True if the node now reports fewer resources than its tasks have reserved."""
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

    def uses_port(self, port: HostPort, host_ip: str) -> bool:
        """Return True if a task on the node already publishes the port on this address."""
        return any(addresses_overlap(host_ip, used) for used in self.ports.get(port, ()))

    def add_claim(self, task_id: str, claim: Claim) -> None:
        """Reserve resources on this node for a task."""
        self.claims[task_id] = claim
        self._count_claim(claim, 1)

    def drop_claim(self, task_id: str) -> bool:
        """Drop a task's reservation. Return True if it had one."""
        claim = self.claims.pop(task_id, None)
        if claim is None:
            return False
        self.names_of.pop(task_id, None)
        self._count_claim(claim, -1)
        return True

    def hold_generic(self, task_id: str, assigned: Iterable[api.GenericResource]) -> None:
        """Record the named generic resources that are assigned to a task."""
        names = names_of(assigned)
        if names:
            self.names_of[task_id] = names

    def assign_generic(self, task_id: str, demand: Demand) -> list[api.GenericResource]:
        """Assign the first available generic resources, such as GPUs, to a task.

        The caller must have checked that enough are free.
        """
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
        """Record that a task of the given service revision failed on this node."""
        times = self.failures.setdefault(key, deque(maxlen=defaults.NODE_FAILURES_MAX))
        times.append(at_ns)
        for other, their in list(self.failures.items()):
            if their[-1] < at_ns - FAILURE_WINDOW_NS:
                del self.failures[other]

    def is_failing(self, key: RevisionKey, now_ns: int) -> bool:
        """Return True if the service revision has recently failed too often on this node."""
        times = self.failures.get(key)
        return (
            times is not None
            and len(times) == defaults.NODE_FAILURES_MAX
            and min(times) > now_ns - FAILURE_WINDOW_NS
        )

    def rank_for(self, key: RevisionKey, now_ns: int) -> Rank:
        """Return the node's sort key for a task of the service revision. Lower is better."""
        penalty = 2 * self.is_failing(key, now_ns) + self.is_avoided
        return penalty, self.tasks_of.get(key[0], 0), self.total, self.number

    def _count_claim(self, claim: Claim, sign: int) -> None:
        demand = claim.demand
        self.free_nano_cpus -= sign * demand.nano_cpus
        self.free_memory_bytes -= sign * demand.memory_bytes
        for kind, amount in demand.generic:
            add_count(self.free_generic, kind, -sign * amount)
        for port, host_ip in demand.host_ports:
            add_count(self.ports.setdefault(port, {}), host_ip, sign)
            if not self.ports[port]:
                del self.ports[port]
        if claim.active:
            self.total += sign
            add_count(self.tasks_of, claim.service_id, sign)


class NodeSet:
    """All nodes known to the scheduler, with the resources reserved on them.

    `put_task` and `remove_task` are idempotent. A placement can therefore be counted before it
    commits, and corrected if it is rejected.
    """

    def __init__(self, quarantine: Quarantine | None = None, scale: Scale | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        self.sample_size = (scale or Scale()).scored_nodes
        self._infos: dict[str, NodeInfo] = {}
        self._by_number: dict[int, NodeInfo] = {}
        self._attributes = AttributeIndex()
        self._demands: dict[RevisionKey, Demand] = {}
        # All tasks of a revision share one Claim object, so claims can be compared by identity.
        self._claims: dict[tuple[str, int, bool], Claim] = {}
        self._arrivals = 0
        self._journal: list[int] = []
        # The number of old entries that were dropped from the list of recent node changes.
        self._journal_start = 0

    def __iter__(self) -> Iterator[NodeInfo]:
        return iter(self._infos.values())

    def __len__(self) -> int:
        return len(self._infos)

    def get(self, node_id: str) -> NodeInfo | None:
        return self._infos.get(node_id)

    def by_number(self, number: int) -> NodeInfo | None:
        return self._by_number.get(number)

    def walk(self, demand: Demand, service_name: str = "", slot: int = 0) -> Iterator[NodeInfo]:
        """Yield each node that meets the constraints, starting at a replica's own place.

        Nodes come in the order of their ids, which are random. The place depends on nothing that
        only the leader knows, so a dry run sees the same nodes first.
        """
        ids = self._attributes.find_candidates(demand.constraints)
        digest = hashlib.sha256(service_name.encode()).digest()
        # The next batch of a large service starts where the sample of the previous one has ended.
        start = int.from_bytes(digest[:4]) + NODES_PER_TASK * slot
        for position in range(start, start + len(ids)):
            info = self._infos[ids[position % len(ids)]]
            if demand.meets_constraints(info.node):
                yield info

    @property
    def journal_position(self) -> int:
        """The current position in the list of node changes, to pass to `changed_since` later."""
        return self._journal_start + len(self._journal)

    def changed_since(self, mark: int) -> Iterable[int] | None:
        """Return the nodes that changed since `mark`, an earlier value of `journal_position`.

        Each item is a node's number if its reservations changed, or `~number` if its attributes
        changed. Return None if the history doesn't go back that far.
        """
        start = mark - self._journal_start
        return set(self._journal[start:]) if start >= 0 else None

    def mark_changed(self, number: int) -> None:
        """Record that a node has changed.

        Pass the node's number if its reservations changed, or `~number` if its attributes changed.
        """
        journal = self._journal
        journal.append(number)
        if len(journal) > 4 * len(self._infos) + _JOURNAL_MIN:
            cut = len(journal) // 2
            del journal[:cut]
            self._journal_start += cut

    def demand(self, view: View, service_id: str, revision: int) -> Demand:
        """Return a revision's scheduling requirements, caching the result."""
        key = (service_id, revision)
        demand = self._demands.get(key)
        if demand is None:
            demand = NO_DEMAND
            with self._quarantine.guard(api.TABLE_SERVICE, service_id):
                demand = demand_with_image(view, view.spec(service_id, revision))
            self._demands[key] = demand
        return demand

    def known_demand(self, service_id: str, revision: int) -> Demand:
        """Return the cached scheduling requirements of a service revision."""
        return self._demands.get((service_id, revision), NO_DEMAND)

    def forget_revision(self, service_id: str, revision: int) -> None:
        """Drop the cached requirements of a service revision that is no longer used."""
        self._demands.pop((service_id, revision), None)
        self._claims.pop((service_id, revision, True), None)
        self._claims.pop((service_id, revision, False), None)

    def claim_for(self, view: View, service_id: str, revision: int, *, active: bool) -> Claim:
        """Return the resource reservation that all tasks of a revision share."""
        key = (service_id, revision, active)
        claim = self._claims.get(key)
        if claim is None:
            demand = self.demand(view, service_id, revision)
            claim = self._claims[key] = Claim(service_id, demand, active)
        return claim

    def put_node(self, node: api.Node, tasks: Iterable[api.Task], view: View) -> None:
        """Add or update a node. If the node is new, also reserve resources for its `tasks`."""
        info = self._infos.get(node.id)
        if info is None:
            self._arrivals += 1
            info = self._infos[node.id] = NodeInfo(api.Node(id=node.id), self._arrivals)
            self._by_number[info.number] = info
            for task in tasks:
                self.put_task(task, view)
        info.set_node(node)
        self._attributes.put_node(node)
        self.mark_changed(~info.number)

    def remove_node(self, node_id: str) -> None:
        info = self._infos.pop(node_id, None)
        if info is not None:
            for task_id in list(info.claims):
                info.drop_claim(task_id)
            info.set_node(api.Node(id=node_id))
            del self._by_number[info.number]
            self._attributes.remove_node(node_id)
            self.mark_changed(~info.number)

    def rebuild_without(self, node_id: str) -> None:
        """Remove a node and rebuild the indexes, which an exception may have corrupted."""
        info = self._infos.pop(node_id, None)
        if info is None:
            return
        del self._by_number[info.number]
        self._attributes = AttributeIndex()
        for other in self:
            self._attributes.put_node(other.node)
        self.mark_changed(~info.number)

    def recount_service(self, service_id: str, tasks: Iterable[api.Task], view: View) -> list[str]:
        """Rebuild a service's reservations, which an exception may have left inconsistent.

        This scans every node. Return the ids of the nodes that had tasks of the service.
        """
        recounted = [info for info in self if service_id in info.tasks_of]
        for info in recounted:
            for task_id in [i for i, c in info.claims.items() if c.service_id == service_id]:
                info.drop_claim(task_id)
            self.mark_changed(info.number)
        for task in tasks:
            self.put_task(task, view)
        return [info.node.id for info in recounted]

    def put_task(self, task: api.Task, view: View, *, is_replaced: bool = False) -> bool:
        """Update a task's reservation. Return True if this may have freed room on its node.

        A task that is being replaced keeps its resources, but doesn't count for the spread.
        """
        info = self._infos.get(task.node_id)
        if info is None:
            return False
        claim = self._claim_of(task, view, is_replaced or task.outgoing)
        old = info.claims.get(task.id)
        if claim is old:
            return False
        info.drop_claim(task.id)
        if claim is not None:
            info.add_claim(task.id, claim)
            info.hold_generic(task.id, task.assigned_generic)
        self.mark_changed(info.number)
        return old is not None

    def remove_task(self, task: api.Task) -> bool:
        """Release a deleted task's reservation. Return True if it had one."""
        info = self._infos.get(task.node_id)
        if info is None or not info.drop_claim(task.id):
            return False
        self.mark_changed(info.number)
        return True

    def record_failure(self, task: api.Task) -> None:
        """Count a failed or rejected task against its node."""
        if has_failed(task):
            info = self._infos.get(task.node_id)
            if info is not None:
                # Use the leader's timestamp, because the node's clock may be wrong.
                key, at_ns = (task.service_id, task.revision), task.meta.updated_at_ns
                # If the node has blamed itself, further attempts there would be wasted.
                for _ in range(defaults.NODE_FAILURES_MAX if task.status.node_at_fault else 1):
                    info.record_failure(key, at_ns)
                self.mark_changed(info.number)

    def _claim_of(self, task: api.Task, view: View, is_replaced: bool) -> Claim | None:
        if not api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING:
            return None
        active = task.desired_state <= api.TASK_STATE_RUNNING
        if is_replaced:
            # The task may stay after all, so it still counts towards a limit of replicas per node.
            active = self.demand(view, task.service_id, task.revision).max_replicas_per_node > 0
        return self.claim_for(view, task.service_id, task.revision, active=active)


def list_nodes(view: View) -> NodeSet:
    """Return all nodes without their tasks, which would take long to count."""
    nodes = NodeSet()
    for node in view.nodes():
        nodes.put_node(node, (), view)
    return nodes


def count_nodes(view: View, only: Iterable[api.Node] | None = None) -> NodeSet:
    """Build the scheduler's view of all nodes or `only` some, skipping quarantined nodes."""
    nodes = NodeSet()
    for node in view.nodes() if only is None else only:
        if not node.HasField("quarantine"):
            nodes.put_node(node, view.tasks_of_node(node.id), view)
    return nodes
