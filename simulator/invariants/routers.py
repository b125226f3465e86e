"""Invariants for each node's routes and nftables entries, at a task's start and at rest."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import product
from typing import NamedTuple

from simulator.invariants.networks import ONE_OWNER
from simulator.invariants.walk import (
    OUTSIDE_ADDRESS,
    Outcome,
    RouterFacts,
    Routers,
    is_detour_refused,
    walk_from_outside,
    walk_from_task,
)
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from simulator.world.machine import ADDRESSES
from simulator.world.routers import Router
from swarm import api
from swarm.manager.core.store import Store
from swarm.model.networks.networks import (
    LOCAL_SUBNET,
    LOCALHOST,
    SPARE_LOCAL_SUBNET,
    addresses_of,
    ip_of,
)
from swarm.model.networks.proxy import PROXY_NETWORK
from swarm.model.services.settings import PORTS_PREFER_SAME_NODE
from swarm.model.services.tasks import is_terminal
from swarm.model.services.updates import has_canary
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import Element, Route, link_device, strip_prefix
from swarm.worker.core.network.reservations import Published
from swarm.worker.runtime.driver import TaskRun

PROXY_REACHES = "the proxy reaches the tasks that serve a domain"
NEAR_FIRST = "the proxy prefers the tasks on its node, unless the service has a canary"
ONE_PORT = "a domain opens only its port, and only to the proxy"
# Simulated users give some of these ports to domains. The walk takes 0 for all other packets.
_TRIED_PORTS = (0, 80, 81, 82)


def check_start(router: Router, run: TaskRun, lost_node_ids: Collection[str]) -> None:
    """Check that a starting container can send packets and has a unique IP address."""
    cluster, name = router.machine.cluster, f"task {short_id(run.task_id)} on {router.machine.name}"
    for network, can_send in zip(run.networks, router.list_sending(run), strict=True):
        address = strip_prefix(network.address)
        # A lease may end while the task starts.
        is_leased = (link_device(run.task_id, network.network_id), address) in router.end_by_link
        if router.damaged_at is None and not (can_send or is_leased):
            raise Violation("a task starts after its router is ready", name)
        for other in _list_links(cluster):
            if other.address != address or other.task_id == run.task_id:
                continue
            if network.network_id == facts.LOCAL_NETWORK.id:
                is_allowed = other.node_id != router.machine.name
            else:
                is_allowed = other.node_id in lost_node_ids or router.machine.name in lost_node_ids
            if not is_allowed:
                raise Violation(ONE_OWNER, f"{name} starts with the address of {other}")


class _Link(NamedTuple):
    """A network interface of a running container."""

    node_id: str
    task_id: str
    network_id: str
    address: str
    primary: bool

    def __str__(self) -> str:
        return f"task {short_id(self.task_id)} ({self.address} on {self.node_id})"

    @property
    def arrival(self) -> Outcome:
        """The expected result of tracing a packet that is delivered to this interface."""
        return Outcome(self.node_id, link_device(self.task_id, self.network_id), self.address)


def _list_links(cluster: Cluster, *, with_unstarted: bool = False) -> list[_Link]:
    """Return the interfaces of running containers, and optionally of those that wait to start."""
    return [
        _Link(name, task_id, network.network_id, strip_prefix(network.address), network.primary)
        for name, machine in cluster.machines.items()
        for task_id in (
            *machine.containers.running_ids(),
            *(machine.containers.unstarted_ids() if with_unstarted else ()),
        )
        for network in machine.containers.by_task[task_id].run.networks
    ]


def find_routing_problems(cluster: Cluster, store: Store) -> Iterator[str]:
    """Yield a message for each routing error that remains after the cluster has converged."""
    routers = index_routers(cluster)
    links = _list_links(cluster)
    for name, machine in cluster.machines.items():
        for task in filter(None, map(store.task, machine.containers.running_ids())):
            yield from _check_connections(task, store)
            for address in (one.address for one in task.connections):
                links.append(_Link(name, task.id, address.network_id, ip_of(address), False))
    for name, machine in cluster.machines.items():
        router, core = machine.router, machine.agent.core
        assert core is not None, "all agents run in a converged cluster"
        # A container gets its interfaces when it starts, which may be never if it is quarantined.
        future_devices = {
            link_device(task_id, network.network_id)
            for task_id in machine.containers.unstarted_ids()
            for network in (
                *machine.containers.by_task[task_id].run.networks,
                *(one.address for one in (store.task(task_id) or api.Task()).connections),
            )
        }
        for fact in sorted(router.facts ^ set(core.network.plan.facts), key=repr):
            if not (isinstance(fact, facts.Port | Route) and fact.device in future_devices):
                yield f"the plan and the kernel of {name} differ in {fact}"
    yield from _find_leftovers(routers, _list_links(cluster, with_unstarted=True), store)
    for link in links:
        yield from _walk_to_tasks(routers, link, links, store)
    limit = cluster.scenario.scale.balanced_tasks_max
    for service in store.services():
        backends = _list_backends(cluster, service, links, store)
        yield from _walk_to_service(routers, service, backends, links, store, limit)


def index_routers(cluster: Cluster) -> Routers:
    routers: dict[str, RouterFacts] = {}
    for name, machine in cluster.machines.items():
        router = machine.router
        node = api.PeerNode(
            node_id=name, hostname=name, number=router.node_number, data_path=router.data_path
        )
        routers[name] = RouterFacts(node, router.facts | router.list_leased(), router.machine_ports)
    return routers


def check_domains(cluster: Cluster) -> None:
    """Check what each task reaches at each domain's address, after the cluster has converged."""
    leader = cluster.leader()
    assert leader is not None, "the cluster is at rest"
    store, routers, links = leader.store, index_routers(cluster), _list_links(cluster)
    network = store.get_by_name(api.Network, PROXY_NETWORK) or api.Network()
    for service in store.services():
        if not (ports := {domain.port for domain in store.current_spec(service.id).domains}):
            continue
        (address,) = (ip_of(one) for one in service.addresses if one.network_id == network.id)
        # After an unfinished update, the old tasks may listen on another port.
        stable = store.spec(service.id, service.stable_revision) or api.ServiceSpec()
        ports |= {domain.port for domain in stable.domains}
        backends = _list_backends(cluster, service, links, store)
        tasks = [link.arrival for link in backends if _is_entrance(link, store)]
        for source, port in product(links, _TRIED_PORTS):
            found = walk_from_task(routers, source.node_id, source.address, address, port)
            detail = f"packets from {source} to port {port} of {service.name} end as {found}"
            arrived = [one for one in found if one.device.startswith(facts.LINK_PREFIX)]
            if not (tasks and source.network_id == network.id and port in ports):
                if arrived:
                    raise Violation(ONE_PORT, detail)
            elif not _is_balanced(found, tasks, cluster.scenario.scale.balanced_tasks_max):
                raise Violation(PROXY_REACHES, detail)
            else:
                near = [one for one in found if one.node_id == source.node_id]
                preferred = found[: routers[source.node_id].count_preferred(address, port)]
                if preferred != ([] if has_canary(service) or near == found else near):
                    raise Violation(NEAR_FIRST, detail)


