"""Networks and services for a `SmallCluster`, and agents that collect its routes."""

from swarm import api
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.model.cluster.scale import Scale
from swarm.model.networks.proxy import PROXY_NETWORK

DNSRR = api.EndpointSpec(mode=api.ENDPOINT_MODE_DNSRR)
PUBLISHED = api.EndpointSpec(ports=[api.PortConfig(target_port=80)])


def report_path(cluster, name, **fields):
    usual = {"address": f"192.0.2.{ord(name)}", "port": 2377, "mtu": 1500}
    path = api.DataPath(**usual | {"wireguard_key": name.encode().ljust(32)} | fields)
    cluster.change_node(name, lambda node: node.description.data_path.CopyFrom(path))


def commit(cluster, transaction):
    applied = cluster.apply([transaction])
    assert applied.results[0].code == api.RESULT_OK, applied.results[0].message
    cluster.commit(cluster.handle(applied.changes))


def network_spec(name, **fields):
    return api.NetworkSpec(annotations=api.Annotations(name=name), **fields)


def create_network(cluster, name, **fields):
    commit(cluster, networks.create(cluster.store, network_spec(name, **fields), cluster.ids, ""))
    return cluster.store.get_by_name(api.Network, name)


def allow_domains(cluster):
    """Give each node a router, and create the proxy's network, as the add-on https does."""
    for node in list(cluster.store.nodes()):
        if not node.description.data_path.address:
            report_path(cluster, node.id)
    if cluster.store.ingress_network() is None:
        create_network(cluster, "ingress", ingress=True)
    return create_network(cluster, PROXY_NETWORK, internal=True)


def service_spec(cluster, name, on, replicas=1, endpoint=None, **reference):
    references = [api.NetworkReference(network_id=network, **reference) for network in on.split()]
    spec = cluster.spec(replicas, networks=references)
    spec.MergeFrom(api.ServiceSpec(annotations=api.Annotations(name=name), endpoint=endpoint))
    return spec


def create_service(cluster, name, *args, **reference):
    spec = service_spec(cluster, name, *args, **reference)
    commit(cluster, service.create(cluster.store, spec, cluster.ids, ""))
    return cluster.store.service_by_name(name).id


def update_service(cluster, key, *args):
    spec = service_spec(cluster, cluster.store.service(key).name, *args)
    commit(cluster, service.update(cluster.store, key, 0, spec, ""))


def deploy_shop(cluster, replicas=3, implicit=False, **network):
    request = api.DeployStackRequest(
        name="shop",
        networks=[network_spec("shop_back", **network)],
        services=[service_spec(cluster, "shop_web", "shop_back", replicas, implicit=implicit)],
    )
    commit(cluster, stack.deploy(cluster.store, request, cluster.ids, cluster.now_ns, "")[0])
    return cluster.store.service_by_name("shop_web").id


class Manager:
    """Agent sessions that follow a cluster's log from now on."""

    def __init__(self, cluster, **scale):
        self.cluster, self.sessions, self.now = cluster, Sessions(Scale(**scale)), 0.0
        self.agents = {}
        self.sessions.flush(cluster.store, self.now)
        cluster.followers.append(
            lambda changes: self.sessions.apply_changes(changes, cluster.store, self.now)
        )

    def flush(self):
        """Deliver all messages that are due, and return the names of the nodes that got one."""
        self.now += 1
        sends = self.sessions.flush(self.cluster.store, self.now).messages
        assert not self.sessions.quarantine.pop_failures()
        for send in sends:
            self.agents[send.session_id].apply(send)
        return {send.session_id for send in sends}


class Agent:
    """Collects the routes that managers send to one node."""

    def __init__(self, cluster, node_id, manager=None):
        self.nodes, self.networks, self.services, self.backends = {}, {}, {}, {}
        self.node_id, self.sends, self.hello = node_id, [], api.SessionHello()
        self.connect(manager or Manager(cluster))

    @property
    def rows(self):
        return self.nodes, self.networks, self.services, self.backends

    def connect(self, manager):
        self.manager, manager.agents[self.node_id] = manager, self
        manager.sessions.open_session(self.node_id, self.node_id, self.hello, manager.now)
        return self.receive()

    def disconnect(self):
        self.manager.sessions.close_session(self.node_id)

    def receive(self):
        """Let the manager send what is due, and return the routes in this node's messages."""
        self.sends.clear()
        self.manager.flush()
        return self._merge_routes()

    def send_heartbeat(self):
        """Return the routes in the answer."""
        manager = self.manager
        self.sends.clear()
        self.apply(manager.sessions.answer_heartbeat(self.node_id, manager.cluster.store, 1))
        return self._merge_routes()

    def apply(self, send):
        self.sends.append(send)
        message = send.full_message()
        routes = message.assignments.routes
        removed = (
            routes.removed_node_ids,
            routes.removed_network_ids,
            routes.removed_service_ids,
            routes.removed_task_ids,
        )
        for rows, keys in zip(self.rows, removed, strict=True):
            for key in list(rows if routes.complete else keys):
                rows.pop(key, None)
        self.nodes |= {row.node_id: row for row in routes.nodes}
        self.networks |= {row.id: row.subnet for row in routes.networks if not row.spec.ingress}
        self.services |= {row.service_id: row for row in routes.services}
        self.backends |= {row.task_id: row for row in routes.backends}
        self.hello.routes_version = message.routes_version or self.hello.routes_version
        if message.HasField("routed_networks"):
            self.hello.routed_networks.CopyFrom(message.routed_networks)

    def _merge_routes(self):
        routes = api.Routes()
        for send in self.sends:
            routes.MergeFrom(send.full_message().assignments.routes)
        return routes
