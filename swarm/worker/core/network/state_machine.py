"""The state machine for a node's networking, driven by `AgentCore`.

It keeps the node's router up to date and makes tasks wait for router changes. A container is
created only after the router accepts its packets. Draining starts only after the router has stopped
sending it new connections.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.networks.networks import (
    FAULTY_FALLBACKS,
    describe_overlaps,
    gateway_of,
    has_networks,
    ip_of,
    is_internal_only,
    predefined_network_of,
)
from swarm.model.time.timers import Wakeups
from swarm.worker.core import effects, events
from swarm.worker.core.journal import Journal
from swarm.worker.core.network.facts import Element, link_device, overlay_mtu
from swarm.worker.core.network.leased_links import LeasedLinks
from swarm.worker.core.network.names import Asker
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.router_sync import RouterSync
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.core.network.stored import StoredNetwork
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.core.tasks.task_messages import Connected
from swarm.worker.runtime.driver import TaskNetwork

# After a task ends, the router drops new connections to it for this long. Otherwise clients would
# get TCP resets until the task's interface is deleted, which can be slow on a busy node.
LEAVING_AFTER_END_S = 10.0
# The cluster's proxy learns of a stopping task within about a second, and then closes its kept
# connections after another. A short grace period must not cut them.
PROXY_RELEASE_S = 4.0
_NO_SERVICE = api.IngressService()


@dataclass(frozen=True, slots=True)
class _Links:
    """A local task's IP addresses and the ports that it publishes in host mode."""

    own: Sequence[api.NetworkAddress]
    host_ports: Sequence[api.PortConfig]
    # The addresses of `Task.connections`, which can change while the task runs.
    connected: Sequence[api.NetworkAddress] = ()

    @property
    def addresses(self) -> list[api.NetworkAddress]:
        return [*self.own, *self.connected]


