"""Derive routes and nftables entries from the cluster's nodes, networks, services and tasks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.model.networks.networks import gateway_of, has_networks, ip_of, parse_subnet
from swarm.model.networks.ports import format_port_range
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import (
    Chain,
    Element,
    Fact,
    Forward,
    Neighbour,
    Peer,
    Port,
    Route,
    Rule,
)
from swarm.worker.core.network.names import list_service_names
from swarm.worker.core.network.reservations import PROTOCOL_NAMES, Published
from swarm.worker.core.network.routes import Link, TaskRoute
from swarm.worker.core.network.rules import name_home_chain, name_network_chain
from swarm.worker.core.network.subsets import TaskIndex, list_preferred_tasks, take_first_tasks

# Shorter ranges get entries for each port, because the kernel finds and changes those faster.
RANGE_SPAN_MIN = 16


@dataclass(frozen=True)
class LocalTask:
    """A local task's addresses. Its `host_ports` are forwarded to the primary address."""

    addresses: Sequence[api.NetworkAddress]
    host_ports: Sequence[api.PortConfig] = ()
    is_build: bool = False
    is_leased: bool = False
    # The task opens no connection to the outside, whatever its links' networks allow.
    is_sealed: bool = False


class Topology:
    """One node's view of the cluster, from which its router configuration is derived."""

    def __init__(self, node_id: str, balanced_tasks_max: int) -> None:
        self.node_id = node_id
        self.balanced_tasks_max = balanced_tasks_max
        self.nodes: dict[str, api.PeerNode] = {}
        self.networks: dict[str, api.Network] = {}
        self.services: dict[str, api.IngressService] = {}
        self.backends: dict[str, TaskRoute] = {}
        # These indexes of `backends` have keys that start with the service's ID.
        self.ready_by_service = TaskIndex(lambda task: [task.service_id] if task.ready else [])
        self.ready_by_network = TaskIndex(
            lambda task: [(task.service_id, link.network_id) for link in task.links if task.ready]
        )
        self.starting_by_hostname = TaskIndex(
            lambda task: [(task.service_id, task.hostname)] if task.is_starting else []
        )
        self.tasks: dict[str, LocalTask] = {}
        self.leaving_addresses = frozenset[str]()
        self.silent_node_ids = frozenset[str]()
        # Programs of the machine use these ports, so the router must not take their traffic.
        self.machine_ports = frozenset[Published]()
        # Maps each published port to the (service or task ID, target port) pairs that use it.
        self.users_by_port: dict[str, set[tuple[str, int]]] = {}

    def choose_device(self, node_id: str) -> str | None:
        """Return the network device used to reach another node, or None if it is unreachable."""
        own, other = self.nodes.get(self.node_id), self.nodes.get(node_id)
        if own is None or other is None or own is other:
            return None
        if not (_has_router(own) and _has_router(other)):
            return None
        here, there = own.data_path, other.data_path
        if here.machine == there.machine:
            return facts.LAN
        if not (here.wireguard_key and there.wireguard_key):
            return None  # A node reports its own key, and may have left it out.
        # An IPv4 host can't reach an IPv6 host.
        return facts.VXLAN if (":" in here.address) == (":" in there.address) else None

    def plan_node(self, node_id: str) -> Iterator[Fact]:
        """Yield the routes and other kernel entries needed to exchange traffic with a node."""
        node = self.nodes.get(node_id)
        if node is None or node_id == self.node_id:
            return
        for address in filter(None, (node.address, node.data_path.address)):
            yield Element("machines6" if ":" in address else "machines", (address,))
        device = self.choose_device(node_id)
        if device is None:
            return
        mark, table = facts.node_mark(node.number), facts.node_table(node.number)
        yield from _plan_tunnel(node, device)
        yield self._build_route(f"{facts.inner_address(node.number)}/32", node, device)
        yield self._build_route("0.0.0.0/0", node, device, table)
        yield Rule(mark, table)
        yield Element("nodes", (facts.node_mac(node.number),), (mark,))

    def plan_grpc_port(self, port: str) -> Iterator[Fact]:
        """Yield the entry that limits the rate of new connections to one of the node's ports."""
        yield Element("grpc_ports", (int(port),))

    def plan_network(self, network_id: str) -> Iterator[Fact]:
        """Yield the route and nftables entries that isolate a network from other networks."""
        if network_id == facts.LOCAL_NETWORK.id:
            yield from _plan_subnet(facts.LOCAL_NETWORK)
            yield from _plan_subnet(facts.SPARE_LOCAL_NETWORK)
        elif network := self.networks.get(network_id):
            yield from _plan_subnet(network)

    def plan_task(self, task_id: str) -> Iterator[Fact]:
        """Yield the kernel entries for a local task's interfaces and host-mode ports."""
        task = self.tasks.get(task_id)
        if task is None:
            return
        for link in task.addresses:
            device, address = facts.link_device(task_id, link.network_id), ip_of(link)
            yield Port(device)
            yield Route(f"{address}/32", "", device)
            if not task.is_leased:
                yield Element("own", (device, address))
            yield Element("selves", (address, address))
            if task.is_sealed:
                yield Element("sealed", (device,))
            if task.is_build:
                yield Element("builds", (address,))
            home = name_home_chain(str(parse_subnet(link.address)))
            yield Chain(home)
            yield Element("homes", (address,), (f"jump {home}",))
            if link.primary and address not in self.leaving_addresses:
                yield from self._plan_ports(task.host_ports, [address])

    def plan_leaving(self, address: str) -> Iterator[Fact]:
        """Yield an nftables entry that blocks new connections if the address is being drained."""
        if address in self.leaving_addresses:
            yield Element("leaving", (address,))

    def plan_backend(self, task_id: str) -> Iterator[Fact]:
        """Yield the routes to a task on another node."""
        backend = self.backends.get(task_id)
        if backend and (device := self.choose_device(backend.node_id)):
            for link in backend.list_links(self.networks):
                yield self._build_route(f"{link.ip}/32", self.nodes[backend.node_id], device)

    def plan_service(self, service_id: str) -> Iterator[Fact]:
        """Yield the load-balancing entries for a service's virtual addresses and ports."""
        service = self.services.get(service_id)
        if service is None:
            return
        for virtual in service.addresses:
            network_id = virtual.network_id
            ready = self.ready_by_network.list_tasks((service_id, network_id))
            targets = self._choose_targets(ready, network_id) or self._choose_targets(
                self._list_starting_namesakes(service), network_id
            )
            yield from _plan_virtual_address(ip_of(virtual), targets)
        ready = self.ready_by_service.list_tasks(service_id)
        if service.domain_ports:
            yield from self._plan_domain_address(service, ready)
        if not service.ports:
            return
        preferred = list_preferred_tasks(service, ready, self.node_id)
        backends = self._choose_backends(preferred) or self._choose_backends(ready)
        targets = self._list_entrances(backends)
        # Let the kernel balance the load if it can reach every task. Otherwise use the proxy.
        if targets and len(targets) == len(backends):
            ports = (port for port in service.ports if Published.of(port) not in self.machine_ports)
            yield from self._plan_ports(ports, targets)

    def is_spare(self, backend: TaskRoute) -> bool:
        """Return True if the task can take connections, and its service has more than we need."""
        ready = self.ready_by_service.list_tasks(backend.service_id)
        is_usable = backend.ready and not (self._has_left(backend) or self._is_silent(backend))
        return is_usable and len(ready) > self.balanced_tasks_max

    def _plan_domain_address(
        self, service: api.IngressService, ready: Sequence[TaskRoute]
    ) -> Iterator[Fact]:
        """Yield the entries that lead from the proxy to a service's tasks, first to near ones."""
        chosen = self._choose_backends(one for one in ready if self._list_entrances([one]))
        if not (targets := sorted(self._list_entrances(chosen))):
            return
        near = self._list_entrances(one for one in chosen if one.node_id == self.node_id)
        if not service.domain_prefers_same_node or len(near) == len(targets):
            near = []
        address = ip_of(service.domain_address)
        chain = f"site_{address}_{len(near)}_of_{len(targets)}"
        yield Chain(chain)
        for port in service.domain_ports:
            yield Element("domain_ports", (address, port), (f"goto {chain}",))
        for slot, target in enumerate(sorted(targets, key=lambda one: one not in near)):
            yield Element("slots", (address, slot), (target,))

    def _plan_ports(self, ports: Iterable[api.PortConfig], targets: list[str]) -> Iterator[Fact]:
        """Yield the entries for published ports. A range lists its tasks only once."""
        unshifted: list[api.PortConfig] = []
        for port in ports:
            # The kernel can't shift the ports of a range, and refuses ranges that overlap.
            if port.published_port == port.target_port and self._count_users(port) == 1:
                unshifted.append(port)
            else:
                yield from self._plan_port(port, targets)
        for run in _list_runs(port for port in unshifted if is_routable(Published.of(port))):
            if run[-1].published_port - run[0].published_port >= max(RANGE_SPAN_MIN, len(targets)):
                yield from _plan_range(run, targets)
            else:
                for port in run:
                    yield from self._plan_port(port, targets)

    def _count_users(self, port: api.PortConfig) -> int:
        return len(self.users_by_port.get(name_port(Published.of(port)), ()))

    def _plan_port(self, port: api.PortConfig, targets: list[str]) -> Iterator[Fact]:
        # After DNAT, the router can't tell which host IP a client connected to. So if a port number
        # has different backends on different IPs, the userspace proxy handles it instead.
        is_shared = self._count_users(port) > 1
        if not is_routable(Published.of(port)) or (port.host_ip and is_shared):
            return
        key = (PROTOCOL_NAMES[port.protocol], port.published_port)
        yield Chain(f"port_of_{len(targets)}")
        yield _plan_entrance(port)
        yield Element("ports", key, (f"goto port_of_{len(targets)}",))
        for slot, target in enumerate(sorted(targets)):
            yield Element("port_slots", (*key, slot), (target, port.target_port))

    def _list_starting_namesakes(self, service: api.IngressService) -> Iterator[TaskRoute]:
        for name in list_service_names(service):
            yield from self.starting_by_hostname.list_tasks((service.service_id, name))

    def _choose_targets(self, backends: Iterable[TaskRoute], network_id: str) -> list[str]:
        """Return the addresses among which a virtual address on this network is balanced."""
        reachable = (
            backend
            for backend in backends
            if any(self._has_route(backend, link) for link in backend.list_links([network_id]))
        )
        chosen = self._choose_backends(reachable)
        return [link.ip for backend in chosen for link in backend.list_links([network_id])]

    def _choose_backends(self, backends: Iterable[TaskRoute]) -> list[TaskRoute]:
        """Return the first tasks that haven't left, skipping those on silent nodes if possible."""
        present = (each for each in backends if not self._has_left(each))
        answering, silent = take_first_tasks(present, self._is_silent, self.balanced_tasks_max)
        return answering or silent

    def _is_silent(self, backend: TaskRoute) -> bool:
        return backend.node_id in self.silent_node_ids

    def _has_left(self, backend: TaskRoute) -> bool:
        """Return True if the backend is a local task that is stopping or has already exited."""
        return backend.node_id == self.node_id and any(
            backend.task_id not in self.tasks or link.ip in self.leaving_addresses
            for link in backend.list_links(self.networks)
        )

    def _has_route(self, backend: TaskRoute, link: Link) -> bool:
        if link.network_id not in self.networks:
            return False
        if backend.node_id != self.node_id:
            return self.choose_device(backend.node_id) is not None
        return link in map(Link.of, self.tasks.get(backend.task_id, LocalTask(())).addresses)

    def _list_entrances(self, backends: Iterable[TaskRoute]) -> list[str]:
        """Return the tasks' reachable primary addresses, which published ports and domains use."""
        return [
            link.ip
            for backend in backends
            for link in backend.links
            if link.primary and self._has_route(backend, link)
        ]

    def _build_route(
        self, destination: str, node: api.PeerNode, device: str, table: int = facts.MAIN_TABLE
    ) -> Route:
        """Return a route via another node, using the smaller of the two nodes' MTUs."""
        mtu = facts.overlay_mtu(min(self.nodes[self.node_id].data_path.mtu, node.data_path.mtu))
        return Route(destination, facts.inner_address(node.number), device, table, mtu)


