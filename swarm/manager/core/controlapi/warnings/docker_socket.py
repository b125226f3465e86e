"""Warn if a service mounts Docker's socket on a worker, where it shows one node.

The scheduler prefers a manager for such a service (see scheduler/colocation.py). A global service
gets no warning, because each of its tasks is meant for its own node. See docs/design/containers.md.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.scheduler.colocation import has_room_for_group
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.explain import explain_rejection
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.scheduler.nodes import NodeInfo, count_nodes
from swarm.manager.core.scheduler.volume_affinity import VolumeAffinity, affinity_of
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import hostname_of
from swarm.model.docker.access import find_socket
from swarm.model.quoting import quote_word
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node, is_scaled_to_zero
from swarm.model.services.tasks import is_desired_running


def warn_of_worker_socket(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning if a replica of this stored spec gets a worker's socket."""
    path = "" if is_per_node(spec) or is_scaled_to_zero(spec) else find_socket(spec)
    service = view.service_by_name(spec.annotations.name) if path else None
    if service is not None and (advice := _advise_on_placement(view, service, spec)):
        yield f"On a worker, {path} shows only that node's containers. {advice}"


def _advise_on_placement(view: View, service: api.Service, spec: api.ServiceSpec) -> str:
    """Say why a replica runs or will run on a worker, and what helps. Return "" if none does."""
    managers = count_nodes(view, view.manager_nodes())
    if len(managers) in (0, len(view.nodes())):
        return ""
    tasks = [task for task in view.tasks_of_service(service.id) if is_desired_running(task)]
    for task in tasks:
        managers.remove_task(task)
    placed = [task for task in tasks if task.node_id and task.revision == service.task_revision]
    has_stray = any(managers.get(task.node_id) is None for task in placed)
    is_complete = len(placed) >= max(1, spec.replicated.replicas)
    if is_complete and not has_stray and not any(_is_drained(view, t.node_id) for t in placed):
        return ""
    first = api.Task(
        service_id=service.id, service_name=service.name, revision=service.revision, slot=1
    )
    demand = managers.demand(view, service.id, service.revision)
    affinity = affinity_of(view, managers, first)
    assert affinity is not None, "a task with Docker's socket prefers a manager"
    reasons = [_why_unfit(view, info, demand, affinity) for info in managers]
    if all(reasons):
        return f"Manager {hostname_of(next(iter(managers)).node)} {reasons[0]}"
    per_node = 1 if demand.host_ports else demand.max_replicas_per_node
    if 0 < (places := per_node * reasons.count("")) < most_replicas(spec):
        return f"The managers can take only {places} of the replicas. Run fewer, or add a manager."
    update = f"`swarmctl service update --force {spec.annotations.name}`"
    return f"Move the tasks to a manager with {update}." if has_stray else ""


def _is_drained(view: View, node_id: str) -> bool:
    return (view.node(node_id) or api.Node()).spec.availability == api.NODE_AVAILABILITY_DRAIN


def _why_unfit(view: View, info: NodeInfo, demand: Demand, affinity: VolumeAffinity) -> str:
    """Return why the scheduler passes over a manager and what helps, or "" if it doesn't."""
    node, remedy = info.node, "To see the whole cluster, the service must run on a manager."
    if reason := explain_rejection(info, "", demand):
        return f"{reason}. {remedy}"
    colocated = affinity.groups[-1] if affinity.groups else {}
    for service_id, other in colocated.items():
        if why_unfit(node, other) is not None:
            name = view.current_spec(service_id).annotations.name
            return f"can't run {name}, which needs the same volumes. {remedy}"
    if affinity.why_unfit_on(node.id):
        move = f"swarmctl volume move --to {quote_word(hostname_of(node))} VOLUME"
        return f"doesn't have the service's data. To see the whole cluster, run `{move}`."
    if not has_room_for_group(info, [demand], colocated):
        return f"has no room for all services that need the same volumes. {remedy}"
    return ""
