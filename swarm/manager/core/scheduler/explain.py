"""Build the messages that explain why a task can't be scheduled.

The summaries use Docker's wording. See Explain in SwarmKit's manager/scheduler/filter.go.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.allocator.addresses import AddressUnavailable, pick_task_addresses
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.coverage import advise_on_loss
from swarm.manager.core.datasets.standbys import describe_takeover
from swarm.manager.core.scheduler import volume_affinity
from swarm.manager.core.scheduler.colocation import find_sharing, suits_all
from swarm.manager.core.scheduler.constraint import Constraint, value_of
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import Reason, first_rejection, why_unfit
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet, is_available
from swarm.manager.core.store import View, is_down
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.nodes.conditions import conditions_of, describe_condition, was_shut_down
from swarm.model.quantities import bytes_size, format_cpus
from swarm.model.quoting import quote_word
from swarm.model.services.tasks import is_desired_running, slot_key
from swarm.model.text import join_names

_SUMMARIES = {
    Reason.NOT_AVAILABLE: "{} not available for new tasks",
    Reason.RESOURCES: "insufficient resources on {}",
    Reason.CONSTRAINTS: "scheduling constraints not satisfied on {}",
    Reason.HOST_ACCESS: "host access not allowed on {}",
    Reason.PLATFORM: "unsupported platform on {}",
    Reason.RUNTIME: "no container runtime on {}",
    Reason.NETWORK: "network not available on {}",
    Reason.HOST_PORT: "host-mode port already in use on {}",
    Reason.MAX_REPLICAS: "max replicas per node limit exceed",
    Reason.STILL_STOPPING: "the previous task is still stopping on {}",
    Reason.UNHEALTHY: "{} unhealthy",
    Reason.TRANSFER: "a volume is being moved, copied or restored on {}",
    Reason.DATA_IN_DOUBT: "the data may not be the right one on {}",
}
_STOP_FIRST = (
    "The running task needs its place until the new one runs. Update with --update-order "
    "stop-first."
)
_STILL_STOPPING = "is still stopping the previous task, which uses the same volume"
_TRANSFER = "has a volume of the task that is being moved, copied or restored"
# With these results of `why_unfit`, a task only has to wait for the node.
_MAY_PASS = (None, Reason.UNHEALTHY)
_PORT_FAULTS_SHOWN = 5
_NODES_SHOWN = 10


def count_reasons(reasons: Iterable[Reason]) -> dict[Reason, int]:
    """Count the nodes that each scheduler filter rejected."""
    return dict(sorted(Counter(reasons).items()))


def explain_counts(counts: Mapping[Reason, int]) -> str:
    """Format the "no suitable node" message, with the most frequent reason first."""
    ordered = sorted(counts, key=lambda reason: (-counts[reason], reason))
    if not ordered:
        return "no suitable node"
    parts = [
        _SUMMARIES[reason].format("1 node" if counts[reason] == 1 else f"{counts[reason]} nodes")
        for reason in ordered
    ]
    return f"no suitable node ({'; '.join(parts)})"


def is_same_reason(one: api.PendingReason, other: api.PendingReason) -> bool:
    """Return True if two reasons differ at most in their counts of nodes."""
    return (one.revision, one.filters, one.advice) == (other.revision, other.filters, other.advice)


def advice_for(view: View, nodes: NodeSet, task: api.Task, reasons: Collection[Reason]) -> str:
    """Return a hint on how to get a pending task scheduled, or "" if there is none."""
    if Reason.TRANSFER in reasons:
        return "The task starts when that has ended."
    if Reason.UNHEALTHY in reasons and (advice := _condition_advice(view, nodes, task)):
        return advice
    affinity = volume_affinity.affinity_of(view, nodes, task)
    if affinity is not None and affinity.obstacle:
        return affinity.obstacle
    if affinity is not None and (advice := _sharing_advice(view, nodes, task, affinity)):
        return advice
    if Reason.HOST_ACCESS in reasons:
        return _access_advice(nodes.demand(view, task.service_id, task.revision))
    if affinity is not None and affinity.restricts and task.slot:
        return _volume_advice(view, affinity)
    return _start_first_advice(view, nodes, task) or _name_lack(view, nodes, task, reasons)


def _condition_advice(view: View, nodes: NodeSet, task: api.Task) -> str:
    """Describe a node that would take the task if it were healthy."""
    for info in nodes:
        if not info.is_blocked or task.node_id not in ("", info.node.id):
            continue
        if explain_for_task(view, nodes, task, info) == conditions_of(info.node)[0].message:
            return _describe_blocked(info.node)
    return ""


def _describe_blocked(node: api.Node) -> str:
    return f"{node.description.hostname} {describe_condition(node, conditions_of(node)[0])}"


def _name_lack(view: View, nodes: NodeSet, task: api.Task, reasons: Collection[Reason]) -> str:
    """Name the network or platform that an otherwise suitable node lacks."""
    demand = nodes.demand(view, task.service_id, task.revision)
    if Reason.NETWORK not in reasons:
        return _name_platforms(demand) if Reason.PLATFORM in reasons else ""
    for info in nodes:
        if info.is_limited and first_rejection(info, task.service_id, demand) is Reason.NETWORK:
            return info.node.description.data_path.lacks
    return ""


def address_shortage(view: View, nodes: NodeSet, task: api.Task) -> str:
    """Return why a pending task can't get its addresses, or "" if it can."""
    demand = nodes.demand(view, task.service_id, task.revision)
    try:
        pick_task_addresses(view, task.id, demand.networks, publishes=demand.publishes)
    except AddressUnavailable as error:
        return str(error)
    return ""


