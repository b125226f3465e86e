"""Where a task's data is. A task goes to the node that has its volumes, ahead of spreading.

A slot's task goes back to the node where the slot had its volumes last. A slot that has none yet
goes where a volume of that name is. If no node has one, the task can go anywhere.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from swarm import api
from swarm.gotemplate import UNTRUSTED_LIMITS, Template, TemplateError
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import Reason, first_rejection
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.store import View, is_desired_running, is_terminal, slot_key


class VolumeAffinity(NamedTuple):
    """The nodes that have all volumes of a task; none if the volumes are on different nodes."""

    node_ids: Sequence[str]
    # Node ids by the volumes' names.
    node_ids_by_volume: dict[str, Sequence[str]]
    # The slot has had no task on a node yet: other tasks use these volumes, and it would join them.
    is_new_slot: bool


def affinity_of(view: View, nodes: NodeSet, task: api.Task) -> VolumeAffinity | None:
    """Return where the task has to run because of its volumes; None if it can run anywhere.

    Tasks of global services are bound to their nodes anyway.
    """
    if not is_bound_to_data(view, nodes, task):
        return None
    demand = nodes.demand(view, task.service_id, task.revision)
    earlier = _earlier_tasks(view, task)
    found: dict[str, Sequence[str]] = {}
    for source in demand.volumes:
        found |= _locate_volume(view, nodes, task, source, earlier)
    slot = (task.service_id, task.slot)
    own = nodes.volumes.nodes_of_slot(slot)
    if own:
        last = next((old.node_id for old in earlier if old.node_id in own), None)
        node_ids = [last] if last is not None else sorted(own)
        found[nodes.volumes.names_of_slot(slot, node_ids[0])[0]] = node_ids
    if not found:
        return None
    first, *others = found.values()
    return VolumeAffinity(
        node_ids=[node_id for node_id in first if all(node_id in other for other in others)],
        node_ids_by_volume=found,
        is_new_slot=not earlier and not own,
    )


def is_bound_to_data(view: View, nodes: NodeSet, task: api.Task) -> bool:
    """Return True if the task mounts volumes whose data is on some node's disk."""
    if not task.slot:
        return False
    demand = nodes.demand(view, task.service_id, task.revision)
    return bool(demand.volumes or nodes.volumes.nodes_of_slot((task.service_id, task.slot)))


def choose_node(
    view: View, nodes: NodeSet, task: api.Task, home: VolumeAffinity, now_ns: int
) -> str | None:
    """Return the node of `home` that is best for the task; None if none can take it now."""
    key = (task.service_id, task.revision)
    demand = nodes.demand(view, *key)
    fitting = [
        info
        for node_id in home.node_ids
        if (info := nodes.get(node_id)) is not None
        and _rejection_on(view, task, info, demand) is None
    ]

    def rank(info: NodeInfo) -> tuple[bool, int, int, int]:
        tasks = info.tasks_of.get(task.service_id, 0)
        return info.is_failing(key, now_ns), tasks, info.total, info.number

    return min(fitting, key=rank).node.id if fitting else None


def affinity_rejections(
    view: View, nodes: NodeSet, task: api.Task, home: VolumeAffinity
) -> dict[str, Reason]:
    """Return why the nodes with the task's volumes can't take the task now."""
    demand = nodes.demand(view, task.service_id, task.revision)
    infos = [info for node_id in home.node_ids if (info := nodes.get(node_id)) is not None]
    reasons = {info.node.id: _rejection_on(view, task, info, demand) for info in infos}
    return {node_id: reason for node_id, reason in reasons.items() if reason is not None}


def _rejection_on(view: View, task: api.Task, info: NodeInfo, demand: Demand) -> Reason | None:
    reason = first_rejection(info, task.service_id, demand)
    if reason is None and _is_used_by_earlier(view, task, info.node.id):
        return Reason.STILL_STOPPING
    return reason


def may_go_elsewhere(nodes: NodeSet, task: api.Task, home: VolumeAffinity) -> bool:
    """Return True if the task is one replica more than there are copies of its volumes.

    It then gets a volume of its own on another node, unless one with a copy has room for it. A
    service that wants one replica on each node at the most could not grow otherwise.
    """
    infos = [nodes.get(node_id) for node_id in home.node_ids]
    return (
        home.is_new_slot
        and bool(infos)
        and all(info is not None and info.tasks_of.get(task.service_id, 0) > 0 for info in infos)
    )


def _earlier_tasks(view: View, task: api.Task) -> list[api.Task]:
    """Return the slot's other tasks that had a node, newest first."""
    return [
        other
        for other in reversed(list(view.tasks_of_slot(*slot_key(task))))
        if other.id != task.id and other.node_id and other.status.state >= api.TASK_STATE_ASSIGNED
    ]


def _is_used_by_earlier(view: View, task: api.Task, node_id: str) -> bool:
    """Return True if a task of the slot that was told to stop still runs on the node.

    This happens after the node was down: two databases must not write to one volume.
    """
    return task.desired_state == api.TASK_STATE_RUNNING and any(
        other.node_id == node_id and not is_desired_running(other) and not is_terminal(other)
        for other in _earlier_tasks(view, task)
    )


def _locate_volume(
    view: View, nodes: NodeSet, task: api.Task, source: str, earlier: Sequence[api.Task]
) -> dict[str, Sequence[str]]:
    """Return the node where the slot had the volume last, else all nodes that have it.

    The key is the volume's name there. Empty: no node has it.
    """
    for other in earlier:
        node = view.node(other.node_id)
        if node is not None and _had_volume(view, nodes, other, node, source):
            return {volume_name(view, other, source, node) or source: [node.id]}
    if ".Node" not in source:
        name = volume_name(view, task, source, api.Node())
        holders = nodes.volumes.nodes_with(name, task.service_id) if name is not None else ()
        return {name: sorted(holders)} if name is not None and holders else {}
    named = [
        (name, info.node.id)
        for info in nodes
        if info.node.description.volumes
        and (name := volume_name(view, task, source, info.node)) is not None
        and nodes.volumes.is_reported(name, info.node.id)
    ]
    return {named[0][0]: [node_id for _, node_id in named]} if named else {}


def _had_volume(view: View, nodes: NodeSet, task: api.Task, node: api.Node, source: str) -> bool:
    name = volume_name(view, task, source, node)
    if name is None or name in node.abandoned_volumes:
        return False
    has_run = task.running_at_ns > 0 or task.status.state == api.TASK_STATE_RUNNING
    mounted = nodes.demand(view, task.service_id, task.revision).volumes
    return nodes.volumes.is_reported(name, node.id) or (has_run and source in mounted)


def volume_name(view: View, task: api.Task, source: str, node: api.Node) -> str | None:
    """Return the volume's name on a node with its placeholders filled in; None if that fails."""
    if "{{" not in source:
        return source
    spec = view.spec(task.service_id, task.revision)
    labels = dict(spec.annotations.labels) if spec is not None else {}
    platform = node.description.platform
    values = {
        "Service": {"ID": task.service_id, "Name": task.service_name, "Labels": labels},
        "Node": {
            "ID": node.id,
            "Hostname": node.description.hostname,
            "Platform": {"Architecture": platform.architecture, "OS": platform.os},
        },
        "Task": {"Slot": str(task.slot)},
    }
    try:
        return Template.parse(source).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError:
        return None  # the task's id is in it, so no other task has this volume
