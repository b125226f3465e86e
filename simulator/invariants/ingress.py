"""Checks that agents route only to running tasks, and know the hostnames of all tasks."""

from __future__ import annotations

from collections.abc import Generator

from simulator.invariants.terms import is_down
from simulator.trace import short_id
from simulator.violation import Violation
from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import Store
from swarm.model.cluster.scale import Scale
from swarm.model.networks.networks import addresses_of, ingress_ports, overlay_networks_of
from swarm.model.networks.proxy import PROXY_NETWORK
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.worker.core.network.routes import TaskRoute

_POLL_S = 0.5
# An agent may briefly keep routing to a stopped task, because the routing update may be delayed.
_STALE_POLLS_MAX = 4


def watch_backends(cluster: Cluster) -> Generator[float]:
    """Periodically check that agents soon learn about each change of a task."""
    seen: dict[tuple[str, int, str, int, str], int] = {}
    while True:
        yield _POLL_S
        polls_max = _STALE_POLLS_MAX + _count_heartbeat_polls(cluster)
        found: dict[tuple[str, int, str, int, str], int] = {}
        for name, machine in cluster.machines.items():
            agent = machine.agent
            manager = agent.served_by
            if manager is None:
                continue
            for backend in agent.routes.backends.values():
                if not (rule := _find_broken_rule(backend, manager.store)):
                    continue
                key = (name, agent.epoch, manager.name, manager.epoch, backend.task_id)
                found[key] = seen.get(key, 0) + 1
                if found[key] >= polls_max:
                    task = f"task {short_id(backend.task_id)}"
                    raise Violation(rule, f"{name} has old news about {task}")
        seen = found


def _count_heartbeat_polls(cluster: Cluster) -> int:
    """Return how many polls an update may wait for the agent's next heartbeat.

    Only a large cluster makes updates wait, and its heartbeat period grows as nodes join.
    """
    scale = cluster.scenario.scale
    if scale == Scale():
        return 0
    period_s = max(1, len(cluster.machines) // scale.nodes_per_heartbeat_s)
    return int(period_s / _POLL_S) + 1


def _find_broken_rule(backend: TaskRoute, store: Store) -> str:
    """Return the rule that an agent breaks if it keeps this view of a task, or ""."""
    task, is_up = store.task(backend.task_id), not is_down(store.node(backend.node_id))
    if not is_up:
        return "no client waits for a task on a down node"
    if backend.ready and not _is_running(task):
        return "nothing is sent to a task that has ended or is lost"
    if backend.ready != _is_serving(task, store) and _is_running(task):
        return "an unhealthy task gets connections exactly if no replica is healthy"
    if backend.ready:
        return ""
    spec = task and store.spec(task.service_id, task.revision)
    if task is None or spec is None or not overlay_networks_of(spec.task):
        return ""
    is_right = backend.hostname and backend.desired_state == task.desired_state
    return "" if is_right else "a hostname leads to its task before that is healthy"


def table_problem(cluster: Cluster, name: str, store: Store) -> str | None:
    """Report a difference between the agent's ingress table and the running tasks."""
    routes = cluster.machines[name].agent.routes
    joined = {
        link.network_id
        for task in store.tasks_of_node(name)
        if is_desired_running(task) or not is_terminal(task)
        for link in addresses_of(task)
    }
    has_proxy = (store.get_by_name(api.Network, PROXY_NETWORK) or api.Network()).id in joined
    proxied = {row.id for row in store.services() if has_proxy and row.domain_names}
    expected = proxied | {row.id for row in store.services() if _is_reached(row, joined, store)}
    if routes.services.keys() != expected:
        return f"{name} knows {len(routes.services)} services, {len(expected)} are within its reach"
    published = {row.id for row in store.services() if ingress_ports(row.ports)}
    listening = {
        task.id: [
            (each.host, each.port)
            for each in cluster.machine_of(task.node_id).agent.listening.get(task.id, [])
        ]
        for task in store.tasks()
        # A quarantined service's task keeps its state when its node is removed.
        if _is_serving(task, store) and store.node(task.node_id) is not None
        if task.service_id in published
        or any(link.network_id in joined for link in addresses_of(task))
        or (task.service_id in proxied and addresses_of(task))
    }
    found = {
        task.task_id: [(each.host, each.port) for each in task.forwarders]
        for task in routes.backends.values()
        if task.ready
    }
    for task_id in sorted(found.keys() | listening.keys()):
        if found.get(task_id) != listening.get(task_id):
            return f"{name} does not forward to where task {short_id(task_id)} listens"
    if ended := [task_id for task_id in routes.backends if store.task(task_id) is None]:
        return f"{name} still knows the removed task {short_id(ended[0])}"
    return None


def _is_reached(service: api.Service, network_ids: set[str], store: Store) -> bool:
    """Return True if the service publishes a port or is attached to one of `network_ids`."""
    spec = store.spec(service.id, service.revision)
    assert spec is not None, "a current revision"
    is_published = any(port.publish_mode == api.PUBLISH_MODE_INGRESS for port in service.ports)
    return is_published or any(
        each.network_id in network_ids for each in (*spec.task.networks, *service.connections)
    )


def _is_serving(task: api.Task | None, store: Store) -> bool:
    if task is None or not _is_running(task):
        return False
    return _is_healthy(task, store) or not any(
        _is_running(other) and _is_healthy(other, store) and not is_down(store.node(other.node_id))
        for other in store.tasks_of_service(task.service_id)
    )


def _is_healthy(task: api.Task, store: Store) -> bool:
    spec = store.spec(task.service_id, task.revision)
    is_advisory = spec is not None and spec.task.container.health_is_advisory
    return not is_advisory or task.status.container.health not in ("starting", "unhealthy")


def _is_running(task: api.Task | None) -> bool:
    return task is not None and task.status.state == api.TASK_STATE_RUNNING == task.desired_state
