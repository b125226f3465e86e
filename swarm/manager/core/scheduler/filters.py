"""The filters that decide whether a node can accept a task.

They run in the same order as in SwarmKit's manager/scheduler/pipeline.go. Users are shown the first
filter that rejects a node.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from swarm import api
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.nodes import NodeInfo


class Reason(IntEnum):
    """The reasons for rejecting a node, in the order in which they are checked."""

    NOT_AVAILABLE = 0
    RESOURCES = 1
    CONSTRAINTS = 2
    HOST_ACCESS = 3
    PLATFORM = 4
    RUNTIME = 5
    NETWORK = 6
    HOST_PORT = 7
    MAX_REPLICAS = 8
    # Another task must stop first, because it writes to the same volume on the node.
    STILL_STOPPING = 9
    UNHEALTHY = 10
    # A transfer is replacing one of the task's datasets.
    TRANSFER = 11
    DATA_IN_DOUBT = 12


# These reasons for rejecting a node may go away when one of its tasks ends.
USAGE_REASONS = frozenset(
    {Reason.RESOURCES, Reason.HOST_PORT, Reason.MAX_REPLICAS, Reason.STILL_STOPPING}
)


def first_rejection(info: NodeInfo, service_id: str, demand: Demand) -> Reason | None:
    """Return the first reason why the node can't accept the task, or None if it can."""
    if not info.available:
        return Reason.NOT_AVAILABLE
    if _lacks_resources(info, demand):
        return Reason.RESOURCES
    if not demand.meets_constraints(info.node):
        return Reason.CONSTRAINTS
    if demand.access_missing_on(info.node):
        return Reason.HOST_ACCESS
    if not demand.runs_on_platform(info.node):
        return Reason.PLATFORM
    if demand.why_runtime_unfit(info.node):
        return Reason.RUNTIME
    if demand.why_network_unfit(info.node):
        return Reason.NETWORK
    if _lacks_port(info, demand):
        return Reason.HOST_PORT
    if _at_max_replicas(info, service_id, demand):
        return Reason.MAX_REPLICAS
    if info.is_blocked:
        return Reason.UNHEALTHY
    return None


def why_unfit(node: api.Node, demand: Demand) -> Reason | None:
    """Return why the node is unsuitable for the task, ignoring its current load.

    Return None if the node is suitable. Global services skip unsuitable nodes.
    """
    empty = NodeInfo(api.Node(), 0)
    empty.set_node(node)
    return first_rejection(empty, "", demand)


def rejections_by_node(
    nodes: Iterable[NodeInfo], service_id: str, demand: Demand
) -> dict[str, Reason]:
    """Return the reason why each unsuitable node can't accept the task, keyed by node id."""
    reasons = {info.node.id: first_rejection(info, service_id, demand) for info in nodes}
    return {node_id: reason for node_id, reason in reasons.items() if reason is not None}


def is_eligible(info: NodeInfo, demand: Demand) -> bool:
    """Return True if the node takes tasks and matches the constraints, platform and networks."""
    return (
        info.available
        and not info.is_blocked
        and demand.allows_node(info.node)
        and demand.runs_on_platform(info.node)
        and _supports_task(info, demand)
    )


def _supports_task(info: NodeInfo, demand: Demand) -> bool:
    """Return True if the node has the runtime and the networks that the task needs."""
    if not info.is_limited and (info.has_networks or not (demand.networks or demand.has_domain)):
        return True
    return not (demand.why_runtime_unfit(info.node) or demand.why_network_unfit(info.node))


def has_room(info: NodeInfo, service_id: str, demand: Demand) -> bool:
    """Return True if resources, host ports and the replica limit allow one more task."""
    return not (
        _lacks_resources(info, demand)
        or _lacks_port(info, demand)
        or _at_max_replicas(info, service_id, demand)
    )


def _lacks_resources(info: NodeInfo, demand: Demand) -> bool:
    return (
        (demand.nano_cpus > 0 and demand.nano_cpus > info.free_nano_cpus)
        or (demand.memory_bytes > 0 and demand.memory_bytes > info.free_memory_bytes)
        or any(amount > info.free_generic.get(kind, 0) for kind, amount in demand.generic)
    )


def _lacks_port(info: NodeInfo, demand: Demand) -> bool:
    return bool(demand.host_ports) and any(info.uses_port(*port) for port in demand.host_ports)


def _at_max_replicas(info: NodeInfo, service_id: str, demand: Demand) -> bool:
    limit = demand.max_replicas_per_node
    return limit > 0 and info.tasks_of.get(service_id, 0) >= limit