def _access_advice(demand: Demand) -> str:
    return f"start swarmd with `--allow {','.join(demand.host_access)}` on a node"


def _sharing_advice(
    view: View, nodes: NodeSet, task: api.Task, affinity: volume_affinity.VolumeAffinity
) -> str:
    """Advise on a task that shares a volume on a working node which can never run the task."""
    demand = nodes.demand(view, task.service_id, task.revision)
    holders = [info for info in map(nodes.get, affinity.select_nodes()) if info and info.available]
    if not holders or any(why_unfit(one.node, demand) in _MAY_PASS for one in holders):
        return ""
    dataset = affinity.required[0][0]
    colocated = find_sharing(view, nodes, task, (volume.name for volume in dataset.volumes))
    fitting = [one.node for one in nodes.walk(demand) if why_unfit(one.node, demand) is None]
    if not fitting:
        return ""
    place = f"the {rows.describe_dataset(dataset)} is on {holders[0].node.description.hostname}"
    if node := next((one for one in fitting if suits_all(one, colocated.values())), None):
        target = quote_word(rows.unique_name(view, node))
        move = f"volume move --to {target} {rows.reference_to(view, dataset)}"
        return f"{place}. Move it to a node that can run all its services with `swarmctl {move}`."
    others = (row.name for row in map(view.service, colocated) if row is not None)
    return (
        f"{place}. Services {join_names(sorted([task.service_name, *others]))} share it, but no "
        "node can run them all. Change what they require, or keep the files on a file server."
    )


def _volume_advice(view: View, affinity: volume_affinity.VolumeAffinity) -> str:
    """Say where a pending task's data is, and what the user can do about it."""
    where = ", and ".join(
        f"the {rows.describe_dataset(datasets[0])} is on "
        f"{' or '.join(_describe_node(view, row) for row in datasets[:_NODES_SHOWN])}"
        for datasets in affinity.required
    )
    if any(map(_takes_tasks, map(view.node, affinity.select_nodes()))):
        return where  # The node is busy rather than down, so don't suggest giving up the data.
    datasets = (row for datasets in affinity.required for row in datasets)
    stuck = next((row for row in datasets if not _takes_tasks(view.node(row.node_id))), None)
    if stuck is None:
        return f"{where}. One node must have them all, so move a volume or split the service."
    if takeover := describe_takeover(view, stuck):
        return f"{where}. The data {takeover}"
    node = view.node(stuck.node_id)
    if node is not None and node.status.state == api.NODE_STATE_RESTARTING:
        return where
    if node is not None and _is_closed(node):
        move = f", or elsewhere after `swarmctl volume move {rows.reference_to(view, stuck)}`"
        move = "" if is_down(node) else move
        return f"{where}. It can run there when the node is active again{move}."
    # A node that was removed can't come back, and may have been stolen.
    if node is None:
        advice = "To start elsewhere {}, run"
    elif was_shut_down(node):
        advice = (
            "The task starts when the machine is back. If it will never return, you can start "
            "elsewhere {} by running"
        )
    else:
        advice = (
            "Bring the node back. To start elsewhere {} instead, switch the machine off and run"
        )
    source, command = advise_on_loss(view, stuck)
    return f"{where}. {advice.format(source)} {command}"


