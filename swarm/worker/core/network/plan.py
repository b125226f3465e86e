"""Work out which routes and nftables entries a node's router needs, incrementally."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Set
from itertools import chain, islice
from typing import NamedTuple, TypeVar

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.model.networks.networks import ip_of
from swarm.worker.core.network.facts import LOCAL_NETWORK, Fact, identify_fact, strip_prefix
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges, TaskRoute, update_rows
from swarm.worker.core.network.subsets import NodeRanking, SpareTasks
from swarm.worker.core.network.topology import LocalTask, Topology, is_routable, name_port

_Row = TypeVar("_Row")
_Planner = Callable[[str], Iterator[Fact]]
# A `Topology.plan_*` method and its argument. Each pair is recomputed independently.
_Part = tuple[_Planner, str]


class Changes(NamedTuple):
    """The routes and other kernel entries to remove from and add to the router."""

    removed: set[Fact]
    added: set[Fact]


class Plan:
    """The desired kernel state of a node's router, such as its routes and nftables entries.

    The state depends only on the current `topology`, regardless of the order of updates. Callers
    must treat `topology` as read-only.
    """

    def __init__(self, node_id: str, scale: Scale) -> None:
        self.topology = Topology(node_id, scale.balanced_tasks_max)
        self.spares = SpareTasks(self.topology.is_spare)
        self._scale = scale
        self._wanted = _CountedFacts()
        self._facts_by_part: dict[_Part, tuple[Fact, ...]] = {}
        # Record which addresses and IDs each part of the plan uses, so that an update recomputes
        # only the affected parts.
        self._parts_by_input: dict[str, set[_Part]] = {}
        self._dirty: set[_Part] = {(self.topology.plan_network, LOCAL_NETWORK.id)}
        # The topology has only the services with tasks. The others don't compete for a port.
        self._services_by_id: dict[str, api.IngressService] = {}
        self._task_count_by_service: Counter[str] = Counter()
        # The nodes with a ready task, and those of them that this node balances over.
        self._ready_nodes = NodeRanking(node_id)
        self._balanced_nodes = NodeRanking(node_id)

    @property
    def facts(self) -> Set[Fact]:
        """The kernel entries that the router should have. This is a live view, not a copy."""
        self._refresh_parts()
        return self._wanted.facts

    def take_changes(self) -> Changes:
        """Return the changes to the router's desired state since the last call."""
        self._refresh_parts()
        changes, self._wanted.changes = self._wanted.changes, Changes(set(), set())
        return changes

    def list_pinged_nodes(self) -> list[api.PeerNode]:
        """Return a limited number of remote nodes with ready tasks, first those that are in use."""
        others = (node_id for node_id in self._ready_nodes if node_id not in self._balanced_nodes)
        reachable = filter(self.topology.choose_device, chain(self._balanced_nodes, others))
        return [self.topology.nodes[key] for key in islice(reachable, self._scale.pinged_nodes_max)]

    def apply_changes(self, changes: RouteChanges) -> None:
        """Update the known nodes, networks, services and tasks."""
        known = self.topology
        for node_id, node in changes.nodes.items():
            self._store_row(known.nodes, node_id, node, known.plan_node)
        for network_id, network in changes.networks.items():
            self._store_row(known.networks, network_id, network, known.plan_network)
        update_rows(self._services_by_id, changes.services)
        rows = (*map(known.backends.get, changes.backends), *changes.backends.values())
        service_ids = {*changes.services, *(row.service_id for row in rows if row)}
        before = self._count_balanced_nodes(service_ids)
        for task_id, backend in changes.backends.items():
            self._store_backend(task_id, backend)
        after = self._count_balanced_nodes(service_ids)
        for node_id in before.keys() | after.keys():
            self._balanced_nodes.count_node(node_id, after[node_id] - before[node_id])
        for service_id in service_ids:
            has_tasks = service_id in self._task_count_by_service
            service = self._services_by_id.get(service_id) if has_tasks else None
            self._store_row(known.services, service_id, service, known.plan_service)

    def set_task(
        self,
        task_id: str,
        addresses: Iterable[api.NetworkAddress],
        host_ports: Iterable[api.PortConfig] = (),
        *,
        is_build: bool = False,
        is_leased: bool = False,
        is_sealed: bool = False,
    ) -> None:
        """Register a local task. Call this before its network interfaces are created."""
        task = LocalTask(tuple(addresses), tuple(host_ports), is_build, is_leased, is_sealed)
        self._store_row(self.topology.tasks, task_id, task, self.topology.plan_task)

    def remove_task(self, task_id: str) -> None:
        """Unregister a local task, which causes its network interfaces to be deleted."""
        self._store_row(self.topology.tasks, task_id, None, self.topology.plan_task)

    def set_leaving(self, addresses: Iterable[str]) -> None:
        """Set the addresses of stopping local tasks, which must not receive new connections."""
        leaving = frozenset(map(strip_prefix, addresses))
        for address in leaving ^ self.topology.leaving_addresses:
            self._dirty.add((self.topology.plan_leaving, address))
            self._mark_dependents(address)
        self.topology.leaving_addresses = leaving

    def set_silent_nodes(self, node_ids: Iterable[str]) -> None:
        """Set which nodes are not responding to pings, so that load balancing avoids them."""
        silent = frozenset(node_ids)
        for node_id in silent ^ self.topology.silent_node_ids:
            self._mark_dependents(node_id)
        self.topology.silent_node_ids = silent

    def add_grpc_ports(self, ports: Iterable[int]) -> None:
        """Register the ports on which swarmd and its agent serve mutual TLS."""
        self._dirty.update((self.topology.plan_grpc_port, str(port)) for port in ports)

    def set_machine_ports(self, ports: frozenset[Published]) -> None:
        """Set the ports that programs of the machine use, and that services therefore don't get."""
        known = self.topology
        for port in ports ^ known.machine_ports:
            users = known.users_by_port.get(name_port(port), ())
            self._dirty.update((known.plan_service, row_id) for row_id, _ in users)
        known.machine_ports = ports

    def _count_balanced_nodes(self, service_ids: Iterable[str]) -> Counter[str]:
        """Count the nodes of the tasks that these services use while all nodes answer."""
        ready, limit = self.topology.ready_by_service, self._scale.balanced_tasks_max
        return Counter(
            task.node_id for key in service_ids for task in ready.list_tasks(key)[:limit]
        )

    def _store_backend(self, task_id: str, backend: TaskRoute | None) -> None:
        known = self.topology
        old = known.backends.get(task_id)
        for index in (known.ready_by_service, known.ready_by_network, known.starting_by_hostname):
            index.replace_task(old, backend)
        self.spares.replace_task(old, backend)
        if old is not None:
            self._mark_balancing(old)
            self._count_backend(old, -1)
        if backend is not None:
            self._count_backend(backend, +1)
        self._store_row(known.backends, task_id, backend, known.plan_backend)

    def _count_backend(self, backend: TaskRoute, difference: int) -> None:
        if backend.ready:
            self._ready_nodes.count_node(backend.node_id, difference)
        self._task_count_by_service[backend.service_id] += difference
        if not self._task_count_by_service[backend.service_id]:
            del self._task_count_by_service[backend.service_id]

    def _mark_balancing(self, backend: TaskRoute) -> None:
        """Note that a task may have become usable or unusable."""
        self._dirty.add((self.topology.plan_service, backend.service_id))
        self.spares.recheck_task(backend)

    def _store_row(
        self, rows: dict[str, _Row], row_id: str, row: _Row | None, planner: _Planner
    ) -> None:
        """Store or delete a node, network, service or task, and mark its dependents as dirty."""
        old, part = rows.get(row_id), (planner, row_id)
        if old == row:
            return
        self._index_ports(row_id, old, row)
        self._index_inputs(part, set(self._list_inputs(old)), set(self._list_inputs(row)))
        update_rows(rows, {row_id: row})
        self._dirty.add(part)
        self._mark_dependents(row_id)

    def _list_inputs(self, row: object) -> Iterator[str]:
        """Yield the IDs, addresses and ports that affect the routes for a node, task or service."""
        own_id = self.topology.node_id
        yield from (name_port(port) for port, _ in _list_routable_ports(row))
        if isinstance(row, api.PeerNode):
            yield own_id
        elif isinstance(row, LocalTask):
            yield from (ip_of(link) for link in row.addresses)
        elif isinstance(row, TaskRoute):
            yield from (own_id, row.node_id, *(link.network_id for link in row.links))
            if row.node_id == own_id:
                yield from (row.task_id, *(link.ip for link in row.links))

    def _index_ports(self, row_id: str, old: object, new: object) -> None:
        """Update `users_by_port` for a changed service or task, and mark dependents as dirty."""
        users = self.topology.users_by_port
        before, after = (
            {(name_port(port), target) for port, target in _list_routable_ports(row)}
            for row in (old, new)
        )
        for name, target in before ^ after:
            users[name] = users.get(name, set()) ^ {(row_id, target)}
            if not users[name]:
                del users[name]
            self._mark_dependents(name)

    def _index_inputs(self, part: _Part, old: set[str], new: set[str]) -> None:
        for name in new - old:
            self._parts_by_input.setdefault(name, set()).add(part)
        for name in old - new:
            self._parts_by_input[name].remove(part)
            if not self._parts_by_input[name]:
                del self._parts_by_input[name]

    def _mark_dependents(self, name: str) -> None:
        self._dirty.update(self._parts_by_input.get(name, ()))

    def _refresh_parts(self) -> None:
        known = self.topology
        for task_id in [row_id for planner, row_id in self._dirty if planner == known.plan_backend]:
            if backend := known.backends.get(task_id):
                self._mark_balancing(backend)
        dirty, self._dirty = self._dirty, set()
        for part in dirty:
            planner, row_id = part
            old, new = set(self._facts_by_part.pop(part, ())), set(planner(row_id))
            for fact in old - new:
                self._wanted.count_fact(fact, -1)
            for fact in new - old:
                self._wanted.count_fact(fact, +1)
            if new:
                self._facts_by_part[part] = tuple(new)


