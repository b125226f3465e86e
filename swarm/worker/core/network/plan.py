"""Work out which routes and nftables entries a node's router needs, incrementally."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Set
from typing import NamedTuple, TypeVar

from swarm import api
from swarm.model.networks import ip_of
from swarm.worker.core.network.facts import LOCAL_NETWORK, Fact, identify_fact, strip_prefix
from swarm.worker.core.network.reservations import Published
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

    def __init__(self, node_id: str) -> None:
        self.topology = Topology(node_id)
        self._wanted = _CountedFacts()
        self._facts_by_part: dict[_Part, set[Fact]] = {}
        # Record which addresses and IDs each part of the plan uses, so that an update recomputes
        # only the affected parts.
        self._inputs_by_part: dict[_Part, set[str]] = {}
        self._parts_by_input: dict[str, set[_Part]] = {}
        self._dirty: set[_Part] = {(self.topology.plan_network, LOCAL_NETWORK.id)}
        self._ready_tasks_by_node: Counter[str] = Counter()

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

    def list_balanced_nodes(self) -> list[api.PeerNode]:
        """Return the remote nodes to which this node's router can load-balance connections."""
        return [
            self.topology.nodes[node_id]
            for node_id in sorted(self._ready_tasks_by_node)
            if self.topology.choose_device(node_id)
        ]

    def apply_assignments(self, assignments: api.Assignments) -> None:
        """Update the known nodes, networks and services from a manager's message."""
        known, complete = self.topology, assignments.complete
        nodes = {node.node_id: node for node in assignments.nodes}
        for node_id in {*nodes, *(known.nodes if complete else assignments.removed_node_ids)}:
            self._store_row(known.nodes, node_id, nodes.get(node_id), known.plan_node)
        networks = {network.id: network for network in assignments.networks}
        removed = known.networks if complete else assignments.removed_network_ids
        for network_id in {*networks, *removed}:
            network = networks.get(network_id)
            self._store_row(known.networks, network_id, network, known.plan_network)
        services = {service.service_id: service for service in assignments.ingress}
        for service_id in {*services, *(known.services if complete else ())}:
            self._store_service(service_id, services.get(service_id))

    def set_task(
        self,
        task_id: str,
        addresses: Iterable[api.NetworkAddress],
        host_ports: Iterable[api.PortConfig] = (),
        *,
        is_build: bool = False,
    ) -> None:
        """Register a local task. Call this before its network interfaces are created."""
        task = LocalTask(tuple(addresses), tuple(host_ports), is_build)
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

    def _store_service(self, service_id: str, service: api.IngressService | None) -> None:
        known = self.topology
        if service is not None and not service.backends:
            service = None  # Treat a service without tasks as removed, since it needs no routes.
        self._ready_tasks_by_node.update(_list_ready_node_ids(service))
        for node_id in _list_ready_node_ids(known.services.get(service_id)):
            self._ready_tasks_by_node[node_id] -= 1
            if not self._ready_tasks_by_node[node_id]:
                del self._ready_tasks_by_node[node_id]
        self._store_row(known.services, service_id, service, known.plan_service)

    def _store_row(
        self, rows: dict[str, _Row], row_id: str, row: _Row | None, planner: _Planner
    ) -> None:
        """Store or delete a node, network, service or task, and mark its dependents as dirty."""
        if rows.get(row_id) == row:
            return
        self._index_ports(row_id, rows.get(row_id), row)
        if row is None:
            del rows[row_id]
        else:
            rows[row_id] = row
        self._index_inputs((planner, row_id), set(self._list_inputs(row)))
        self._dirty.add((planner, row_id))
        self._mark_dependents(row_id)

    def _list_inputs(self, row: object) -> Iterator[str]:
        """Yield the IDs, addresses and ports that affect the routes for a node, task or service."""
        own_id = self.topology.node_id
        yield from (name_port(port) for port, _ in _list_routable_ports(row))
        if isinstance(row, api.PeerNode):
            yield own_id
        elif isinstance(row, LocalTask):
            yield from (ip_of(link) for link in row.addresses)
        elif isinstance(row, api.IngressService):
            yield own_id
            for backend in row.backends:
                yield backend.node_id
                yield from (link.network_id for link in backend.addresses)
                if backend.node_id == own_id:
                    yield backend.task_id
                    yield from (ip_of(link) for link in backend.addresses)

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

    def _index_inputs(self, part: _Part, inputs: set[str]) -> None:
        old = self._inputs_by_part.pop(part, set())
        for name in inputs - old:
            self._parts_by_input.setdefault(name, set()).add(part)
        for name in old - inputs:
            self._parts_by_input[name].remove(part)
            if not self._parts_by_input[name]:
                del self._parts_by_input[name]
        if inputs:
            self._inputs_by_part[part] = inputs

    def _mark_dependents(self, name: str) -> None:
        self._dirty.update(self._parts_by_input.get(name, ()))

    def _refresh_parts(self) -> None:
        dirty, self._dirty = self._dirty, set()
        for part in dirty:
            planner, row_id = part
            old, new = self._facts_by_part.pop(part, set()), set(planner(row_id))
            for fact in old - new:
                self._wanted.count_fact(fact, -1)
            for fact in new - old:
                self._wanted.count_fact(fact, +1)
            if new:
                self._facts_by_part[part] = new


def _list_routable_ports(row: object) -> list[tuple[Published, int]]:
    """Return the ports of a task or service that the router can serve, with their target ports."""
    if not isinstance(row, LocalTask | api.IngressService):
        return []
    ports = row.host_ports if isinstance(row, LocalTask) else row.ports
    pairs = ((Published.of(port), port.target_port) for port in ports)
    return [(published, target) for published, target in pairs if is_routable(published)]


def _list_ready_node_ids(service: api.IngressService | None) -> list[str]:
    return [backend.node_id for backend in service.backends if backend.ready] if service else []


class _CountedFacts:
    """A reference-counted set of the kernel entries that the router needs.

    Entries can conflict. For example, a stale local task and a new remote task may have the same
    address, but the kernel holds only one route to it. The entry whose `repr` sorts last wins,
    which in this case is the route to the remote task.
    """

    def __init__(self) -> None:
        self.facts: set[Fact] = set()
        self.changes = Changes(set(), set())
        self._counts_by_key: dict[Hashable, dict[Fact, int]] = {}

    def count_fact(self, fact: Fact, difference: int) -> None:
        """Adjust the reference count of a kernel entry by `difference`."""
        key = identify_fact(fact)
        counts = self._counts_by_key.setdefault(key, {})
        old = _choose_winner(counts)
        if count := counts.pop(fact, 0) + difference:
            counts[fact] = count
        elif not counts:
            del self._counts_by_key[key]
        new = _choose_winner(counts)
        if old is not None:
            self.facts.remove(old)
            _record_change(old, self.changes.removed, opposite=self.changes.added)
        if new is not None:
            self.facts.add(new)
            _record_change(new, self.changes.added, opposite=self.changes.removed)


def _choose_winner(rivals: dict[Fact, int]) -> Fact | None:
    return max(rivals, key=repr) if len(rivals) > 1 else next(iter(rivals), None)


def _record_change(fact: Fact, changed: set[Fact], *, opposite: set[Fact]) -> None:
    if fact in opposite:
        opposite.remove(fact)
    else:
        changed.add(fact)