def name_port(port: Published) -> str:
    """Return the key of a published port in `Topology.users_by_port`."""
    return f"{port.port}/{port.protocol}"


def is_routable(port: Published) -> bool:
    """Return True if the router can forward traffic for the published port.

    Ports on a loopback or IPv6 address must go through the userspace proxy instead.
    """
    return not port.host.startswith("127.") and ":" not in port.host


def _has_router(node: api.PeerNode) -> bool:
    return bool(node.number) and has_networks(node.data_path)


def _plan_subnet(network: api.Network) -> Iterator[Fact]:
    chain = name_network_chain(network)
    yield Chain(chain)
    yield Route(network.subnet, "", facts.VOID)
    yield Element("nets", (network.subnet,), (f"jump {chain}",))
    yield Element("subnets", (network.subnet,))
    yield Element("on_link", (network.subnet,))
    yield Element("gateways", (gateway_of(network, network.subnet),))


def _plan_tunnel(node: api.PeerNode, device: str) -> Iterator[Fact]:
    """Yield the ARP, VXLAN and WireGuard entries needed to reach a node through `device`."""
    mac, path = facts.node_mac(node.number), node.data_path
    yield Neighbour(facts.inner_address(node.number), mac, device)
    if device == facts.VXLAN:
        address = facts.wireguard_address(node.number)
        yield Forward(mac, address, node.number, device)
        yield Peer(path.wireguard_key, (path.address, path.port), address)


