"""Checks that agents route only to running tasks, and know the hostnames of all tasks."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core.store import Store, is_down
from swarm.model.networks import overlay_networks_of
from swarm.model.tasks import is_terminal
from swarm.simulation.trace import short_id
from swarm.simulation.violation import Violation

if TYPE_CHECKING:
    from swarm.simulation.cluster import Cluster

_POLL_S = 0.5
# An agent may briefly keep routing to a stopped task, because the routing update may be delayed.
_STALE_POLLS_MAX = 4


def watch_backends(cluster: Cluster) -> Generator[float]:
    """Periodically check that agents soon learn about each change of a task."""
    seen: dict[tuple[str, int, str, int, str], int] = {}
    while True:
        yield _POLL_S
        found: dict[tuple[str, int, str, int, str], int] = {}
        for name, machine in cluster.machines.items():
            agent = machine.agent
            manager = agent.served_by
            if manager is None:
                continue
            for service in agent.ingress.values():
                for backend in service.backends:
                    if not (rule := _find_broken_rule(backend, manager.store)):
                        continue
                    key = (name, agent.epoch, manager.name, manager.epoch, backend.task_id)
                    found[key] = seen.get(key, 0) + 1
                    if found[key] == _STALE_POLLS_MAX:
                        task = f"task {short_id(backend.task_id)} of {service.service_name}"
                        raise Violation(rule, f"{name} has old news about {task}")
        seen = found


def _find_broken_rule(backend: api.IngressBackend, store: Store) -> str:
    """Return the rule that an agent breaks if it keeps this view of a task, or ""."""
    task, is_up = store.task(backend.task_id), not is_down(store.node(backend.node_id))
    if backend.ready:
        is_right = is_up and _is_serving(task)
        return "" if is_right else "nothing is sent to a task that has ended or is lost"
    spec = task and store.spec(task.service_id, task.revision)
    if task is None or spec is None or not (is_up and overlay_networks_of(spec.task)):
        return ""
    is_right = backend.hostname and backend.desired_state == task.desired_state
    return "" if is_right else "a hostname leads to its task before that is healthy"


def table_problem(cluster: Cluster, name: str, store: Store) -> str | None:
    """Report a difference between the agent's ingress table and the running tasks."""
    table = cluster.machines[name].agent.ingress
    joined = _find_network_ids(store.tasks_of_node(name))
    expected = {row.id: row for row in store.services() if _is_reached(row, joined, store)}
    if table.keys() != expected.keys():
        return f"{name} forwards to {len(table)} services, {len(expected)} are within its reach"
    for service in expected.values():
        listening = {
            task.id: cluster.machine_of(task.node_id).agent.listening.get(task.id, [])
            for task in store.tasks_of_service(service.id)
            if _is_serving(task) and (service.ports or task.addresses)
        }
        found = {b.task_id: list(b.endpoints) for b in table[service.id].backends if b.ready}
        if found != listening:
            return f"{name} does not forward to where the tasks of {service.name} listen"
    return None


def _is_reached(service: api.Service, network_ids: set[str], store: Store) -> bool:
    """Return True if the service publishes a port or is attached to one of `network_ids`."""
    spec = store.spec(service.id, service.revision)
    assert spec is not None, "a current revision"
    is_published = any(port.publish_mode == api.PUBLISH_MODE_INGRESS for port in service.ports)
    joined = {reference.network_id for reference in spec.task.networks}
    joined |= _find_network_ids(store.tasks_of_service(service.id))
    return is_published or not joined.isdisjoint(network_ids)


def _find_network_ids(tasks: Iterable[api.Task]) -> set[str]:
    return {link.network_id for task in tasks if not is_terminal(task) for link in task.addresses}


def _is_serving(task: api.Task | None) -> bool:
    return task is not None and task.status.state == api.TASK_STATE_RUNNING == task.desired_state
