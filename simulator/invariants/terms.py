"""The terms that our promises use, stated again from the documentation.

The product has a function for each of them. A check that called it would share its mistakes. These
versions understand only what the simulated users write.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable

from simulator.world.agent_checks import list_host_access
from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.services.tasks import has_failed, is_desired_running
from swarm.model.services.updates import is_rolling_back
from swarm.model.time.durations import NS_PER_SECOND

# After this many failures in a row, a task can no longer blame its node.
_EXCUSES_MAX = 3


def is_down(node: api.Node | None) -> bool:
    return node is None or node.status.state == api.NODE_STATE_DOWN


def is_drained(node: api.Node) -> bool:
    return node.spec.availability == api.NODE_AVAILABILITY_DRAIN


def is_rolling_drain(node: api.Node) -> bool:
    return is_drained(node) and node.spec.HasField("drain")


def is_blocked(node: api.Node) -> bool:
    effects = (condition.effect for condition in node.description.conditions)
    return node.status.state == api.NODE_STATE_READY and api.CONDITION_EFFECT_BLOCK in effects


def allows_access(node: api.Node, spec: api.ServiceSpec) -> bool:
    return list_host_access(spec.task.container).issubset(node.description.engine.allowed)


def suits(node: api.Node, spec: api.ServiceSpec) -> bool:
    """Return True if the node meets the spec's constraints and allows its host access."""
    for constraint in spec.task.placement.constraints:
        key, operator, wanted = re.split(" *([=!]=) *", constraint)
        value_by_key = {f"node.labels.{k}": v for k, v in node.spec.annotations.labels.items()}
        value_by_key |= {"node.id": node.id, "node.hostname": node.description.hostname}
        if (value_by_key.get(key) == wanted) != (operator == "=="):
            return False
    return allows_access(node, spec)


def keeps_tasks(node: api.Node, spec: api.ServiceSpec) -> bool:
    return not is_drained(node) and suits(node, spec)


def add_resources(*parts: api.Resources) -> Counter[str]:
    """Return the total of each resource. Those with a total of 0 are left out."""
    total = Counter[str]()
    for part in parts:
        total["cpu"] += part.nano_cpus
        total["memory"] += part.memory_bytes
        for generic in part.generic:
            total[generic.kind] += generic.count + len(generic.names)
    return +total


def lacks_resources(
    node: api.Node, tasks: Iterable[api.Task], specs: Iterable[api.ServiceSpec]
) -> bool:
    """Return True if the tasks reserve more than the node has, or a named resource that is gone."""
    has = node.description.resources
    reserved = add_resources(*(spec.task.resources.reservations for spec in specs))
    given = {name for task in tasks for one in task.assigned_generic for name in one.names}
    gone = given.difference(*(one.names for one in has.generic))
    return bool(reserved - add_resources(has) or gone)


def config_of(service: api.Service, spec: api.ServiceSpec) -> api.UpdateConfig:
    return spec.rollback if is_rolling_back(service) else spec.update


def monitor_ns(config: api.UpdateConfig) -> int:
    """Return how long an update watches a task. As in Docker, this outlasts the update's delay."""
    is_short = 0 < config.monitor_ns <= config.delay_ns
    return config.delay_ns + NS_PER_SECOND if is_short else config.monitor_ns


def is_excused(task: api.Task) -> bool:
    """Return True if the task ended because of a problem with its machine."""
    if task.status.state == api.TASK_STATE_SHUTDOWN:
        return is_desired_running(task)
    return has_failed(task) and task.status.node_at_fault and task.failures < _EXCUSES_MAX


def run_the_same(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    """Return True if a container of one spec is also a container of the other."""
    if one is other:
        return True
    # If a domain's port is replaced, new tasks must show that they listen on it.
    first, second = ({d.port for d in spec.domains if not d.skips_checks} for spec in (one, other))
    keeps_ports = first <= second or second <= first
    return keeps_ports and _describe_container(one) == _describe_container(other)


def without_routes(spec: api.ServiceSpec, *, is_protected: bool) -> api.ServiceSpec:
    """Return a copy without the domains, and without the ports that a rollback may withhold."""
    copy = copy_with(spec)
    copy.ClearField("domains")
    if is_protected:
        copy.endpoint.CopyFrom(api.EndpointSpec(mode=spec.endpoint.mode))
    return copy


def _describe_container(spec: api.ServiceSpec) -> object:
    task = copy_with(spec.task)
    task.ClearField("placement")
    if is_container(spec):
        task.ClearField("restart")
    task.networks.sort(key=lambda network: network.network_id)
    ports = {
        (p.target_port, p.host_ip, p.publish_mode == api.PUBLISH_MODE_HOST and p.published_port)
        for p in spec.endpoint.ports
    }
    joins_ingress = bool(spec.domains) and not task.networks
    return task, spec.endpoint.mode, ports, joins_ingress