def _is_entrance(link: _Link, store: Store) -> bool:
    """Return True if the proxy must reach the interface. A task may be older than the domain."""
    task, network = store.task(link.task_id) or api.Task(), store.get(api.Network, link.network_id)
    spec = store.spec(task.service_id, task.revision) or api.ServiceSpec()
    return link.primary and bool(spec.domains or network)


def _list_backends(
    cluster: Cluster, service: api.Service, links: list[_Link], store: Store
) -> list[_Link]:
    """Return the interfaces of the service's healthy containers, or of all if none is healthy."""
    task_ids = {task.id for task in store.tasks_of_service(service.id)}
    running = [link for link in links if link.task_id in task_ids]
    unhealthy_ids = {
        task_id
        for machine in cluster.machines.values()
        for task_id, container in machine.containers.find_advisory().items()
        if not container.is_healthy
    }
    return [link for link in running if link.task_id not in unhealthy_ids] or running


def _check_connections(task: api.Task, store: Store) -> Iterator[str]:
    """Report a running task that lacks a network of `network connect`, or has kept one."""
    service = store.service(task.service_id) or api.Service()
    asked = {
        one.network_id for one in service.connections if store.get(api.Network, one.network_id)
    }
    wanted = asked - {link.network_id for link in task.addresses}
    if wanted != set(task.status.container.connected_network_ids):
        yield f"task {short_id(task.id)} doesn't have the connections of its service"


def _find_leftovers(routers: Routers, links: list[_Link], store: Store) -> Iterator[str]:
    """Report routes and nftables entries left over from deleted objects, such as old tasks."""
    addresses = {link.address for link in links}
    unfinished = (task for task in store.tasks() if not is_terminal(task))
    addresses |= {ip_of(link) for task in unfinished for link in addresses_of(task)}
    addresses |= {ip_of(link) for service in store.services() for link in service.addresses}
    addresses |= {facts.inner_address(node.number) for node in store.nodes()}
    subnets = {LOCAL_SUBNET, SPARE_LOCAL_SUBNET, "0.0.0.0/0"}
    subnets |= {row.subnet for row in store.rows(api.Network)}
    ports = {port.published_port for service in store.services() for port in service.ports}
    for name, router in routers.items():
        for fact in sorted(router.facts, key=repr):
            match fact:
                case Route(destination):
                    is_needed = destination in subnets or strip_prefix(destination) in addresses
                case Element("vips" | "domain_ports" | "selves" | "homes" | "builds", key):
                    is_needed = key[0] in addresses
                case Element("published" | "published_at", key):
                    is_needed = key[1] in ports
                case Element("leaving"):
                    is_needed = False
                case _:
                    continue
            if not is_needed:
                yield f"{name} still has {fact}"


