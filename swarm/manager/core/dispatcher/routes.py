"""The routing table, which tells agents how to reach nodes, networks, services and tasks.

Nodes, networks, and the services and tasks with a published port go to every agent. The others go
to the nodes that have a task on one of their networks. For a service with a domain, that includes
the proxy's network.

The table is updated after every log entry, and depends only on the store. So it is the same on all
managers at the same store version, and an agent can continue with any of them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarm import api
from swarm.manager.core.allocator.data_paths import describe_peer
from swarm.manager.core.dispatcher.topics import EVERYONE, Topics, serialize_routes
from swarm.manager.core.quarantine import Quarantine, subject_of
from swarm.manager.core.store import RowKey, StoreChange, View, is_down
from swarm.manager.core.store.address_index import addresses_held_by, subnets_overlap
from swarm.manager.core.store.domains import find_domain_address
from swarm.manager.core.store.task_counts import add_count
from swarm.model.cluster.scale import Scale
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.names import list_public_names
from swarm.model.networks.networks import (
    OVERLAP_OPTION,
    addresses_of,
    ingress_ports,
    overlay_networks_of,
    parse_subnet,
)
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.containers import compose_container_name, has_virtual_addresses
from swarm.model.services.settings import PORTS_PREFER_SAME_NODE, PORTS_PROXY_PROTOCOL
from swarm.model.services.tasks import is_desired_running, runs_as_desired
from swarm.model.services.updates import has_canary
from swarm.model.stacks.stacks import PROJECT_LABEL, STACK_LABEL, project_of, stack_of

_TO_EVERYONE = (EVERYONE,)


class RouteTable:
    """The rows that agents get, and the nodes that listen to each topic.

    `view` must be the store itself, which the table keeps reading.
    """

    def __init__(self, view: View, scale: Scale, quarantine: Quarantine, now: float) -> None:
        self.topics = Topics(view.store_version, scale.deletions_kept_s)
        self._view = view
        self._scale = scale
        self._quarantine = quarantine
        self._now = now
        # Both count the tasks for which a node listens to a network.
        self._tasks_by_network_and_node: dict[str, dict[str, int]] = {}
        self._tasks_by_node_and_network: dict[str, dict[str, int]] = {}
        # Both map a service's id to the ids of its tasks that run on nodes that are up.
        self._healthy_by_service: dict[str, set[str]] = {}
        self._unhealthy_by_service: dict[str, set[str]] = {}
        # A deleted network stays available to its tasks until they have shut down.
        self._subnet_by_removed_network: dict[str, str] = {}
        self._changed_topics: dict[str, None] = {}
        self._node_ids_to_tell: dict[str, None] = {}
        for row in (*view.nodes(), *view.rows(api.Network), *view.services(), *view.tasks()):
            with quarantine.guard(*subject_of(row)):
                self._add_existing(row)

    def apply_changes(self, changes: Sequence[StoreChange], now: float) -> Collection[str]:
        """Follow one log entry. Return the ids of the nodes that must be told immediately."""
        self._now, self._changed_topics, self._node_ids_to_tell = now, {}, {}
        self.topics.forget_old_deletions(now)
        for change in changes:
            with self._quarantine.guard(*subject_of(change.row)):
                self._apply_change(change)
        for network_id in list(self._subnet_by_removed_network):
            if not self._view.addresses.count_taken(network_id):
                self._withdraw_network(network_id)
        for topic in filter(self._is_prompt, self._changed_topics):
            self._node_ids_to_tell |= dict.fromkeys(self._list_listeners(topic))
        return self._node_ids_to_tell

    def networks_of_node(self, node_id: str) -> Collection[str]:
        """Return the ids of the networks to which a node listens."""
        return self._tasks_by_node_and_network.get(node_id, ())

    def must_wait_for_peers(self, task: api.Task) -> bool:
        """Return True if the task must not start or stop before every node has sent a heartbeat.

        Until then, some nodes can't answer a new task, and still send clients to a stopping one.
        """
        topics: Collection[str] = ()
        if task.status.state == api.TASK_STATE_ASSIGNED:
            ingress = self._view.ingress_network() or api.Network()
            topics = [link.network_id for link in task.addresses if link.network_id != ingress.id]
        elif task.status.state == api.TASK_STATE_RUNNING < task.desired_state:
            topics = self._find_topics(task)
        return not all(map(self._is_prompt, topics))

    def _is_prompt(self, topic: str) -> bool:
        listeners = self._tasks_by_network_and_node.get(topic, ())
        count = len(self._view.nodes() if topic == EVERYONE else listeners)
        return count <= self._scale.prompt_listeners_max

    def _list_listeners(self, topic: str) -> Collection[str]:
        if topic == EVERYONE:
            return [node.id for node in self._view.nodes()]
        return self._tasks_by_network_and_node.get(topic, ())

    def _add_existing(self, row: api.Node | api.Network | api.Service | api.Task) -> None:
        if isinstance(row, api.Node):
            self._update_node(row.id)
        elif isinstance(row, api.Network):
            self._update_network(row)
        elif isinstance(row, api.Service):
            self._update_service(row.id)
        else:
            self._count_listener(row, +1)
            self._update_task(row.service_id, row.id)
            for link in addresses_held_by(row):
                if self._view.get(api.Network, link.network_id) is None:
                    # The network's row is gone, but an agent may hold it from another manager. An
                    # empty row takes its place, so that the agent gets the deletion.
                    subnet = str(parse_subnet(link.address))
                    self._subnet_by_removed_network[link.network_id] = subnet
                    self._put_row((api.TABLE_NETWORK, link.network_id), None, _TO_EVERYONE)

    def _apply_change(self, change: StoreChange) -> None:
        row, old, new = change.row, change.old, change.new
        if isinstance(row, api.Task):
            self._count_listener(new, +1)
            self._count_listener(old, -1)
            self._update_task(row.service_id, row.id)
            if not addresses_held_by(old):
                # The task's peers need the route to it now, even if its row is for everyone.
                self._changed_topics |= {link.network_id: None for link in addresses_held_by(new)}
        elif isinstance(row, api.Service):
            self._update_service(row.id)
            if old is not None and self._task_inputs_of(old) != self._task_inputs_of(new):
                self._update_tasks(self._view.tasks_of_service(row.id))
        elif isinstance(row, api.Node):
            self._update_node(row.id)
            if _task_inputs_of_node(old) != _task_inputs_of_node(new):
                self._update_tasks(self._view.tasks_of_node(row.id))
        elif isinstance(row, api.Network) and new is None:
            self._subnet_by_removed_network[row.id] = row.subnet
        elif isinstance(row, api.Network):
            self._update_network(row)

    def _count_listener(self, task: object, sign: int) -> None:
        # A task that has failed counts until it is replaced. Otherwise a node would leave the
        # network for a moment, and then get all its rows again.
        if not isinstance(task, api.Task):
            return
        for link in addresses_of(task) if is_desired_running(task) else addresses_held_by(task):
            node_id, network_id = task.node_id, link.network_id
            _add_nested(self._tasks_by_network_and_node, network_id, node_id, sign)
            count = _add_nested(self._tasks_by_node_and_network, node_id, network_id, sign)
            if 0 in (count, count - sign):
                self._node_ids_to_tell[node_id] = None

    def _put_row(self, key: RowKey, row: api.Routes | None, topics: tuple[str, ...]) -> None:
        data = serialize_routes(row) if row is not None else b""
        changed = self.topics.put_row(key, data, topics, self._view.store_version, self._now)
        self._changed_topics |= dict.fromkeys(changed)

    def _delete_row(self, key: RowKey) -> None:
        self._put_row(key, None, ())

    def _update_node(self, node_id: str) -> None:
        if peer := describe_peer(self._view.node(node_id) or api.Node(), self._view):
            self._put_row((api.TABLE_NODE, node_id), api.Routes(nodes=[peer]), _TO_EVERYONE)
        else:
            self._delete_row((api.TABLE_NODE, node_id))

    def _update_network(self, network: api.Network) -> None:
        # An agent's firewall rules can't handle overlapping subnets.
        for removed_id, subnet in list(self._subnet_by_removed_network.items()):
            if subnets_overlap(network.subnet, subnet):
                self._withdraw_network(removed_id)
        row = api.Routes(networks=[_describe_network(network)])
        self._put_row((api.TABLE_NETWORK, network.id), row, _TO_EVERYONE)

    def _withdraw_network(self, network_id: str) -> None:
        del self._subnet_by_removed_network[network_id]
        self._delete_row((api.TABLE_NETWORK, network_id))

    def _update_service(self, service_id: str) -> None:
        key, service = (api.TABLE_SERVICE, service_id), self._view.service(service_id)
        spec = self._spec_of(service)
        if service is None:
            self._delete_row(key)
            return
        row = _describe_service(service, spec)
        topics = [each.network_id for each in row.networks]
        if address := find_domain_address(self._view, service):
            # The old tasks of an unfinished update may listen on another port.
            stable = self._view.spec(service.id, service.stable_revision) or spec
            ports = {domain.port for domain in (*spec.domains, *stable.domains)}
            row.domain_ports.extend(sorted(ports - {0}))
            row.domain_address.CopyFrom(address)
            # A canary would get all visitors of its node, and none of the others.
            row.domain_prefers_same_node = not has_canary(service)
            topics.append(address.network_id)
        self._put_row(key, api.Routes(services=[row]), _TO_EVERYONE if row.ports else (*topics,))

    def _task_inputs_of(self, service: object) -> object:
        """Return the parts of a service that its tasks' rows depend on."""
        if not isinstance(service, api.Service):
            return None
        alias = compose_container_name(self._spec_of(service), 1)
        return bool(ingress_ports(service.ports)), alias, find_domain_address(self._view, service)

    def _update_tasks(self, tasks: Collection[api.Task]) -> None:
        for task in tasks:
            self._update_task(task.service_id, task.id)

    def _update_task(self, service_id: str, task_id: str) -> None:
        had_healthy = service_id in self._healthy_by_service
        self._record_health(service_id, task_id)
        self._put_task(task_id)
        if had_healthy != (service_id in self._healthy_by_service):
            for other_id in sorted(self._unhealthy_by_service.get(service_id, ())):
                self._put_task(other_id)

    def _record_health(self, service_id: str, task_id: str) -> None:
        for ids_by_service in (self._healthy_by_service, self._unhealthy_by_service):
            ids_by_service.get(service_id, set()).discard(task_id)
            if not ids_by_service.get(service_id):
                ids_by_service.pop(service_id, None)
        if (task := self._view.task(task_id)) and self._view.is_serving(task):
            passes = self._view.is_healthy(task)
            ids_by_service = self._healthy_by_service if passes else self._unhealthy_by_service
            ids_by_service.setdefault(service_id, set()).add(task_id)

    def _is_ready(self, task: api.Task) -> bool:
        """Return True if the task gets connections. If no task is healthy, all running ones do."""
        healthy_ids = self._healthy_by_service.get(task.service_id)
        return runs_as_desired(task) and (healthy_ids is None or task.id in healthy_ids)

    def _put_task(self, task_id: str) -> None:
        key, task = (api.TABLE_TASK, task_id), self._view.task(task_id)
        topics = self._find_topics(task) if task is not None else ()
        if task is not None and topics and (row := self._describe_task(task)):
            self._put_row(key, api.Routes(backends=[row]), topics)
        else:
            self._delete_row(key)

    def _find_topics(self, task: api.Task) -> tuple[str, ...]:
        if service := self._view.service(task.service_id):
            ports = service.ports
        else:
            # Connections to a removed service may still be open, so all nodes keep their routes.
            spec = self._view.spec(task.service_id, task.revision) or api.ServiceSpec()
            ports = spec.endpoint.ports
        if ingress_ports(ports):
            return _TO_EVERYONE
        links = addresses_held_by(task)
        # The proxy needs the routes to a domain's tasks, although they aren't on its network.
        if links and (address := find_domain_address(self._view, service)):
            links = [*links, address]
        return tuple(dict.fromkeys(link.network_id for link in links))

    def _describe_task(self, task: api.Task) -> api.IngressBackend | None:
        """Return a task's row, or None if no traffic can be for the task."""
        service, node = self._view.service(task.service_id), self._view.node(task.node_id)
        if node is None or is_down(node):
            # Without a route, clients get a reset. They would otherwise retransmit for 15 minutes.
            return None
        addresses = addresses_held_by(task)
        ready = service is not None and self._is_ready(task)
        if not (ready or addresses):
            return None
        return api.IngressBackend(
            task_id=task.id,
            service_id=task.service_id,
            node_id=node.id,
            node_number=node.number,
            slot=task.slot,
            alias=compose_container_name(self._spec_of(service), task.slot),
            hostname=task.hostname,
            desired_state=task.desired_state,
            addresses=addresses,
            ready=ready,
            # Agents send traffic to every endpoint that they are given.
            endpoints=task.status.endpoints if ready else (),
        )

    def _spec_of(self, service: api.Service | None) -> api.ServiceSpec:
        return (service and self._view.spec(service.id, service.revision)) or api.ServiceSpec()