def _is_closed(node: api.Node) -> bool:
    """Return True if only the user keeps new tasks off the node."""
    is_paused = node.spec.availability == api.NODE_AVAILABILITY_PAUSE
    return _is_drained(node) or (is_paused and not is_down(node))


def _is_drained(node: api.Node) -> bool:
    return node.spec.availability == api.NODE_AVAILABILITY_DRAIN


def _describe_node(view: View, dataset: api.Dataset) -> str:
    node, hostname = view.node(dataset.node_id), rows.node_name(view, dataset)
    if node is None:
        return f"{hostname}, which was removed"
    if _takes_tasks(node):
        return hostname
    reason = "is in quarantine" if node.HasField("quarantine") else _why_unavailable(node)
    return f"{hostname}, which {reason}"


def _takes_tasks(node: api.Node | None) -> bool:
    return node is not None and is_available(node) and not node.HasField("quarantine")


def _start_first_advice(view: View, nodes: NodeSet, task: api.Task) -> str:
    """Suggest a stop-first update if stopping the old task would make room."""
    demand = nodes.demand(view, task.service_id, task.revision)
    for old in view.tasks_of_slot(*slot_key(task)):
        info = nodes.get(old.node_id)
        if old.id == task.id or not is_desired_running(old) or info is None:
            continue
        nodes.remove_task(old)
        fits = first_rejection(info, task.service_id, demand) is None
        nodes.put_task(old, view)
        if fits:
            return _STOP_FIRST
    return ""


def explain_for_task(view: View, nodes: NodeSet, task: api.Task, info: NodeInfo) -> str | None:
    """Return why the node rejects the task, or None if it accepts the task.

    This takes the location of the task's volumes into account.
    """
    affinity = volume_affinity.affinity_of(view, nodes, task)
    if affinity is not None and (reason := affinity.why_unfit_on(info.node.id)):
        return reason
    reason = volume_affinity.rejection_on(view, nodes, task, affinity, info.node.id)
    demand = nodes.demand(view, task.service_id, task.revision)
    return _explain_reason(reason, info, task.service_id, demand)


def explain_rejection(info: NodeInfo, service_id: str, demand: Demand) -> str | None:
    """Return why a node can't accept another task of the service, or None if it can."""
    return _explain_reason(first_rejection(info, service_id, demand), info, service_id, demand)


def _explain_reason(
    reason: Reason | None, info: NodeInfo, service_id: str, demand: Demand
) -> str | None:
    match reason:
        case None:
            return None
        case Reason.NOT_AVAILABLE:
            return _why_unavailable(info.node)
        case Reason.RESOURCES:
            return _explain_resources(info, demand)
        case Reason.CONSTRAINTS:
            failed = next(c for c in demand.constraints if not c.matches(info.node))
            return _explain_constraint(failed, info.node)
        case Reason.HOST_ACCESS:
            return f"runs swarmd without `--allow {demand.access_missing_on(info.node)}`"
        case Reason.PLATFORM:
            return _explain_platform(info.node, demand)
        case Reason.RUNTIME:
            return demand.why_runtime_unfit(info.node)
        case Reason.NETWORK:
            return demand.why_network_unfit(info.node)
        case Reason.HOST_PORT:
            taken = next(port for port, ip in demand.host_ports if info.uses_port(port, ip))
            return f"already uses port {taken[1]}/{PROTOCOL.name_of(taken[0])}"
        case Reason.MAX_REPLICAS:
            has = info.tasks_of.get(service_id, 0)
            return (
                f"already has {has} of at most {demand.max_replicas_per_node} tasks of the service"
            )
        case Reason.STILL_STOPPING:
            return _STILL_STOPPING
        case Reason.UNHEALTHY:
            return conditions_of(info.node)[0].message
        case Reason.TRANSFER:
            return _TRANSFER
        case Reason.DATA_IN_DOUBT:
            return "may not have the right data"


def format_reservations(demand: Demand) -> str:
    """Format a task's reservations, for example as "2 CPUs, 512MiB of memory"."""
    parts = [_cpu_count(demand.nano_cpus)] if demand.nano_cpus else []
    parts += [f"{bytes_size(demand.memory_bytes)} of memory"] if demand.memory_bytes else []
    return ", ".join(parts + [f"{amount} {kind}" for kind, amount in demand.generic])