def _walk_to_tasks(
    routers: Routers, source: _Link, links: list[_Link], store: Store
) -> Iterator[str]:
    """Check that a task can reach exactly the destinations that it is allowed to reach."""
    network = store.get(api.Network, source.network_id) or facts.LOCAL_NETWORK
    router = routers[source.node_id]
    is_closed = network.spec.ingress or network.spec.annotations.name == PROXY_NETWORK
    for target in links:
        is_allowed = target.network_id == network.id and not is_closed
        if network is facts.LOCAL_NETWORK and target.node_id != source.node_id:
            is_allowed = False
        outcomes = walk_from_task(routers, source.node_id, source.address, target.address)
        if (outcomes == [target.arrival]) != is_allowed:
            yield f"a packet from {source} to {target} ends as {outcomes}"
        if target.network_id == network.id and not is_detour_refused(router, target.address):
            yield f"{source} could reach the outside around its gateway, {target}"
    if is_detour_refused(router, network.gateway):
        yield f"the router of {source} takes the gateway {network.gateway} for a task"
    task = store.task(source.task_id) or api.Task()
    asked = (store.spec(task.service_id, task.revision) or api.ServiceSpec()).task.networks
    rows = [store.get(api.Network, one.network_id) or api.Network() for one in asked]
    is_internal = network.spec.internal or (bool(rows) and all(row.spec.internal for row in rows))
    # An outside host may have an address that is also in the subnet of another network.
    others = [row.gateway for row in store.rows(api.Network) if row.id != network.id]
    for address in (OUTSIDE_ADDRESS, *others):
        (outcome,) = walk_from_task(routers, source.node_id, source.address, address)
        if (outcome.device == facts.UPLINK) == is_internal:
            yield f"a packet from {source} to the outside ends as {outcome}"


def _walk_to_service(
    routers: Routers,
    service: api.Service,
    backends: list[_Link],
    links: list[_Link],
    store: Store,
    limit: int,
) -> Iterator[str]:
    """Report virtual IPs and published ports whose backends differ from the expected ones."""
    for virtual in service.addresses:
        expected = sorted(b.arrival for b in backends if b.network_id == virtual.network_id)
        network = store.get(api.Network, virtual.network_id) or api.Network()
        if service.domain_names and network.spec.annotations.name == PROXY_NETWORK:
            continue  # See check_domains.
        if network.spec.ingress:
            expected = []
        for source in links:
            if source.network_id == virtual.network_id:
                found = walk_from_task(routers, source.node_id, source.address, ip_of(virtual))
                arrived = [each for each in found if expected or not each.fault]
                if not _is_balanced(arrived, expected, limit):
                    yield f"packets from {source} to {service.name} end as {found}"
    primaries = [link for link in backends if link.primary]
    spec = store.spec(service.id, service.revision) or api.ServiceSpec()
    tasks_by_node: dict[str, list[Outcome]] = {}
    for name in routers:
        own = [link for link in primaries if link.node_id == name]
        chosen = own if own and PORTS_PREFER_SAME_NODE.value_in(spec) else primaries
        # After a paused update, some tasks may predate the service's published port. In that case
        # the agent's proxy serves the port instead of the kernel.
        uses_proxy = any(store.get(api.Network, link.network_id) is None for link in chosen)
        tasks_by_node[name] = [] if uses_proxy else sorted(link.arrival for link in chosen)
    for port in service.ports:
        yield from _walk_to_port(routers, service, port, tasks_by_node, store, limit)


def _is_balanced(found: list[Outcome], tasks: list[Outcome], limit: int) -> bool:
    """Return True if packets reach as many different tasks as they may, and nothing else."""
    return len(found) == len(set(found) & set(tasks)) == min(limit, len(tasks))


def _walk_to_port(
    routers: Routers,
    service: api.Service,
    port: api.PortConfig,
    tasks_by_node: dict[str, list[Outcome]],
    store: Store,
    limit: int,
) -> Iterator[str]:
    """Yield an error for each node that routes a published port incorrectly.

    The port must reach the service's tasks. If it has a host IP, it must be closed on other IPs.
    """
    # Collect the host IPs on which other services publish the same port number.
    others = {
        other.host_ip
        for row in store.services()
        for other in row.ports
        if row.id != service.id and other.published_port == port.published_port
    }
    for name, address in product(routers, ADDRESSES if port.host_ip else ADDRESSES[:1]):
        tasks = tasks_by_node[name]
        found = sorted(walk_from_outside(routers, name, "tcp", port.published_port, address))
        if Published.of(port) in routers[name].machine_ports:
            if found and not others:
                yield f"{service.name} has taken a port that the machine {name} uses"
        elif port.host_ip not in ("", address):
            if found and address not in others:
                yield f"the port of {service.name} is open at {address} on {name}"
        # If another service uses this port number on a different IP, the userspace proxy may handle
        # the port. An empty trace is then acceptable.
        elif not _is_balanced(found, tasks, limit) and (found or not others - {LOCALHOST}):
            yield f"packets to the port of {service.name} on {name} end as {found}"