def _add_nested(counts: dict[str, dict[str, int]], outer: str, inner: str, by: int) -> int:
    """Change a count and return it. Counts that reach 0 are removed."""
    count = add_count(counts.setdefault(outer, {}), inner, by)
    if not counts[outer]:
        del counts[outer]
    return count


def _task_inputs_of_node(node: object) -> object:
    """Return the parts of a node that its tasks' rows depend on."""
    return (node.number, is_down(node)) if isinstance(node, api.Node) else None


def _describe_network(network: api.Network) -> api.Network:
    bare = copy_with(network)
    bare.ClearField("meta")
    bare.spec.ClearField("options")
    if OVERLAP_OPTION in network.spec.options:
        bare.spec.options[OVERLAP_OPTION] = ""
    labels = network.spec.annotations.labels
    bare.spec.annotations.ClearField("labels")
    if stack := stack_of(labels) or labels.get(PROJECT_LABEL, ""):
        bare.spec.annotations.labels[STACK_LABEL] = stack[:NAME_LENGTH_MAX]
    return bare


def _list_networks(service: api.Service, spec: api.ServiceSpec) -> list[api.NetworkReference]:
    references = (*service.connections, *overlay_networks_of(spec.task))
    return list({one.network_id: one for one in references}.values())


def _describe_service(service: api.Service, spec: api.ServiceSpec) -> api.IngressService:
    row = api.IngressService(
        service_id=service.id,
        service_name=service.name,
        stack=project_of(spec),
        confined=spec.confined,
        ports=ingress_ports(service.ports),
        networks=_list_networks(service, spec),
        each_task=not has_virtual_addresses(spec),
        prefers_same_node=PORTS_PREFER_SAME_NODE.value_in(spec),
        uses_proxy_protocol=PORTS_PROXY_PROTOCOL.value_in(spec),
    )
    # Tasks can't reach each other over the ingress network, so its virtual IP needs no rules.
    joined = {reference.network_id for reference in row.networks}
    row.addresses.extend(each for each in service.addresses if each.network_id in joined)
    for reference in row.networks:
        for name in sorted({*list_public_names(spec, reference)} - {service.name.lower()}):
            row.public_aliases.add(network_id=reference.network_id, name=name)
    if most_replicas(spec) == 1 and (alias := compose_container_name(spec, 1)):
        # The name of a single replica leads to the virtual IP, which outlives the task. Proxies
        # such as nginx look up a name only once.
        for reference in row.networks:
            reference.aliases.append(alias)
    return row