def _why_unavailable(node: api.Node) -> str:
    if node.spec.availability in (api.NODE_AVAILABILITY_DRAIN, api.NODE_AVAILABILITY_PAUSE):
        closed = "drained" if _is_drained(node) else "paused"
        return f"is down and {closed}" if is_down(node) else f"is {closed}"
    if was_shut_down(node):
        return "was shut down"
    assert node.status.state != api.NODE_STATE_READY, "an active node that is ready is available"
    return f"is {api.NodeState.Name(node.status.state).removeprefix('NODE_STATE_').lower()}"


def _explain_resources(info: NodeInfo, demand: Demand) -> str:
    parts: list[str] = []
    if demand.nano_cpus > max(0, info.free_nano_cpus):
        free = format_cpus(max(0, info.free_nano_cpus))
        parts.append(f"{_cpu_count(demand.nano_cpus)} ({free} free)")
    if demand.memory_bytes > max(0, info.free_memory_bytes):
        free = bytes_size(max(0, info.free_memory_bytes))
        parts.append(f"{bytes_size(demand.memory_bytes)} of memory ({free} free)")
    for kind, amount in demand.generic:
        free = info.free_generic.get(kind, 0)
        if amount > free:
            parts.append(f"{amount} {kind} ({max(0, free)} free)")
    return f"has no room for {' and '.join(parts)}"


def _cpu_count(nano_cpus: int) -> str:
    number = format_cpus(nano_cpus)
    return f"{number} CPU" if number == "1" else f"{number} CPUs"


def _explain_constraint(constraint: Constraint, node: api.Node) -> str:
    value = value_of(constraint.key, node)
    is_so = f"{constraint.key} is {value}" if value else f"the node has no {constraint.key}"
    return f"doesn't meet {constraint} ({is_so})"


def _name_platforms(demand: Demand) -> str:
    built_for = ", ".join("/".join(filter(None, platform)) for platform in demand.platforms)
    return f"the image is for {built_for}"


def _explain_platform(node: api.Node, demand: Demand) -> str:
    platform = node.description.platform
    return f"is {platform.os}/{platform.architecture}, but {_name_platforms(demand)}"


def describe_port_faults(nodes: Iterable[api.Node], service_id: str) -> list[str]:
    """Return a few sentences that say which nodes can't listen on the service's ports."""
    faults = (
        f"Node {node.description.hostname} {fault.message}"
        for node in nodes
        for fault in node.description.port_faults
        if fault.service_id == service_id and not is_down(node)
    )
    return list(islice(faults, _PORT_FAULTS_SHOWN))


def why_no_node(nodes: Sequence[api.Node], demand: Demand) -> str:
    """Explain why the task fits on none of the nodes, ignoring their current load.

    Return "" if at least one node is suitable.
    """
    if any(node.status.state == api.NODE_STATE_RESTARTING for node in nodes):
        return ""  # A command should wait for that node, instead of giving up.
    reasons: list[Reason] = []
    for node in nodes:
        reason = why_unfit(node, demand)
        if reason is None:
            return ""
        reasons.append(reason)
    counts = count_reasons(reasons)
    return ": ".join(
        [explain_counts(counts), *filter(None, [_what_is_missing(nodes, demand, counts)])]
    )


def _what_is_missing(nodes: Sequence[api.Node], demand: Demand, counts: dict[Reason, int]) -> str:
    parts: list[str] = []
    if not any(map(demand.meets_constraints, nodes)):
        held_nowhere = [c for c in demand.constraints if not any(map(c.matches, nodes))]
        names = " and ".join(map(str, held_nowhere or demand.constraints))
        parts.append(f"no node meets {names}")
    if Reason.RESOURCES in counts:
        parts.append(f"a task needs {format_reservations(demand)}")
    if Reason.HOST_ACCESS in counts:
        parts.append(_access_advice(demand))
    if Reason.NETWORK in counts:
        node = next(node for node in nodes if why_unfit(node, demand) is Reason.NETWORK)
        parts.append(f"{node.description.hostname} {demand.why_network_unfit(node)}")
    if Reason.PLATFORM in counts:
        parts.append(_name_platforms(demand))
    if Reason.UNHEALTHY in counts:
        node = next(node for node in nodes if why_unfit(node, demand) is Reason.UNHEALTHY)
        parts.append(_describe_blocked(node))
    return "; ".join(parts)