def _list_runs(ports: Iterable[api.PortConfig]) -> list[list[api.PortConfig]]:
    """Sort ports into runs without gaps. A number repeats if it is published on two addresses."""
    runs: list[list[api.PortConfig]] = []
    for port in sorted(ports, key=lambda port: (port.protocol, port.published_port)):
        last = runs[-1][-1] if runs else None
        if (
            last
            and last.protocol == port.protocol
            and port.published_port <= last.published_port + 1
        ):
            runs[-1].append(port)
        else:
            runs.append([port])
    return runs


def _plan_entrance(port: api.PortConfig) -> Element:
    """Return the entry that makes the host send a port's packets to the router."""
    key = (PROTOCOL_NAMES[port.protocol], port.published_port)
    if port.host_ip:
        return Element("published_at", (*key, port.host_ip))
    return Element("published", key)


def _plan_range(run: list[api.PortConfig], targets: list[str]) -> Iterator[Fact]:
    """Yield the entries for consecutive ports. There must be at least as many ports as targets."""
    protocol, first = PROTOCOL_NAMES[run[0].protocol], run[0].published_port
    chain = f"range_{first}_of_{len(targets)}"
    yield Chain(chain)
    yield from map(_plan_entrance, run)
    numbers = format_port_range(first, run[-1].published_port)
    yield Element(f"{protocol}_ranges", (numbers,), (f"goto {chain}",))
    for slot, target in enumerate(sorted(targets), first):
        yield Element("range_slots", (protocol, slot), (target,))


def _plan_virtual_address(address: str, targets: list[str]) -> Iterator[Fact]:
    if not targets:
        return
    chain = f"of_{len(targets)}"
    yield Chain(chain)
    yield Element("vips", (address,), (f"goto {chain}",))
    # Sort the backends so that their indexes are stable across agent restarts and leader changes.
    for slot, target in enumerate(sorted(targets)):
        yield Element("slots", (address, slot), (target,))
