"""Tell users immediately if none of the cluster's nodes can run a service.

Each check stops at the first node that can, which is almost always the first node.
"""

from collections import Counter
from collections.abc import Callable, Iterable

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.scheduler.demand import demand_of
from swarm.manager.core.store import View
from swarm.model.containers.isolation import find_container_need, runs_only_demo
from swarm.model.images.reference import is_loopback
from swarm.model.networks.networks import ingress_ports, join_host_port
from swarm.model.nodes.runtimes import CONTAINERS_HINT


def check_runtime(view: View, spec: api.ServiceSpec) -> None:
    """Raise InvalidRequest if the service needs a container and no node can run containers."""
    if not _find_node_if_all(view, runs_only_demo):
        return
    if need := find_container_need(spec.task):
        raise FailedPrecondition(
            f"This cluster can't run {need}, because no node has a container runtime. "
            f"{CONTAINERS_HINT}"
        )


def why_no_network(view: View, spec: api.ServiceSpec) -> str:
    """Return why no node can give the service's tasks a network, or "" if a node can."""
    first = _find_node_if_none_routes(view)
    if first is None:
        return ""
    demand = demand_of(spec)
    if not all(map(demand.why_network_unfit, view.nodes())):
        return ""
    return f"{first.description.hostname} {demand.why_network_unfit(first)}"


def warn_of_waiting(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return a warning if the service's tasks have to wait for a node with networks."""
    reason = why_no_network(view, spec)
    return [f"No node can run the tasks, so they wait. {reason}."] if reason else []


def warn_of_unrouted_ports(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return a warning if the service's ports don't lead from each machine to all of its tasks."""
    if not ingress_ports(spec.endpoint.ports) or len(nodes := view.nodes()) < 2:
        return []
    for node in nodes:
        lacks = node.description.data_path.lacks
        if lacks and not is_loopback(join_host_port(node.status.address, 0)):
            limit = "lead only to its own tasks, and other machines can't reach these"
            name, reason = node.description.hostname, lacks.rstrip(".")
            return [f"The published ports of {name} {limit}, because {reason}."]
    return []


def warn_of_missing_names(view: View, specs: Iterable[api.ServiceSpec]) -> list[str]:
    """Return a warning if a stack's services would run without their shared default network."""
    members = Counter(n.network_id for spec in specs for n in spec.task.networks if n.implicit)
    first = _find_node_if_none_routes(view)
    if first is None or max(members.values(), default=0) < 2:
        return []
    path = first.description.data_path
    if path.fallback != api.NETWORK_FALLBACK_SKIP_DEFAULT:
        return []
    return [f"The services can't find each other by name, because {path.lacks}."]


def _find_node_if_none_routes(view: View) -> api.Node | None:
    return _find_node_if_all(view, lambda node: bool(node.description.data_path.lacks))


def _find_node_if_all(view: View, condition: Callable[[api.Node], bool]) -> api.Node | None:
    """Return any node if all nodes meet the condition."""
    nodes = view.nodes()
    return next(iter(nodes), None) if all(map(condition, nodes)) else None