def _list_routable_ports(row: object) -> list[tuple[Published, int]]:
    """Return the ports of a task or service that the router can serve, with their target ports."""
    if not isinstance(row, LocalTask | api.IngressService):
        return []
    ports = row.host_ports if isinstance(row, LocalTask) else row.ports
    pairs = ((Published.of(port), port.target_port) for port in ports)
    return [(published, target) for published, target in pairs if is_routable(published)]


class _CountedFacts:
    """A reference-counted set of the kernel entries that the router needs.

    Entries can conflict. For example, a stale local task and a new remote task may have the same
    address, but the kernel holds only one route to it. The entry whose `repr` sorts last wins,
    which in this case is the route to the remote task.
    """

    def __init__(self) -> None:
        self.facts: set[Fact] = set()
        self.changes = Changes(set(), set())
        self._winner_by_key: dict[Hashable, Fact] = {}
        # Most entries are wanted only once. To save memory, only the others are counted.
        self._counts_by_key: dict[Hashable, dict[Fact, int]] = {}

    def count_fact(self, fact: Fact, difference: int) -> None:
        """Adjust the reference count of a kernel entry by `difference`."""
        key = identify_fact(fact)
        old = self._winner_by_key.pop(key, None)
        counts = self._counts_by_key.pop(key, None) or ({old: 1} if old else {})
        if count := counts.pop(fact, 0) + difference:
            counts[fact] = count
        if sum(counts.values()) > 1:
            self._counts_by_key[key] = counts
        new = _choose_winner(counts)
        if old is not None:
            self.facts.remove(old)
            _record_change(old, self.changes.removed, opposite=self.changes.added)
        if new is not None:
            self._winner_by_key[key] = new
            self.facts.add(new)
            _record_change(new, self.changes.added, opposite=self.changes.removed)


def _choose_winner(candidates: dict[Fact, int]) -> Fact | None:
    return max(candidates, key=repr) if len(candidates) > 1 else next(iter(candidates), None)


def _record_change(fact: Fact, changed: set[Fact], *, opposite: set[Fact]) -> None:
    if fact in opposite:
        opposite.remove(fact)
    else:
        changed.add(fact)