class NetworkCore:
    """Decides how to configure the node's router. Callers must treat `plan` as read-only."""

    def __init__(self, node_id: str, journal: Journal, scale: Scale) -> None:
        self.plan = Plan(node_id, scale)
        self.has_router = False
        self._node_id = node_id
        self._data_path = api.DataPath()
        self._stored = StoredNetwork(node_id, journal)
        self._sync = RouterSync(self.plan)
        self.leased = LeasedLinks(self._sync)
        self._links_by_task: dict[str, _Links] = {}
        # The sequence number of the router update that each task is waiting for, keyed by task ID.
        self._round_by_waiting_task: dict[str, int] = {}
        # Tasks that arrived before their service's DNS records. They are held back so that their
        # first DNS lookup doesn't fail.
        self._early_task_ids: set[str] = set()
        # Effects that are waiting for a router update, each with that update's sequence number.
        self._deferred: deque[tuple[int, effects.Effect]] = deque()
        self._leaving_addresses: set[str] = set()
        self._leaving_ends = Wakeups[str, float]()
        self._watched_id_by_number: dict[int, str] = {}
        self._silent_numbers = frozenset[int]()
        self._ready_since_ns: int | None = None
        self._out: list[effects.Effect | Connected] = []

    @property
    def routes(self) -> Sequence[str]:
        """The subnets to which the machine has routes."""
        return self._stored.routes

    @property
    def fault(self) -> str:
        """The reason why the node's router is missing or out of date, if it should have one."""
        is_broken = self._data_path.fallback in FAULTY_FALLBACKS
        lacks = self._data_path.lacks if is_broken else ""
        return self._sync.last_error or self.leased.fault or lacks

    @property
    def unreached_peers(self) -> list[str]:
        """The IDs of the nodes that this node pings, if none of them answers."""
        watched = self._watched_id_by_number
        return list(watched.values()) if watched.keys() <= self._silent_numbers else []

    def set_routes(self, routes: Sequence[str]) -> None:
        added = [route for route in routes if route not in self._stored.routes]
        self._stored.routes = routes
        self._warn_of_overlaps(self.list_networks(), added)

    def list_networks(self) -> list[api.Network]:
        """Return the cluster's networks, as a manager last sent them."""
        return list(self._stored.networks.rows.values())

    def next_wakeup(self) -> float | None:
        if not self.has_router:
            return None
        times = self._sync.next_wakeup(), self._leaving_ends.earliest()
        return min((at for at in times if at is not None), default=None)

    def load_rows(self, loaded: events.Loaded) -> None:
        """Restore the network state from the agent's database after a restart."""
        self._data_path = loaded.description.data_path
        self.has_router = has_networks(self._data_path)
        stored = self._stored.load_rows(loaded.rows)
        self._stored.routes = list(loaded.description.routes)
        self.plan.add_grpc_ports(loaded.grpc_ports)
        if ports := self._stored.list_machine_ports():
            self.plan.set_machine_ports(frozenset(ports))
            self._out.append(effects.ReservePorts(ports))
        self._spread_changes(stored)

    def apply_assignments(self, assignments: api.Assignments) -> None:
        settings = self._get_router_settings()
        known = self._stored.networks.rows
        added = {row.id: row for row in assignments.routes.networks if row.id not in known}
        self._warn_of_overlaps(added.values(), self.routes)
        self._spread_changes(self._stored.store_assignments(assignments))
        if assignments.routes.complete:
            self._sync.trust_plan()
        if settings != self._get_router_settings():
            self._sync.request_reconfiguration()

    def ingest_node_status(self, status: api.NodeStatus) -> None:
        """Probe the tasks' connections if the node may have been down.

        The other nodes have then reset their ends. A database would keep such a client's locks.
        """
        if status.state != api.NODE_STATE_READY or status.changed_at_ns == self._ready_since_ns:
            return
        self._ready_since_ns = status.changed_at_ns
        if addresses := self._list_local_addresses():
            self.defer_effect(effects.ProbeConnections(sorted(addresses)))

    def withdraw_services(self) -> None:
        """Close the published ports and stop resolving names, because the node is leaving."""
        services = dict.fromkeys(self._stored.services.rows)
        self._out.append(effects.UpdateRoutes(RouteChanges(services=services)))

    def handle_event(self, event: events.NetworkEvent, now: float) -> None:
        match event:
            case events.RouterDisturbed():
                self._trust_stored_rows()
                self._sync.request_repair()
            case events.LinksRenewed(error):
                self.leased.end_renewal(error)
            case events.PortsReserved(ports, unrouted):
                self._stored.store_machine_ports(ports)
                self.plan.set_machine_ports(unrouted)
                self._trust_stored_rows()
            case events.PeersSilent(numbers):
                self._silent_numbers = frozenset(numbers)
                watched = self._watched_id_by_number
                self.plan.set_silent_nodes(watched[each] for each in numbers if each in watched)
                if numbers:
                    self._trust_stored_rows()
            case events.BuildStarted(build_id):
                self._add_build(build_id)
            case events.BuildEnded(build_id):
                self._stored.build_addresses.pop(build_id, None)
                self._remove_task(build_id, now)
            case _:
                self._out += self._sync.handle_result(event, now)

    def track_task(self, machine: TaskStateMachine, now: float) -> None:
        """Update the router's desired state for a task. Call this whenever the task changes."""
        if machine.spec is None or not machine.needs_links:
            self._remove_task(machine.id, now)
        elif self.has_router:
            connected = [copy_with(one.address) for one in machine.task.connections]
            links = self._links_by_task.get(machine.id)
            if links is None or links.connected != connected:
                links = links or self._choose_links(machine.task, machine.spec)
                links = replace(links, connected=connected)
                self._set_links(machine.task, machine.spec, links)
            # Don't redirect host-mode ports until the task is RUNNING and the agent has bound them.
            # Before that, we could steal traffic from another program that uses the same port.
            is_running = machine.status.state == api.TASK_STATE_RUNNING
            host_ports = links.host_ports if is_running else ()
            is_leased = self.leased.track_task(machine.task, links.addresses)
            is_sealed = is_internal_only(machine.spec.task)
            self.plan.set_task(
                machine.id, links.addresses, host_ports, is_leased=is_leased, is_sealed=is_sealed
            )

    def drain_task(self, task: api.Task, timeout_s: float) -> None:
        """Stop routing new connections to a task, and wait until existing ones are idle."""
        links = self._links_by_task.get(task.id)
        addresses = [ip_of(link) for link in links.addresses] if links else []
        self._leaving_addresses.update(addresses)
        self._trust_stored_rows()
        pid = task.status.container.pid
        ports = tuple(self._stored.services.rows.get(task.service_id, _NO_SERVICE).domain_ports)
        if ports and timeout_s:
            timeout_s = max(timeout_s, PROXY_RELEASE_S)
        self.defer_effect(effects.WaitUntilQuiet(task.id, pid, addresses, timeout_s, ports))

    def take_outputs(self, now: float) -> list[effects.Effect | Connected]:
        """Return pending effects, plus a `Connected` for each task whose network is ready."""
        if self.has_router:
            for address in self._leaving_ends.pop_due(now):
                self._leaving_addresses.discard(address)
            if frozenset(self._leaving_addresses) != self.plan.topology.leaving_addresses:
                self.plan.set_leaving(self._leaving_addresses)
            # A task that gets its first lease must be listed with it before it leaves `own`.
            self._out += self.leased.take_renewals(now)
            self._out += self._sync.start_round(*self._get_router_settings(), now)
            while self._deferred and self._deferred[0][0] <= self._sync.ended_round:
                self._out.append(self._deferred.popleft()[1])
            self._out += self._release_waiting_tasks()
        outputs, self._out = self._out, []
        return outputs

    def _warn_of_overlaps(self, networks: Iterable[api.Network], routes: Sequence[str]) -> None:
        self._out += map(effects.Warn, describe_overlaps(networks, routes))

    def _get_router_settings(self) -> tuple[int, int]:
        """Return the node number and the data path port, with 0 for an unknown value."""
        own = self._stored.nodes.rows.get(self._node_id)
        return own.number if own else 0, self._stored.data_path_port

    def _trust_stored_rows(self) -> None:
        """Allow router updates based on locally saved state, without waiting for a manager."""
        if self._stored.nodes.rows:
            self._sync.trust_plan()

    def defer_effect(self, effect: effects.Effect) -> None:
        """Emit the effect once the router has all changes so far."""
        self._deferred.append((self._sync.next_round, effect))

    def _spread_changes(self, changes: RouteChanges) -> None:
        """Pass changed routes to the proxy, the DNS server, the router and the peer pinger."""
        if not changes:
            return
        self._out.append(effects.UpdateRoutes(changes))
        if not self.has_router:
            return
        self.plan.apply_changes(changes)
        self._early_task_ids.difference_update(changes.backends)
        watched = {node.number: node.node_id for node in self.plan.list_pinged_nodes()}
        if watched != self._watched_id_by_number:
            self._watched_id_by_number = watched
            self.defer_effect(effects.WatchPeers(sorted(watched)))

    def _add_build(self, build_id: str) -> None:
        """Link an image build to the router so that it reaches only what is outside the cluster."""
        address = self._stored.choose_local_address(build_id)
        self._stored.build_addresses[build_id] = address
        self._await_links(build_id, _Links([address], ()))
        self.plan.set_task(build_id, [address], is_build=True)
        self._out.append(effects.SetLocalTask(Asker(build_id, [address])))

    def _await_links(self, task_id: str, links: _Links) -> None:
        self._links_by_task[task_id] = links
        for address in map(ip_of, links.addresses):
            # Unblock the address, in case it last belonged to a task that has just exited.
            self._leaving_addresses.discard(address)
            self._leaving_ends.set(address, None)
        self._round_by_waiting_task[task_id] = self._sync.next_round

    def _set_links(self, task: api.Task, spec: api.ServiceSpec, links: _Links) -> None:
        self._await_links(task.id, links)
        is_new = task.status.state < api.TASK_STATE_PREPARING
        is_listed = task.id in self._stored.backends.rows
        if is_new and task.addresses and spec.task.networks and not is_listed:
            self._early_task_ids.add(task.id)
        self._out.append(effects.SetLocalTask(Asker.of_task(task, spec, links.addresses)))

    def _choose_links(self, task: api.Task, spec: api.ServiceSpec) -> _Links:
        host_ports = [
            port
            for port in spec.endpoint.ports
            if port.publish_mode == api.PUBLISH_MODE_HOST and port.published_port
        ]
        if task.addresses or predefined_network_of(spec.task):
            return _Links(list(task.addresses), host_ports)
        address = self._stored.choose_local_address(task.id)
        if task.status.state < api.TASK_STATE_PREPARING:
            self._stored.local_addresses.put_row(task.id, address)
        # A container with no saved IP address may have been created before the node had a router.
        # In that case, its host-mode ports are served by the proxy.
        is_linked = task.id in self._stored.local_addresses.rows
        return _Links([address], host_ports if is_linked else ())

    def _remove_task(self, task_id: str, now: float) -> None:
        self._stored.local_addresses.delete_row(task_id)
        links = self._links_by_task.pop(task_id, None)
        if links is None:
            return
        self._round_by_waiting_task.pop(task_id, None)
        self._early_task_ids.discard(task_id)
        self.plan.remove_task(task_id)
        self.leased.remove_task(task_id)
        in_use = self._list_local_addresses()
        for address in map(ip_of, links.addresses):
            if address in in_use:
                self._leaving_addresses.discard(address)
            else:
                self._leaving_addresses.add(address)
                self._leaving_ends.set(address, now + LEAVING_AFTER_END_S)
        self._trust_stored_rows()
        self._out.append(effects.SetLocalTask(Asker(task_id, ())))

    def _list_local_addresses(self) -> set[str]:
        return {ip_of(link) for each in self._links_by_task.values() for link in each.addresses}

    def _release_waiting_tasks(self) -> Iterator[Connected | effects.ResumeBuild]:
        for task_id, round_number in list(self._round_by_waiting_task.items()):
            if round_number > self._sync.ended_round or task_id in self._early_task_ids:
                continue
            links = self._links_by_task[task_id]
            if any(self._is_link_doubtful(task_id, link) for link in links.addresses):
                self._trust_stored_rows()
                continue
            del self._round_by_waiting_task[task_id]
            networks = tuple(map(self._describe_link, links.own))
            if task_id in self._stored.build_addresses:
                yield effects.ResumeBuild(task_id, *networks)
            else:
                yield Connected(task_id, networks, tuple(map(self._describe_link, links.connected)))

    def _is_link_doubtful(self, task_id: str, link: api.NetworkAddress) -> bool:
        """Return True if the nftables entry that allows a task's traffic may still be missing."""
        own = Element("own", (link_device(task_id, link.network_id), ip_of(link)))
        # A task with a lease has no element in `own`.
        return any(map(self._sync.is_doubtful, (own, Element("selves", (ip_of(link),) * 2))))

    def _describe_link(self, link: api.NetworkAddress) -> TaskNetwork:
        # Fall back to defaults for the built-in `local` network and for recently removed networks.
        network = self._stored.networks.rows.get(link.network_id, api.Network())
        return TaskNetwork(
            network_id=link.network_id,
            name=network.spec.annotations.name or link.network_id,
            address=link.address,
            gateway=gateway_of(network, link.address),
            mtu=overlay_mtu(self._data_path.mtu),
            primary=link.primary,
        )
